"""Claim the next calls of a limited task ahead, and start each in the place of one that ends.

A place is one unit of a task's ``max_active``. Claiming a place for each short call would take far
longer than the call, so a claim brings successors along. They count as active, which keeps other
nodes out of the scope, and this node starts one only when a holder of a place has ended.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Container, Iterable, Sequence
from uuid import UUID

from django.db.models import Q

from distcron_app.clock import Clock
from distcron_app.jobs.workloads import workload_of_trigger
from distcron_app.lifecycle import ClaimedRun
from distcron_app.lifecycle.arrays import pk_in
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
        if len(last) >= self._slots:
            return {}  # There are more places than slots.
        counts = {}
        for row in last.values():
            seconds = self._seconds_by_schedule.get(row.schedule_id, float("inf"))
            served = min(row.active_limit or 0, self._slots) * int(AHEAD_SECONDS / seconds)
            counts[row] = min(served, MAX_SUCCESSORS // len(last))
        # Other lanes get a concurrency key only between two claims, so leave them that chance.
        keys = {row.concurrency_key for row, count in counts.items() if count} - {""}
        rivals = Run.objects.due_with_keys(keys)
        contested = {key for (key,) in rivals.values_list("concurrency_key").distinct()}
        return {row: n for row, n in counts.items() if n and row.concurrency_key not in contested}

    def plan(self, selected: Iterable[QueuedRun], successors: Iterable[QueuedRun]) -> None:
        """Record what the runs of the next claim are, for ``admit()``."""
        self._planned_holders = {row.pk: _scope(row) for row in selected if _can_pass_on(row)}
        self.planned = {row.pk: _scope(row) for row in successors}

    def confirm_holders(self, node_id: UUID) -> None:
        """After a claim of successors, forget the holders that it may not have counted.

        A worker can store an outcome itself, and a lost or released run may still be executing. The
        claim may have given such a run's place away.
        """
        if self.planned and self._holders:
            own = Q(state__in=Run.ACTIVE_STATES, node=node_id)
            active = Run.objects.filter(pk_in(self._holders), unindexed(own)).order_by()
            self._holders = {pk: self._holders[pk] for pk in active.values_list("pk", flat=True)}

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
