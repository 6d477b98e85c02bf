"""Read a fixed number of queued runs, however many runs of one schedule are waiting.

A *line* is the queued runs of one schedule that have the same trigger and attempt number. The
index ``distcron_run_queue`` has each line in the order in which its runs start. A poll reads only
the head of each long line, and the ranges of the index between them.
"""

import itertools
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from django.db.models import Case, Max, Min, OuterRef, Q, QuerySet, Value

from distcron_app.database.compiled import compiled, first_rows
from distcron_app.database.connection import connection
from distcron_app.database.instants import DatabaseNow
from distcron_app.database.plans import ByIndex, Opaque
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.models import Run, Schedule
from distcron_app.models.runs import QUEUE_INDEX, unindexed

# A line, the queued runs with one schedule, trigger and attempt number, counts as long if it has at
# least this many runs.
LONG_LINE = 16
# Each long line adds ranges to the query, so their number is limited. Any further lines are read
# with the rest of the queue.
MAX_LONG_LINES = 16
# After an outage, every task and each of its attempts has a backlog, so a project with tasks may
# have this many more lines.
_MAX_TASK_LINES = 100
# The most runs that are read from each range between the long lines.
SAMPLE_SIZE = 256
# The number of runs from each long line that ``leading_run_ids()`` includes.
LEADING_COUNT = 64


class Line(NamedTuple):
    """Identifies the queued runs that have the same attempt number, trigger and schedule.

    The fields are in the same order as the columns of the index ``distcron_run_queue``.
    """

    attempt: int
    trigger: str
    schedule_id: int

    @property
    def condition(self) -> Q:
        return Q(attempt=self.attempt, trigger=self.trigger, schedule_id=Opaque(self.schedule_id))


class Entry(NamedTuple):
    """A queued run. ``is_near`` means that it is due, or will be before the next poll."""

    pk: int
    line: Line
    is_near: bool
    priority: int = 0


class Sample(NamedTuple):
    """A bounded sample of the queued runs.

    ``heads`` has the first runs of each long line. ``others`` has the first runs of each
    range of the index between those lines.
    """

    heads: dict[Line, list[Entry]]
    others: list[Entry]


def read_sample(
    head_sizes: Mapping[Line, int], within_seconds: float, size: int = SAMPLE_SIZE
) -> Sample:
    """Read a bounded sample of the queued runs, in one query.

    ``head_sizes`` says how many runs to read from each long line, and ``size`` from each range
    between them. Runs that are due within ``within_seconds`` are marked ``is_near``.
    """
    slices = [(_entries(line.condition, within_seconds), n) for line, n in head_sizes.items()]
    for gap in _gaps(Line._fields, list(head_sizes)):
        slices.append((_entries(gap, within_seconds), size))
    sample = Sample({line: [] for line in head_sizes}, [])
    for pk, attempt, trigger, schedule_id, near, priority in first_rows(slices, QUEUE_INDEX):
        line = Line(attempt, trigger, schedule_id)
        sample.heads.get(line, sample.others).append(Entry(pk, line, bool(near), priority))
    return sample


def long_lines(lines: Iterable[Line], *, known_count: int) -> list[Line]:
    """Return the lines that occur at least ``LONG_LINE`` times in ``lines``, longest first.

    ``lines`` has one item for each sampled run outside the long lines that are already known. Their
    number, ``known_count``, counts towards ``MAX_LONG_LINES``.
    """
    most = MAX_LONG_LINES + (_MAX_TASK_LINES if TASKS.is_used else 0)
    counts = Counter(lines).most_common(most - known_count)
    return [line for line, count in counts if count >= LONG_LINE]


def leading_run_ids(late: datetime | None = None) -> list[int] | None:
    """Return the ids of the open runs, except those far back in one schedule's long backlog.

    Return None if no run is left out. Takes one query unless hundreds of runs are queued. If a task
    has a backlog, each line of tasks is represented by runs that were due before ``late``.
    """
    sizes: dict[Line, int] = {}
    sample = read_sample(sizes, 0.0)
    while len(sample.others) >= SAMPLE_SIZE:
        found = long_lines((entry.line for entry in sample.others), known_count=len(sizes))
        has_tasks = any(line.trigger == Run.Trigger.TASK for line in found)
        if late and (has_tasks or (not found and TASKS.is_used)):
            return _beside_tasks(late)
        if not found:
            return None
        sizes |= dict.fromkeys(found, LEADING_COUNT)
        sample = read_sample(sizes, 0.0)
    if not sizes:
        return None
    ids = [entry.pk for entry in itertools.chain(sample.others, *sample.heads.values())]
    ids += Run.objects.filter(state__in=Run.ACTIVE_STATES).order_by().values_list("pk", flat=True)
    return ids


def _beside_tasks(late: datetime) -> list[int]:
    """Return the first and last overdue run of each line of tasks, and the other open runs.

    Any number of tasks can have a backlog at once, so each task's line is looked up directly.
    """
    queued = Run.objects.in_lines()
    # MySQL might read a range of due times once for each task.
    where: Any = unindexed if connection.vendor == "mysql" else Q
    overdue = queued.of(TASKS).filter(where(Q(due_at__lt=late)))
    line = overdue.filter(attempt=0, schedule=OuterRef("pk")).values("pk")
    first, last = (ByIndex(each[:1], QUEUE_INDEX) for each in (line, line.reverse()))
    ends = list(Schedule.objects.of(TASKS).order_by().values_list(first, last))
    retries = overdue.filter(attempt__gt=0)
    # Look for one retry first, because PostgreSQL may start parallel workers for the aggregate.
    if retries.values("pk")[:1]:
        lines = retries.order_by().values(*Line._fields)
        ends += lines.annotate(first=Min("pk"), last=Max("pk")).values_list("first", "last")
    ids = [pk for pair in ends for pk in pair if pk is not None]
    for gap in _gaps(("attempt", "trigger"), [(0, Run.Trigger.TASK)]):
        others = queued.filter(gap).of(SCHEDULES).values_list("pk", *Line._fields)
        for _line, rows in itertools.groupby(others, key=lambda row: row[1:]):
            ids += (row[0] for row in itertools.islice(rows, LEADING_COUNT))
    ids += Run.objects.filter(state__in=Run.ACTIVE_STATES).order_by().values_list("pk", flat=True)
    return ids


def is_near(within_seconds: float) -> Case:
    """Return whether a run is due within that time, as a column.

    With a filter instead, the database might have to scan any number of runs to find a match.
    """
    return unindexed(Q(due_at__lte=DatabaseNow(timedelta(seconds=within_seconds))))


@compiled
def _entries(part: Q, within_seconds: float) -> QuerySet[Any, Any]:
    runs = Run.objects.in_lines().filter(part, schedule__isnull=False)
    return runs.values_list("pk", *Line._fields, is_near(within_seconds), "priority")


def _gaps(fields: Sequence[str], lines: Collection[tuple[Any, ...]]) -> Iterator[Q]:
    """Yield conditions for the index ranges that cover all queued runs outside ``lines``."""
    name = fields[0]
    bound: Any = Opaque if name == "schedule_id" else Value
    values = sorted({line[0] for line in lines})
    for low, high in itertools.pairwise([None, *values, None]):
        if isinstance(low, int) and high == low + 1:
            continue
        above = Q() if low is None else Q((f"{name}__gt", bound(low)))
        below = Q() if high is None else Q((f"{name}__lt", bound(high)))
        yield above & below
    if len(fields) == 1:
        return
    for value in values:
        rests = [line[1:] for line in lines if line[0] == value]
        for gap in _gaps(fields[1:], rests):
            yield Q((name, value)) & gap
