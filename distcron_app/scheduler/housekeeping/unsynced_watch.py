"""Keep ``Node.unsynced`` current, because another release may sync at any time.

That field lists the schedules whose definition in this node's code differs from the database.
"""

from __future__ import annotations

from uuid import UUID

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.unsynced import Entry, find_unsynced


class UnsyncedWatch:
    """A sweep step that compares the schedules in this node's code with the database.

    It does so once per misfire grace period, and stores the differences if they have changed.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._seconds = config.misfire_grace_seconds
        self._clock = clock
        self._next_at = clock.monotonic() + self._seconds
        # The last report, by node id, because a node that registers again has a new row.
        self._stored: dict[UUID, dict[str, Entry]] = {}

    def update(self, node_id: UUID) -> None:
        if self._clock.monotonic() < self._next_at:
            return
        self._next_at = self._clock.monotonic() + self._seconds
        stored = self._stored.get(node_id)
        if (found := find_unsynced(stored)) != stored:
            nodes.report_unsynced(node_id, found)
            self._stored = {node_id: found}
