"""The submitted runs that wait for a separate process."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from distcron_app.clock import Clock
from distcron_app.jobs.execution.runner import Assignment
from distcron_app.jobs.tasks.django_tasks import is_task_job


class ProcessQueue:
    """Assignments in order of submission. Iterating yields their run ids.

    Tasks wait apart from the other runs, and ``for_tasks`` selects them instead of those.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._assignments: dict[int, Assignment] = {}
        # When each run was added: first those that are not tasks, and then the tasks.
        self._added_at: tuple[dict[int, float], dict[int, float]] = ({}, {})

    def __len__(self) -> int:
        return len(self._assignments)

    def __contains__(self, run_id: object) -> bool:
        return run_id in self._assignments

    def __iter__(self) -> Iterator[int]:
        return iter(self._assignments)

    def count(self, for_tasks: bool) -> int:
        return len(self._added_at[for_tasks])

    def add(self, assignment: Assignment) -> None:
        self._assignments[assignment.run_id] = assignment
        self._added_at[is_task_job(assignment.job)][assignment.run_id] = self._clock.monotonic()

    def first(self, count: int, for_tasks: bool = False) -> list[Assignment]:
        return [self._assignments[pk] for pk in itertools.islice(self._added_at[for_tasks], count)]

    def pop(self, run_id: int) -> Assignment:
        assignment = self._assignments.pop(run_id)
        del self._added_at[is_task_job(assignment.job)][run_id]
        return assignment

    def clear(self) -> None:
        for each in (self._assignments, *self._added_at):
            each.clear()

    def recall(
        self, *, keep: int, after_seconds: float, for_tasks: bool = False
    ) -> tuple[Assignment, ...]:
        """Remove and return all but the first ``keep`` runs, if one of them has waited too long."""
        added_at = self._added_at[for_tasks]
        oldest = next(itertools.islice(added_at.values(), keep, None), None)
        if oldest is None or self._clock.monotonic() - oldest < after_seconds:
            return ()
        return tuple(map(self.pop, list(added_at)[keep:]))
