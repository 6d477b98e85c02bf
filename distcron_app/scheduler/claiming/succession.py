"""Claim the next calls of a limited task ahead, and start each in the place of one that ends.

A place is one unit of a task's ``max_active``. Claiming a place for each short call would take far
longer than the call, so a claim brings successors along. They count as active, which keeps other
nodes out of the scope, and this node starts one only when a holder of a place has ended.
"""

from collections import deque
from collections.abc import Collection, Container, Iterable, Sequence
from uuid import UUID

from django.db.models import Q

from distcron_app.clock import Clock
from distcron_app.jobs.workloads import workload_of_trigger
from distcron_app.lifecycle import ClaimedRun
from distcron_app.lifecycle.policies.overlap import Scope
from distcron_app.models import Run
from distcron_app.models.runs import unindexed
from distcron_app.scheduler.due.types import QueuedRun

# A claim brings as many successors as their places have recently served in this time.
AHEAD_SECONDS = 0.4
MAX_SUCCESSORS = 256
# Successors return to the queue after this time. It bounds the delay of a call with a higher
# priority, of a pause, and of the other places while one call is slow.
WAIT_SECONDS = 1.0
# The calls in the moving average of a task's time in a place.
_WINDOW = 4


class Succession:
    """The places that one lane holds, and the successors that wait for them. Not thread-safe."""

    def __init__(self, clock: Clock, slots: int) -> None:
        self._clock = clock
        self._slots = slots
        # The runs of the last claim, which may still have to be reconciled, by id.
        self._planned_holders: dict[int, Scope] = {}
        self.planned: dict[int, Scope] = {}
        self._limits: dict[Scope, int] = {}
        # By run id, the scope in which a run holds a place, and since when.
        self._holders: dict[int, tuple[Scope, float]] = {}
        # The successors, each with the time of its claim.
        self._lines: dict[Scope, deque[tuple[ClaimedRun, float]]] = {}
        self._seconds_by_schedule: dict[int, float] = {}
        self.passed_count = 0

    @property
    def waiting(self) -> list[ClaimedRun]:
        return [run for line in self._lines.values() for run, _at in line]

    @property
    def has_waiting(self) -> bool:
        return any(self._lines.values())

    def wanted(self, selected: Sequence[QueuedRun]) -> dict[QueuedRun, int]:
        """Return how many successors to claim, by the last selected run of each limited scope."""
        last = {row.scope: row for row in selected if _can_pass_on(row)}
        if not last or len(last) >= self._slots:
            return {}  # There are no places, or more than slots.
        counts = {}
        for row in last.values():
            seconds = self._seconds_by_schedule.get(row.schedule_id, float("inf"))
            served = min(row.active_limit or 0, self._slots) * int(AHEAD_SECONDS / seconds)
            counts[row] = min(served, MAX_SUCCESSORS // len(last))
        # Other lanes get a concurrency key only between two claims, so leave them that chance.
        keys = {row.concurrency_key for row, count in counts.items() if count} - {""}
        rivals = Run.objects.due_with_keys(keys).values_list("concurrency_key", flat=True)
        contested = set(rivals.distinct())
        return {row: 0 if row.concurrency_key in contested else n for row, n in counts.items()}

    def plan(self, selected: Iterable[QueuedRun], successors: Sequence[QueuedRun]) -> None:
        """Record what the runs of the next claim are, for ``admit()``."""
        self._planned_holders = {row.pk: _scope(row) for row in selected if _can_pass_on(row)}
        self.planned = {row.pk: _scope(row) for row in successors}
        self._limits = {_scope(row): row.active_limit or 0 for row in successors}

    def count_places(self, claimed: Container[int], node_id: UUID) -> None:
        """After a claim of successors, make the holders match the places that this node now has.

        A worker can store an outcome itself, and a lost or released run may still be executing.
        Such a run has no place to pass on, but its place may be free for a successor.
        """
        if not self.planned:
            return
        scopes = {*self._limits, *(scope for scope, _since in self._holders.values())}
        is_related = Q(schedule__in={scope.schedule_id for scope in scopes})
        is_related |= Q(concurrency_key__in={scope.key for scope in scopes} - {""})
        runs = Run.objects.executing().filter(unindexed(is_related)).order_by()
        active = list(runs.values_list("pk", "node", "schedule", "concurrency_key"))
        own = {pk for pk, node, _schedule, _key in active if node == node_id}
        self._holders = {pk: held for pk, held in self._holders.items() if pk in own}
        new = [pk for pk in self.planned if pk in claimed]
        waiting = own & {*new, *(run.run_id for run in self.waiting)}
        placed = [Scope(schedule, key) for pk, _node, schedule, key in active if pk not in waiting]
        for scope, limit in self._limits.items():
            free = 0 if self._lines.get(scope) else limit - sum(e.counts_for(scope) for e in placed)
            for pk in [pk for pk in new if self.planned.get(pk) == scope][: max(0, free)]:
                self._planned_holders[pk] = self.planned.pop(pk)

    def admit(self, runs: Iterable[ClaimedRun]) -> list[ClaimedRun]:
        """Keep the successors among newly claimed runs, and return the others."""
        now, others = self._clock.monotonic(), []
        for run in sorted(runs, key=lambda run: run.run_id in self.planned and run.fencing_token):
            self._holders.pop(run.run_id, None)
            if scope := self.planned.pop(run.run_id, None):
                self._lines.setdefault(scope, deque()).append((run, now))
                continue
            if scope := self._planned_holders.pop(run.run_id, None):
                self._holders[run.run_id] = (scope, now)
            others.append(run)
        return others

    def pass_on(self, run_ids: Iterable[int]) -> list[ClaimedRun]:
        """Give the places of runs whose job has ended to their successors, and return those."""
        now, successors = self._clock.monotonic(), []
        for scope, since in filter(None, [self._holders.pop(pk, None) for pk in run_ids]):
            # Cap the time, so that the average soon recovers from one slow call.
            seconds = min(max(now - since, 1e-6), 2 * WAIT_SECONDS)
            average = self._seconds_by_schedule.get(scope.schedule_id, seconds)
            self._seconds_by_schedule[scope.schedule_id] = average + (seconds - average) / _WINDOW
            if line := self._lines.get(scope):
                successors.append(line.popleft()[0])
                self._holders[successors[-1].run_id] = (scope, now)
        self.passed_count += len(successors)
        return successors

    def stranded(self, active: Container[int]) -> list[ClaimedRun]:
        """Return the successors that have no holder among the ``active`` runs, or waited long."""
        self._holders = {pk: held for pk, held in self._holders.items() if pk in active}
        self._lines = {scope: line for scope, line in self._lines.items() if line}
        held = {scope for scope, _since in self._holders.values()}
        oldest = self._clock.monotonic() - WAIT_SECONDS
        return [
            run
            for scope, line in self._lines.items()
            if scope not in held or line[0][1] < oldest
            for run, _at in line
        ]

    def drop(self, run_ids: Collection[int]) -> None:
        """Forget these runs. Their places are not passed on."""
        for run_id in run_ids:
            self._holders.pop(run_id, None)
        for scope, line in self._lines.items():
            self._lines[scope] = deque(each for each in line if each[0].run_id not in run_ids)


def _can_pass_on(row: QueuedRun) -> bool:
    is_new_call = workload_of_trigger(row.trigger).has_calls and not row.attempt
    return is_new_call and row.active_limit is not None


def _scope(row: QueuedRun) -> Scope:
    return Scope(row.schedule_id, row.concurrency_key)
