"""Notice that the code on a node's host is no longer the code that the node has loaded.

The scan has its own thread, so that a slow file system delays neither a claim nor a heartbeat.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Iterable, Iterator

from distcron_app.clock import Clock, utc_now
from distcron_app.conf import Config
from distcron_app.management.node.node_options import NodeOptions
from distcron_app.management.node.project_files import ProjectFiles, code_directories
from distcron_app.platforms.origin import Invocation, original_invocation
from distcron_app.platforms.releases import ReleaseLink, find_release_links
from distcron_app.scheduler.liveness.heartbeat import CodeState

logger = logging.getLogger("distcron.scheduler")

SCAN_SECONDS = 20.0


class CodeWatch:
    """Detects that code files have changed, or that a symbolic link to the release has moved.

    ``pinned`` holds the links that the parent process has already resolved for this node, and that
    therefore do not appear in ``command``.
    """

    def __init__(
        self, command: Invocation, *, is_fresh: bool, pinned: Iterable[ReleaseLink] = ()
    ) -> None:
        links = find_release_links(command)
        self._links = {*links.followed, *links.bypassed, *pinned}
        # Find the release links that a newly started worker would follow to new code. Leave out PWD
        # for this: a worker inherits the real working directory, not the path through a link that a
        # shell has recorded.
        environment = {name: value for name, value in command.environment.items() if name != "PWD"}
        self._followed = find_release_links(command._replace(environment=environment)).followed
        self._is_fresh = is_fresh

    def read(self, files: ProjectFiles | None = None) -> CodeState:
        moved = {link for link in self._links if link.has_moved}
        return CodeState(
            has_changed=bool(moved or (files and files.have_changed())),
            is_followed=self._is_fresh and moved.issubset(self._followed),
        )


@contextlib.contextmanager
def code_watched(
    config: Config, options: NodeOptions, report: Callable[[CodeState], None]
) -> Iterator[None]:
    """During the block, pass the state of the code on disk to ``report``.

    It is called at once, and then from a thread after each scan.
    """
    if options.once or options.reload:
        report(CodeState(is_followed=True))
        yield
        return
    is_fresh = config.worker_start_method == "fresh"
    watch = CodeWatch(original_invocation(), is_fresh=is_fresh, pinned=options.role.release)
    # Report now: a node that has woken for one run may exit before the first scan.
    report(watch.read())
    stop = threading.Event()
    loaded_at = utc_now().timestamp() if options.sleeps else None

    def scan() -> None:
        # Delay the first scan of a --sleep node. Each wake-up loads the files again, so changes
        # matter only if the node stays awake.
        if options.sleeps and Clock().wait(stop, SCAN_SECONDS):
            return
        files = ProjectFiles(code_directories(), loaded_at=loaded_at)
        while not stop.is_set():
            try:
                report(watch.read(files))
            except OSError as error:
                logger.debug("code_scan_failed error=%s", error)
            Clock().wait(stop, SCAN_SECONDS)

    threading.Thread(target=scan, name="code", daemon=True).start()
    try:
        yield
    finally:
        stop.set()
