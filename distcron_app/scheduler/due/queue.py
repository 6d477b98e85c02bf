"""Choose the queries that find the queued runs that could start.

A line is the queued runs of one schedule with the same trigger and attempt number. A poll normally
reads only the first runs of a long line, its head; see ``queue_lines``. A search behind the head
has a fixed cost: it reads a few short ranges of an index, and continues there in the next poll.
"""

import dataclasses
import itertools
import math
import operator
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from django.db.models import BigIntegerField, CharField, Q, QuerySet

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.compiled import Compiled, Placeholder, compiled, first_rows
from distcron_app.database.connection import connection
from distcron_app.database.instants import InstantField, Microseconds
from distcron_app.database.plans import Opaque
from distcron_app.jobs.workloads import TASKS, workload_of_trigger
from distcron_app.lifecycle.policies.overlap import Scope, active_runs
from distcron_app.models import Run, Schedule
from distcron_app.models.runs import KEY_INDEX, QUEUE_INDEX, holds_place
from distcron_app.queries.monitoring.queue_lines import (
    LONG_LINE,
    SAMPLE_SIZE,
    Entry,
    Line,
    Sample,
    is_near,
    long_lines,
    read_sample,
)
from distcron_app.scheduler.due.lanes import Lane
from distcron_app.scheduler.due.locked import LockedWork
from distcron_app.scheduler.due.queries import (
    RunFilter,
    behind_head,
    despite_pause,
    head_of_queue,
    queued_among,
    queued_runs,
)
from distcron_app.scheduler.due.types import QueuedRun, from_microseconds

# The first runs of a long line (its head) are all that a poll normally reads. The head has this
# many runs for each one that could start at the last poll, and at least LONG_LINE.
_HEAD_GROWTH = 4
# An idle node of a project with tasks looks for new long lines this often.
_RESAMPLE_SECONDS = 30.0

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
_SAME = Q(priority=_PRIORITY)
_SAME_IN_KEY = Q(concurrency_key=_KEY) & _SAME
_IN_KEY_INDEX = (_NEXT_KEYS, _LOWER_IN_KEY, _SAME_IN_KEY)


@dataclasses.dataclass(slots=True)
class _LongLine:
    head_size: int
    keys: KeySearch
    walks: dict[RunFilter, Walk] = dataclasses.field(default_factory=dict)
    # By poll filter, the monotonic time from which the runs behind this line's head may be searched
    # again by one query. That search is rate-limited.
    search_at: dict[RunFilter, float] = dataclasses.field(default_factory=dict)


