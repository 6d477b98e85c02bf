"""Wait for nodes to become ready. A process manager reports them as started while they load."""

from __future__ import annotations

import threading
from collections.abc import Callable

from django.db import DatabaseError, InterfaceError
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.conf import setting_errors
from distcron_app.queries.cluster.nodes import Membership, read_membership, unserved_queues
from distcron_app.queries.cluster.old_code import find_old_code
from distcron_app.queries.findings import PROBLEM, Finding
from distcron_app.queries.monitoring.stalls import Lateness, classify_schedules

_POLL_SECONDS = 0.5


def wait_for_nodes(seconds: float, clock: Clock, on_wait: Callable[[], None]) -> list[Finding]:
    """Block until the nodes are ready, or for ``seconds``.

    ``on_wait`` is called once if they are not ready at first. Return a finding only for the problem
    that a wait can show: all live nodes are stopping, or belong to other environments. The other
    checks report everything else, including invalid settings and database errors.
    """
    if setting_errors():
        return []
    deadline = clock.monotonic() + seconds
    try:
        if _has_settled(members := read_membership()):
            return []
        on_wait()
        while (left := deadline - clock.monotonic()) > 0:
            clock.wait(threading.Event(), min(left, _POLL_SECONDS))
            if _has_settled(members := read_membership()):
                return []
    except (DatabaseError, InterfaceError):
        return []
    if _has_node(members) or all(node.retired_at for node in members.alive):
        return []
    return [
        Finding(
            code="nodes.ready",
            level=PROBLEM,
            text=_("no node of this environment has started within %g s") % seconds,
            consequence=_("No jobs can run."),
            fix=_("Check the node's log."),
        )
    ]


def _has_node(members: Membership) -> bool:
    active = (node for node in members.alive if node.takes_runs)
    return any(node.is_here for node in (*active, *members.waiting))


def _has_settled(members: Membership) -> bool:
    # Count the queues of paused nodes as served. A paused node has already started, so waiting
    # would not help.
    if not _has_node(members) or unserved_queues(members.assigned):
        return False
    if find_old_code(members):
        return False
    verdicts = classify_schedules(members)
    stalls = [verdicts.stalls[pk] for pk in verdicts.late_ids(Lateness.STALLED)]
    return members.maintenance is not None or all(stall.paused_nodes for stall in stalls)
