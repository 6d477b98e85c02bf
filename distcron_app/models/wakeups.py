"""Wake the nodes when a change commits, and warn if this process cannot wake sleeping nodes."""

import contextlib
import dataclasses
import logging
import math
import threading
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from datetime import datetime

from django.db import Error, connections
from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.database.connection import (
    atomic,
    connection,
    db_alias,
    on_commit,
    on_commit_first,
)
from distcron_app.models.nodes import Node
lazy from distcron_app.locks import wakeup, wakeup_pipes

logger = logging.getLogger("distcron.wakeup")

OUT_OF_REACH = gettext_lazy(
    "The node is asleep and cannot be woken from here. If its command is still running, "
    "changes take effect when it wakes:"
)
# The minimum interval between checks for sleeping nodes. On a host without a node, a burst of
# changes then costs only one query.
_CHECK_SECONDS = 5.0


@dataclasses.dataclass(slots=True)
class Changes:
    has_committed: bool = False


class _DelayLog:
    """Logs a warning, once per process, if changes must wait for a sleeping node to wake."""

    def __init__(self) -> None:
        self._check_at = -math.inf

    def check(self) -> None:
        now = Clock().monotonic()
        # Check at most every ``_CHECK_SECONDS``, and never in tests, which may count queries. A
        # test is recognized by query capturing (force_debug_cursor), or by this commit hook running
        # inside a transaction.
        if now < self._check_at or connection.in_atomic_block or connection.force_debug_cursor:
            return
        self._check_at = now + _CHECK_SECONDS
        if until := read_delay():
            self._check_at = math.inf
            logger.warning(
                "node_not_woken until=%s hint=%r",
                until.isoformat(timespec="seconds"),
                "Changes from this process wait until the sleeping node wakes. "
                "Use the node's host, and share its LOCK_DIRECTORY.",
            )


_delay_log = _DelayLog()
_tasks = threading.local()
_changes: ContextVar[Changes | None] = ContextVar("distcron_changes", default=None)


def wake_nodes_on_commit(using: str | None = None) -> None:
    """Wake the nodes after the commit, so that they see a change before their next poll."""
    on_commit(_wake_nodes, using)


def wake_host_on_commit(using: str | None = None) -> None:
    """Wake this host's sleeping nodes after the commit. Awake nodes find changes by polling."""
    _after_commit(_wake_host, using)


def announce_task_on_commit() -> None:
    """Tell the nodes about a new task after the commit, once for all tasks of a transaction."""
    _tasks.is_announced = False
    _after_commit(_announce_tasks, None)


def _after_commit(callback: Callable[[], None], using: str | None) -> None:
    if connections[using or db_alias()].get_autocommit():
        callback()
        return
    # Autocommit is off, so wait for the commit. Under manual transaction management, Django accepts
    # on_commit() only inside an atomic block.
    with atomic(using=using, savepoint=False, writes=False):
        on_commit_first(callback, using)


@contextlib.contextmanager
def reported_by_caller() -> Iterator[Changes]:
    """Suppress the warning about sleeping nodes, for a command that prints its own."""
    changes = Changes()
    with _changes.set(changes):
        yield changes


def read_delay() -> datetime | None:
    """Return the time until which a change must wait for a sleeping node, or None.

    This applies ``delayed_until()`` to the stored nodes. The result is None if they cannot be read.
    """
    if wakeup_pipes.can_wake_host():
        return None
    try:
        return delayed_until(list(Node.objects.leased().scheduling().only("wakes_at")))
    except Error:
        # Ignore the error. The change has already committed, so the code that made it must not fail
        # because this warning cannot be prepared.
        return None


def delayed_until(nodes: Sequence[Node]) -> datetime | None:
    """Return when the first node wakes, if all nodes sleep and this process cannot wake any."""
    times = [node.wakes_at for node in nodes]
    if not times or None in times or wakeup_pipes.can_wake_host():
        return None
    first: datetime = min(times)
    return first


def _wake_nodes() -> None:
    wakeup.wake_nodes()
    _report()


def _announce_tasks() -> None:
    if not getattr(_tasks, "is_announced", False):
        _tasks.is_announced = True
        wakeup.wake_nodes(wakeup_pipes.NEW_TASK)
        _report()


def _wake_host() -> None:
    wakeup_pipes.wake_host()
    _report()


def _report() -> None:
    if changes := _changes.get():
        changes.has_committed = True
    else:
        _delay_log.check()
