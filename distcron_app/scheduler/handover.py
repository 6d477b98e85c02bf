"""Keep a ``--sleep`` node awake while a deploy may be replacing another container.

A stranger is a node that shares a queue with this one, but has no wake-up pipe on this host.
Changes on the stranger's host wake only the stranger, and nothing notifies this node when the
stranger stops and leaves that work behind.
"""

from __future__ import annotations

import socket
from datetime import datetime, timedelta
from uuid import UUID

from distcron_app.lifecycle import nodes
from distcron_app.locks.wakeup_pipes import read_pipes
from distcron_app.models import Node
from distcron_app.scheduler.logging.console import EventLog

REASON = "unreachable_node"
# The two containers of most deploys overlap for less than this.
OVERLAP = timedelta(minutes=10)
# How long to stay awake after a stranger was last seen, because its web server still finishes
# requests after its node has stopped.
LAST_REQUESTS = timedelta(minutes=1)


class Handover:
    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._seen_at: datetime | None = None

    def watch(self, node_id: UUID, now: datetime) -> datetime | None:
        """Look for nodes on other hosts; return when to check again, or None if never.

        A result of ``now`` keeps this node awake. An older node with the same queues that has
        stopped is marked as dead. After ``OVERLAP``, the sleeps grow longer, so that a permanent
        stranger eventually costs nothing.
        """
        others = {node.pk: node for node in Node.objects.leased().scheduling().defer("jobs")}
        own = others.pop(node_id, None)
        if own is None:
            # This node has no valid lease. It must stay awake to renew the lease or register again.
            return now
        times = []
        for stranger in _strangers(own, list(others.values())):
            known_for = now - max(own.started_at, stranger.started_at)
            if known_for < OVERLAP:
                self._meet(own, stranger, now)
            times.append(now + known_for / 2)
        if self._seen_at is not None and now < self._seen_at + LAST_REQUESTS:
            return now
        return min(times, default=None)

    def _meet(self, own: Node, stranger: Node, now: datetime) -> None:
        if self._seen_at is None:
            self._log("stays_awake", reason=REASON, cause=str(stranger))
        self._seen_at = now
        is_predecessor = stranger.started_at <= own.started_at and stranger.queues == own.queues
        if is_predecessor and stranger.state == Node.State.LEFT:
            nodes.presume_dead(stranger.pk)


def _strangers(own: Node, others: list[Node]) -> list[Node]:
    pipes = read_pipes()
    strangers = []
    for node in others:
        may_have_unnamed = pipes.has_unnamed and node.host == socket.gethostname()
        is_local = node.pk in pipes.held | pipes.abandoned or may_have_unnamed
        shares_queue = not own.queues or any(map(node.serves, own.queues))
        if shares_queue and not is_local:
            strangers.append(node)
    return strangers
