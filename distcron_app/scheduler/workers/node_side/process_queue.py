"""The submitted runs that wait for a separate process."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from distcron_app.clock import Clock
from distcron_app.jobs.execution.runner import Assignment


class ProcessQueue:
    """Assignments in order of submission. Iterating yields their run ids."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._assignments: dict[int, Assignment] = {}
        self._added_at: dict[int, float] = {}

    def __len__(self) -> int:
        return len(self._assignments)

    def __contains__(self, run_id: object) -> bool:
        return run_id in self._assignments

    def __iter__(self) -> Iterator[int]:
        return iter(self._assignments)

    def add(self, assignment: Assignment) -> None:
        self._assignments[assignment.run_id] = assignment
        self._added_at[assignment.run_id] = self._clock.monotonic()

    def first(self, count: int) -> list[Assignment]:
        return list(itertools.islice(self._assignments.values(), count))

    def pop(self, run_id: int) -> Assignment:
        del self._added_at[run_id]
        return self._assignments.pop(run_id)

    def clear(self) -> None:
        self._assignments.clear()
        self._added_at.clear()

    def recall(self, *, keep: int, after_seconds: float) -> tuple[Assignment, ...]:
        """Remove and return all but the first ``keep`` runs, if one of them has waited too long."""
        oldest = next(itertools.islice(self._added_at.values(), keep, None), None)
        if oldest is None or self._clock.monotonic() - oldest < after_seconds:
            return ()
        return tuple(map(self.pop, list(self)[keep:]))
