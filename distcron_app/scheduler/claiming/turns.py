"""Share the free slots between a schedule that has a backlog and the others of its priority.

Once a schedule has started queued runs, the rest of its waiting runs go to the back: behind all
work that is due when a slot is next free. Neither side can therefore starve the other.
"""

import dataclasses
from collections import Counter
from collections.abc import Collection, Sequence
from datetime import datetime

from distcron_app.scheduler.due.types import DueSchedule, QueuedRun

# The maximum number of schedules whose last turn is remembered.
_MAX_TURNS = 1000


@dataclasses.dataclass(slots=True)
class _Turn:
    """The last time that a schedule's queued runs were claimed (``taken_at``).

    Its runs that were left waiting then are sorted as if they had become due at ``back_at``.
    """

    taken_at: datetime
    # None until a slot is free again.
    back_at: datetime | None = None


class Turns:
    def __init__(self) -> None:
        # Each schedule's last turn by schedule id, the oldest first.
        self._turns: dict[int, _Turn] = {}
        # The last claimed run of a schedule with a backlog, if that claim took all free slots.
        self._last: QueuedRun | None = None
        self._scopes: set[tuple[int, str]] = set()

    @property
    def is_backlog_filling_slots(self) -> bool:
        return self._last is not None

    def order(self, due: Sequence[QueuedRun], *, backfills: Collection[int]) -> list[QueuedRun]:
        """Return the queued runs that may start together, in the order in which to claim them.

        Higher priorities go first. Within a priority, the schedules alternate. The runs of one
        concurrency key or schedule keep their order. Those with an id in ``backfills`` get the
        lowest priority among the due runs.
        """
        lowest = min((row.priority for row in due), default=0)
        rounds = Counter[int]()
        ranks: dict[int, tuple[int, int, datetime]] = {}
        ordered: list[QueuedRun] = []
        for rows in _by_scope(due):
            rank = None
            for row in _starting_together(rows):
                priority = lowest if row.pk in backfills else row.priority
                own = (-priority, rounds[row.schedule_id], self._due_at(row))
                rank = ranks[row.pk] = max(own, rank or own)
                rounds[row.schedule_id] += 1
                ordered.append(row)
        return sorted(ordered, key=lambda row: ranks[row.pk])

    def record(self, due: Sequence[QueuedRun], claimed: Collection[int], *, is_full: bool) -> None:
        """Record which of the due runs were claimed, and whether they took all free slots."""
        counts = Counter(row.schedule_id for row in due)
        started = {row.schedule_id: row for row in due if row.pk in claimed}
        backlogs = [
            row for row in started.values() if counts[row.schedule_id] > 1 or self._turn_of(row)
        ]
        self._last = min(backlogs, key=lambda row: row.priority) if backlogs and is_full else None
        self._scopes = {row.scope for row in due}
        for schedule_id, row in started.items():
            self._turns.pop(schedule_id, None)
            self._turns[schedule_id] = _Turn(row.now)
        for schedule_id in list(self._turns)[:-_MAX_TURNS]:
            del self._turns[schedule_id]

    def ahead_of_backlog(self, due: list[DueSchedule]) -> list[DueSchedule]:
        """Return the due schedules that go before the backlog which took the last free slot.

        A schedule is left out if it or its concurrency key has queued runs, which it would
        overtake.
        """
        last = self._last
        if last is None or not due or (turn := self._turns.get(last.schedule_id)) is None:
            return []
        back_at = turn.back_at = turn.back_at or due[0].now
        return [
            row
            for row in due
            if row.priority >= last.priority
            and row.next_run_at <= back_at
            and row.scope not in self._scopes
        ]

    def _turn_of(self, row: QueuedRun) -> _Turn | None:
        """Return the last turn of the run's schedule, if the run was already waiting then."""
        turn = self._turns.get(row.schedule_id)
        return turn if turn and row.due_at <= turn.taken_at else None

    def _due_at(self, row: QueuedRun) -> datetime:
        turn = self._turn_of(row)
        if turn is None:
            return row.due_at
        turn.back_at = turn.back_at or row.now
        return turn.back_at


def _by_scope(due: Sequence[QueuedRun]) -> list[list[QueuedRun]]:
    """Group the runs by concurrency key, or else by schedule.

    In each group, retries go first. A schedule's waiting retry still counts towards the group's
    limit, and a task's would otherwise starve behind new calls.
    """
    scopes: dict[tuple[int, str], list[QueuedRun]] = {}
    for row in due:
        scopes.setdefault(row.scope, []).append(row)
    return [sorted(rows, key=lambda row: row.attempt == 0) for rows in scopes.values()]


def _starting_together(rows: Sequence[QueuedRun]) -> list[QueuedRun]:
    """Return the leading runs of one ``_by_scope()`` group that may start at the same time.

    The list ends at the concurrency limit, or at a run that has to wait for the ones before it.
    """
    together = [rows[0]]
    for row in rows[1:]:
        is_at_limit = row.active_limit is not None and len(together) >= row.active_limit
        if is_at_limit or row.takes_turns or rows[0].takes_turns or rows[0].is_exclusive:
            break
        together.append(row)
    return together
