"""Find the runs that can start behind the head of a long line, at a fixed cost for each poll.

Each search reads a few short ranges of an index, and remembers where to continue in the next poll.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

from django.db.models import BigIntegerField, CharField, Q, QuerySet

from distcron_app.clock import Clock
from distcron_app.database.compiled import Placeholder, compiled, first_rows
from distcron_app.database.instants import InstantField, Microseconds
from distcron_app.database.plans import Opaque
from distcron_app.models import Run
from distcron_app.models.runs import KEY_INDEX, QUEUE_INDEX
from distcron_app.queries.monitoring.queue_lines import LONG_LINE, Line, is_near
from distcron_app.scheduler.due.types import from_microseconds

# The share of its time that a node may spend on fruitless searches of a long line.
SEARCH_SHARE = 0.05
# The most queries with which one poll looks for other concurrency keys.
_KEY_PAGES = 16
# The most runs that one query reads from a range of an index.
_PAGE_SIZE = 1000

_KEY = Placeholder("key", CharField())
_PRIORITY = Placeholder("priority", BigIntegerField())
_DUE_AT = Opaque(Placeholder("due_at", InstantField()))
_LOWER = Q(priority__lt=_PRIORITY)
_LATER = Q(priority=_PRIORITY, due_at__gt=_DUE_AT)
_NEWER = Q(priority=_PRIORITY, due_at=_DUE_AT, pk__gt=Placeholder("pk", BigIntegerField()))
_NEXT_KEYS = Q(concurrency_key__gt=_KEY)
_LOWER_IN_KEY = Q(concurrency_key=_KEY) & _LOWER


class _Entry(NamedTuple):
    pk: int
    is_near: bool
    priority: int
    due_microseconds: int
    key: str


def near_below(
    line: Line, within_seconds: float, size: int, *, priority: int, key: str = ""
) -> list[int]:
    """Return the ids of about ``size`` runs below a priority that are due, or soon will be.

    A run that is due later, such as a deferred task, ends the search of its priority. With a
    ``key``, only that concurrency key's runs are read.
    """
    ids: list[int] = []
    while len(ids) < size:
        ranges = [_LOWER_IN_KEY if key else _LOWER]
        page = _read(line, within_seconds, ranges, size, priority=priority, key=key)
        ids += (entry.pk for entry in page if entry.is_near)
        if len(page) < size:
            break
        priority = page[-1].priority
    return ids


class KeySearch:
    """Visits the concurrency keys of a line in turn, and skips the backlog of each."""

    def __init__(self, line: Line, clock: Clock) -> None:
        self._line = line
        self._clock = clock
        self._last_key = ""
        # When the search should continue, if it has not seen every key.
        self.wait_seconds = math.inf

    def next_ids(self, within_seconds: float, per_key: int, limit: int) -> list[int]:
        """Return the first ``per_key`` due runs of each of the next keys, for ``limit`` keys."""
        started_at, size = self._clock.monotonic(), LONG_LINE
        found: dict[str, list[int]] = {}
        self.wait_seconds = math.inf
        for number in itertools.count(1):
            is_from_start = not self._last_key
            keys = self._next_keys(within_seconds, size)
            has_met_all = not found.keys().isdisjoint(keys)
            found |= keys
            if has_met_all or (is_from_start and not self._last_key):
                break
            if number == _KEY_PAGES or sum(map(bool, found.values())) >= limit:
                self.wait_seconds = (self._clock.monotonic() - started_at) / SEARCH_SHARE
                break
            # Read more at once if the keys have few runs each.
            size = max(LONG_LINE, min(4 * len(keys), _PAGE_SIZE))
        return [pk for ids in found.values() for pk in ids[:per_key]]

    def _next_keys(self, within_seconds: float, size: int) -> dict[str, list[int]]:
        """Read one page, and return the ids of its due runs by concurrency key."""
        page = _read(self._line, within_seconds, [_NEXT_KEYS], size, key=self._last_key)
        keys: dict[str, list[int]] = {entry.key: [] for entry in page}
        for entry in page:
            if entry.is_near:
                keys[entry.key].append(entry.pk)
        if len(page) < size:
            self._last_key = ""
        elif len(keys) > 1:
            # The page may have cut off the runs of its last key, so the next one starts there.
            keys.popitem()
            self._last_key = list(keys)[-1]
        else:
            last = page[-1]
            self._last_key = last.key
            if not last.is_near:
                keys[last.key] += near_below(
                    self._line, within_seconds, size, priority=last.priority, key=last.key
                )
        return keys


class Walk:
    """Passes over the runs of a line that this node cannot take, by one page in each poll.

    The walk stays at the first run that is of use, or else at the end of the line, where new runs
    arrive. After a pause it starts again, because the runs that it has passed may have changed.
    """

    def __init__(self, line: Line, clock: Clock, poll_seconds: float) -> None:
        self._line = line
        self._clock = clock
        self._poll_seconds = poll_seconds
        self._restart()

    def _restart(self) -> None:
        self._last: _Entry | None = None
        self._seconds = 0.0
        self._restart_at = math.inf
        self.is_under_way = False
        # The concurrency keys whose runs it has passed. Their later runs must not overtake those.
        self.passed_keys: set[str] = set()

    def step(
        self, within_seconds: float, limit: int, examine: Callable[[list[int]], Collection[int]]
    ) -> None:
        """Call ``examine`` with the ids of the next due runs. It returns those that are of use."""
        started_at = self._clock.monotonic()
        if started_at >= self._restart_at:
            self._restart()
        # Try a short page first, because the next runs are often of use.
        for size in [_PAGE_SIZE] if self.is_under_way else [limit, _PAGE_SIZE]:
            page = self._next_page(within_seconds, size)
            useful = examine([entry.pk for entry in page if entry.is_near])
            passed = [entry.pk in useful for entry in page].index(True) if useful else len(page)
            self._last = page[passed - 1] if passed else self._last
            self.is_under_way = passed == size
            if not self.is_under_way:
                break
        now = self._clock.monotonic()
        self._seconds += now - started_at
        if not self.is_under_way:
            pause = max(self._poll_seconds, self._seconds / SEARCH_SHARE)
            self._restart_at = min(self._restart_at, now + pause)

    def _next_page(self, within_seconds: float, size: int) -> list[_Entry]:
        last = self._last
        if last is None:
            return _read(self._line, within_seconds, [Q()], size)
        # After a run that is due later, so is the rest of its priority.
        ranges = [_NEWER, _LATER, _LOWER] if last.is_near else [_LOWER]
        due_at = from_microseconds(last.due_microseconds)
        place = {"priority": last.priority, "due_at": due_at, "pk": last.pk}
        entries = _read(self._line, within_seconds, ranges, size, **place)
        return sorted(entries, key=lambda e: (-e.priority, e.due_microseconds, e.pk))[:size]


def _read(
    line: Line, within_seconds: float, ranges: Sequence[Q], size: int, **values: Any
) -> list[_Entry]:
    """Read the first ``size`` runs of each range. ``values`` fill the ranges' placeholders."""
    index = KEY_INDEX if ranges[0] in (_NEXT_KEYS, _LOWER_IN_KEY) else QUEUE_INDEX
    slices = [(_entries(line, within_seconds, each, index), size) for each in ranges]
    return [_Entry(*row) for row in first_rows(slices, index, **values)]


@compiled
def _entries(line: Line, within_seconds: float, part: Q, index: str) -> QuerySet[Any, Any]:
    runs = Run.objects.by_key() if index == KEY_INDEX else Run.objects.in_lines()
    return runs.filter(line.condition, part).values_list(
        "pk", is_near(within_seconds), "priority", Microseconds("due_at"), "concurrency_key"
    )
