"""Limit the time that the main loop spends on housekeeping whose cost grows with the schedules."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TypeVar

from distcron_app.clock import Clock

T = TypeVar("T")

BATCH = 500
SLICE_SECONDS = 0.1


class TimeSlices:
    """Gives each step of one sweep a slice of time, and notes whether work is left over."""

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock or Clock()
        self._was_cut = False
        self.has_backlog = False

    def take(self, items: Sequence[T]) -> Iterator[T]:
        """Yield at least one of the items, and more until the slice or the batch is used up."""
        self._was_cut, deadline = len(items) >= BATCH, None
        for item in items[:BATCH]:
            if deadline is not None and self._clock.monotonic() >= deadline:
                self._was_cut = True
                return
            yield item
            # Start the slice after the first item, which also pays for the batch's shared queries.
            deadline = deadline or self._clock.monotonic() + SLICE_SECONDS

    def record(self, changed_count: int) -> None:
        """End a step, and set ``has_backlog`` if ``take()`` had to leave items out.

        A step that changed nothing does not count, because it would only repeat the same items.
        """
        self.has_backlog |= self._was_cut and changed_count > 0