class QueueReader:
    """Reads queued runs, and remembers the long lines (see ``queue_lines``) between polls."""

    def __init__(self, config: Config, clock: Clock, locked: LockedWork) -> None:
        self._config = config
        self._clock = clock
        self._locked = locked
        self._lines: dict[Line, _LongLine] = {}
        # Whether the last poll found more runs outside the long lines than one query returns.
        self._is_long = False
        # Whether the last poll found a long line of runs for this node, even if they had to wait.
        self.has_backlog = False
        # Whether some runs of such a line wait for active runs to end.
        self.is_at_limit = False
        # The time after which the last poll's unfinished search of a long line should continue.
        self.wait_seconds = math.inf
        # The monotonic time until which no long line of tasks is assumed to have a due run.
        self._no_task_backlog_until = 0.0
        # The last poll's filter, and all runs that it has fetched, including the blocked ones.
        self._wanted: RunFilter | None = None
        self._seen: list[QueuedRun] = []

    @property
    def may_have_task_backlog(self) -> bool:
        """Return whether many tasks may be due, even if they cannot start, as during a pause."""
        return self._clock.monotonic() >= self._no_task_backlog_until and TASKS.is_used

    def read(self, wanted: RunFilter, limit: int) -> list[QueuedRun]:
        """Return up to ``limit`` runs of each long line, and of the rest, in queue order."""
        self._wanted, self._seen = wanted, []
        # Leave room for a short line of each task.
        size = SAMPLE_SIZE + LONG_LINE * len(TASKS.jobs)
        sample = self._sample(wanted, limit, size)
        wanted_others = wanted._replace(without_lines=tuple(sorted(sample.heads)))
        self.has_backlog = self.is_at_limit = False
        self.wait_seconds = math.inf
        tasks = (head for line, head in sample.heads.items() if _has_calls(line))
        is_due = any(entry.is_near for head in tasks for entry in head)
        self._no_task_backlog_until = 0.0 if is_due else self._clock.monotonic() + _RESAMPLE_SECONDS
        own = _in_lane(sample, wanted.lane)
        if len(sample.others) >= size:
            others = self._read_others(wanted_others, limit)
            # The sample was full, so it may have missed some long lines. Check whether these runs
            # belong to one.
            self._add_long_lines((row.line for row in others), limit)
            rows = self._read_heads(wanted, Sample(own.heads, []), limit) + others
        else:
            rows = self._read_heads(wanted, own, limit)
        for line, head in sample.heads.items():
            if len(head) < LONG_LINE:
                del self._lines[line]
            elif line not in own.heads:
                self._lines[line].head_size = LONG_LINE
        return sorted(rows, key=_place_in_queue)

    def fetch(self, query: Compiled[Any], limit: int, ids: Collection[int] = ()) -> list[QueuedRun]:
        """Return up to ``limit`` unlocked runs. The ``ids`` are for ``queued_among()``."""

        def fetch(size: int, skip_locked: bool) -> list[QueuedRun]:
            rows = query.rows(size, ids=ids, unlocked=(Run, Schedule) if skip_locked else ())
            return [QueuedRun(*row) for row in rows]

        rows = self._locked.read(fetch, limit, operator.attrgetter("pk", "concurrency_key"))
        self._seen += rows
        return rows

    def with_successors(
        self, selected: list[QueuedRun], counts: Mapping[QueuedRun, int], without: Collection[int]
    ) -> tuple[list[QueuedRun], list[QueuedRun]]:
        """Return the runs to claim, and up to ``counts`` due runs behind each of these runs.

        A successor has that run's line, scope and priority, and overtakes no other run that the
        last poll has seen in the scope. The poll may have missed earlier runs, if another node
        has just requeued them. Those replace the ``selected`` ones.
        """
        if not (counts and self._wanted):
            return selected, []
        taken, ids = {*without, *(row.pk for row in selected)}, list[int]()
        left = [row for row in self._seen if row.pk not in taken and row.due_at <= row.now]
        has_more = {row.scope for row in left}
        for last, count in counts.items():
            if last.line in self._lines or (count and last.scope in has_more):
                key = last.concurrency_key
                ranges, size = [_SAME_IN_KEY if key else _SAME], count + len(selected)
                page = _read(last.line, 0.0, ranges, size, priority=last.priority, key=key)
                ids += (each.pk for each in page if each.is_near and each.pk not in taken)
        found = self._candidates(self._wanted, ids)
        replacements: dict[QueuedRun, QueuedRun] = {}
        successors: list[QueuedRun] = []
        for last, count in counts.items():
            group = (last.scope, last.line)
            own = [row for row in selected if (row.scope, row.line) == group]
            rows = own + [row for row in found if (row.scope, row.line) == group]
            rows.sort(key=_place_in_queue)
            replacements |= zip(own, rows, strict=False)
            rivals = [row for row in left if row.scope == last.scope and row.line != last.line]
            end = min(map(_place_in_queue, rivals), default=None)
            behind = rows[len(own) :][:count]
            successors += (row for row in behind if end is None or _place_in_queue(row) < end)
        return [replacements.get(row, row) for row in selected], successors

    def _sample(self, wanted: RunFilter, limit: int, size: int) -> Sample:
        while True:
            sizes = {line: min(each.head_size, limit) for line, each in self._lines.items()}
            sample = read_sample(sizes, wanted.within_seconds, size)
            if not self._add_long_lines((entry.line for entry in sample.others), limit):
                return sample

    def _add_long_lines(self, lines: Iterable[Line], head_size: int) -> bool:
        found = long_lines(lines, known_count=len(self._lines))
        for line in found:
            self._lines[line] = _LongLine(head_size, KeySearch(line, self._clock))
        return bool(found)

    def _read_others(self, wanted: RunFilter, limit: int) -> list[QueuedRun]:
        """Return up to ``limit`` startable runs that are outside the long lines.

        If there are many, examine only the first ones, unless too few of those can start.
        """
        if self._is_long:
            # Read one extra batch, because another node may claim that many between the two
            # queries.
            head = [pk for (pk,) in head_of_queue(wanted).rows(limit + self._config.batch_size)]
            rows = self.fetch(queued_among(wanted, "startable"), limit, head) if head else []
            if len(rows) == limit:
                return rows
        rows = self.fetch(queued_runs(wanted), limit)
        self._is_long = len(rows) == limit
        return rows

    def _read_heads(self, wanted: RunFilter, sample: Sample, limit: int) -> list[QueuedRun]:
        """Return the runs in ``sample`` that can start.

        If runs in the head of a long line are blocked, also search the rest of that line.
        """
        near = {
            line: self._near_ids(line, head, wanted, limit) for line, head in sample.heads.items()
        }
        ids = [entry.pk for entry in sample.others if entry.is_near]
        for line_ids in near.values():
            ids += line_ids
        candidates = self._candidates(wanted, ids)
        rows = _within_limits(candidates)
        leading = Counter(row.line for row in sorted(rows, key=_place_in_queue)[:limit])
        hidden: list[QueuedRun] = []
        for line, head in near.items():
            known = self._lines[line]
            own = [row for row in candidates if row.line == line]
            count = sum(row.line == line for row in rows)
            self.has_backlog |= bool(own)
            self.is_at_limit |= count < len(own)
            if count < len(head) and len(head) >= min(known.head_size, limit):
                hidden += self._search(wanted, line, own, limit, has_others=len(own) < len(head))
            else:
                known.walks.pop(wanted, None)
            # Many tasks may share a batch, so read only about as much of each as gets its turn.
            used = leading[line] if _has_calls(line) else count
            known.head_size = max(LONG_LINE, _HEAD_GROWTH * used)
        if not hidden:
            return rows
        distinct = {row.pk: row for row in candidates + hidden}
        return _within_limits(sorted(distinct.values(), key=_place_in_queue))

    def _candidates(self, wanted: RunFilter, ids: list[int]) -> list[QueuedRun]:
        return self.fetch(queued_among(wanted, "candidates"), len(ids), ids) if ids else []

    def _near_ids(
        self, line: Line, head: Sequence[Entry], wanted: RunFilter, limit: int
    ) -> list[int]:
        """Return the ids of a long line's first runs that are due, or will be before the next poll.

        If the head ends with a later run, such as a deferred task, the rest of its priority is
        later too. Only runs of a lower priority can then be due behind it.
        """
        ids = [entry.pk for entry in head if entry.is_near]
        size = min(self._lines[line].head_size, limit)
        if len(head) >= size and not head[-1].is_near:
            ids += near_below(line, wanted.within_seconds, size, priority=head[-1].priority)
        return ids

    def _search(
        self, wanted: RunFilter, line: Line, head: list[QueuedRun], limit: int, *, has_others: bool
    ) -> list[QueuedRun]:
        """Return runs from behind a line's head, in which some runs cannot start.

        ``head`` has the runs that this node could take, if no limit applied. ``has_others`` means
        that the rest are of no use to it, for example because of their queue.
        """
        known = self._lines[line]
        if self._clock.monotonic() < known.search_at.get(wanted, 0.0):
            return []
        if line.trigger == Run.Trigger.TIMETABLE:
            # Scheduled runs have to keep their order, and may await an overlap decision.
            keys = tuple(sorted(_keys(head)))
            return self._query(wanted, line, behind_head(wanted, line, keys), limit)
        if not head and _has_calls(line) and _is_paused(line.schedule_id):
            return self._query(wanted, line, despite_pause(wanted, line), limit)
        rows: list[QueuedRun] = []
        if per_key := next((row.active_limit for row in head if row.concurrency_key), None):
            ids = known.keys.next_ids(wanted.within_seconds, per_key, limit)
            self.wait_seconds = min(self.wait_seconds, known.keys.wait_seconds)
            rows = self._candidates(wanted, ids)
            # On MySQL, the search skips keys that differ only in case, accents or final spaces.
            has_others |= len(rows) < len(ids) or connection.vendor == "mysql"
        if has_others:
            return rows + self._walk(wanted, line, limit, served=_keys([*head, *rows]))
        known.walks.pop(wanted, None)
        return rows

    def _query(
        self, wanted: RunFilter, line: Line, query: Compiled[Any], limit: int
    ) -> list[QueuedRun]:
        """Search a whole line. After a search without a result, wait at least one poll interval."""
        now = self._clock.monotonic()
        rows = self.fetch(query, limit)
        if not rows:
            pause = (self._clock.monotonic() - now) / SEARCH_SHARE
            self._lines[line].search_at[wanted] = now + max(pause, self._config.poll_seconds)
        return rows

    def _walk(self, wanted: RunFilter, line: Line, limit: int, served: set[str]) -> list[QueuedRun]:
        """Walk on along a line. The first runs of the ``served`` keys are known already."""
        useful: list[QueuedRun] = []
        new = Walk(line, self._clock, self._config.poll_seconds)
        walk = self._lines[line].walks.setdefault(wanted, new)

        def examine(ids: list[int]) -> set[int]:
            rows = self._candidates(wanted, ids)
            # A run without a key is kept even if it is blocked, because so are all behind it.
            useful.extend(row for row in rows if not row.concurrency_key)
            keyed = [row for row in rows if row.concurrency_key]
            passed = walk.passed_keys | served
            free = [row for row in keyed if row.concurrency_key not in passed]
            useful.extend(_within_limits(free))
            walk.passed_keys |= _keys(keyed) - _keys(useful)
            return {row.pk for row in useful}

        walk.step(wanted.within_seconds, limit, examine)
        if walk.is_under_way:
            self.wait_seconds = 0.0
        return useful[:limit]


