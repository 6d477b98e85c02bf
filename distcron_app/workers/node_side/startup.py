"""Choose between forking and spawning a node's workers."""

from collections.abc import Callable
from typing import Literal

from django.utils.translation import gettext as _

from distcron_app.platforms.origin import Invocation
from distcron_app.workers.events import PoolBroken, UnsafeToFork
from distcron_app.workers.fork_safety.forking import close_connections, fork_hazards
from distcron_app.workers.node_side.pool import ProcessPool


def find_hazards(method: str) -> list[str]:
    """Close Django's connections, and return the reasons against forking that remain."""
    close_connections()
    # The check forks once, and a project may have chosen another method because any fork does harm.
    return fork_hazards() if method in ("auto", "fork") else []


def start_workers(
    pool: ProcessPool,
    method: str,
    command: Invocation | None,
    before_spawn: Callable[[], None] = lambda: None,
) -> tuple[Literal["fork", "spawn"], list[str]]:
    """Start ``pool`` according to ``WORKER_START_METHOD``; ``command`` spawns one worker.

    "auto" forks if that is safe and otherwise spawns. If the project cannot be loaded twice,
    because it binds a port on import for example, it forks after all. Raise PoolBroken if
    "spawn" or "fresh" was requested and fails. ``before_spawn`` may start threads.

    Return the method in use, and the reasons against forking.
    """
    hazards = find_hazards(method)
    if method == "auto" and not hazards:
        try:
            pool.start()
            return "fork", hazards
        except UnsafeToFork as error:
            hazards.append(str(error))
    if method != "fork":
        try:
            if command is None:
                raise PoolBroken(_("Spawned workers need DJANGO_SETTINGS_MODULE."))
            before_spawn()
            pool.start_spawned(command)
            return "spawn", hazards
        except PoolBroken:
            if method != "auto":
                raise
    pool.start()
    return "fork", hazards