def _has_calls(line: Line) -> bool:
    return workload_of_trigger(line.trigger).has_calls


def _keys(rows: Iterable[QueuedRun]) -> set[str]:
    return {row.concurrency_key for row in rows}


def _is_paused(schedule_id: int) -> bool:
    return Schedule.objects.filter(pk=schedule_id, state=Schedule.State.PAUSED).exists()


def _in_lane(sample: Sample, lane: Lane) -> Sample:
    if lane.workload is None:
        return sample
    heads = {line: head for line, head in sample.heads.items() if lane.includes(line.trigger)}
    return Sample(heads, [entry for entry in sample.others if lane.includes(entry.line.trigger)])


def _within_limits(rows: Sequence[QueuedRun]) -> list[QueuedRun]:
    """Drop the runs that would exceed the limit of their concurrency key or schedule.

    The claim checks the limit again, under a lock.
    """
    # A waiting retry keeps its place in its scope, so drop the new runs for which the retries among
    # these rows leave no room. Counting the retries in the database would mean reading a whole bulk
    # retry.
    retries = Counter(row.scope for row in rows if holds_place(row.trigger, row.attempt))
    rows = [
        row
        for row in rows
        if row.attempt
        or row.is_jitter_pending
        or retries[row.scope] < (row.active_limit or math.inf)
    ]
    limited = [row for row in rows if row.active_limit is not None]
    counts = active_runs(
        of_new={Scope(row.schedule_id, row.concurrency_key) for row in limited if not row.attempt},
        of_retries={Scope(row.schedule_id, row.concurrency_key) for row in limited if row.attempt},
    )
    kept: list[QueuedRun] = []
    taken = Counter[tuple[tuple[int, str], bool]]()
    for row in rows:
        if row.active_limit is None or row.is_jitter_pending:
            kept.append(row)
            continue
        existing = counts[Scope(row.schedule_id, row.concurrency_key)]
        has_begun = row.attempt > 0
        if existing.blocking(has_begun=has_begun) + taken[row.scope, has_begun] < row.active_limit:
            kept.append(row)
            taken[row.scope, has_begun] += 1
    return kept


def _place_in_queue(row: QueuedRun) -> tuple[Any, ...]:
    """Return the sort key for the order of ``RunQuerySet.in_queue_order()``."""
    is_due = row.due_at <= row.now
    return not is_due, -row.priority if is_due else 0, row.due_at, row.pk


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
    index = KEY_INDEX if ranges[0] in _IN_KEY_INDEX else QUEUE_INDEX
    slices = [(_entries(line, within_seconds, each, index), size) for each in ranges]
    return [_Entry(*row) for row in first_rows(slices, index, **values)]


@compiled
def _entries(line: Line, within_seconds: float, part: Q, index: str) -> QuerySet[Any, Any]:
    runs = Run.objects.by_key() if index == KEY_INDEX else Run.objects.in_lines()
    return runs.filter(line.condition, part).values_list(
        "pk", is_near(within_seconds), "priority", Microseconds("due_at"), "concurrency_key"
    )
