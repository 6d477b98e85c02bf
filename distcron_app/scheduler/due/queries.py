"""The compiled queries with which a node polls for work."""

from collections.abc import Callable, Collection
from datetime import timedelta
from typing import Any, Literal, NamedTuple

from django.db.models import (
    BooleanField,
    Case,
    IntegerField,
    OuterRef,
    Q,
    QuerySet,
    Subquery,
    TextField,
    Value,
    When,
)
from django.db.models.fields.json import KeyTextTransform, KeyTransform
from django.db.models.functions import Cast, Mod
from django.db.models.lookups import Exact

from distcron_app.conf import Environment
from distcron_app.database.bulk import inline_ids
from distcron_app.database.compiled import AMONG_IDS, Compiled, compiled
from distcron_app.database.connection import connection
from distcron_app.database.instants import DatabaseNow, Microseconds
from distcron_app.database.text_matching import ExactText
from distcron_app.jobs import registry
from distcron_app.jobs.task_calls import CALL
from distcron_app.lifecycle.claims.definitions import DEFINITION_DIGEST
from distcron_app.models import (
    Backfill,
    BackfillQuerySet,
    Calendar,
    Run,
    RunQuerySet,
    Schedule,
    ScheduleQuerySet,
)
from distcron_app.models.runs import IS_JITTER_PENDING, next_backfill_runs, unindexed
from distcron_app.models.schedule_queryset import synced_at
from distcron_app.queries.monitoring.queue_lines import Line
from distcron_app.scheduler.due.lanes import ALL_WORK, Lane
from distcron_app.scheduler.due.types import QueuedRun

type Among = Literal["startable", "candidates", "backfills"]

_RENAMED_COLUMNS = {
    "lock_level": "schedule__lock_level",
    "overlap": "schedule__overlap",
    "max_active": "schedule__max_active",
    "is_jitter_pending": "pending",
}
_QUEUED_COLUMNS = tuple(_RENAMED_COLUMNS.get(name, name) for name in QueuedRun._fields)


class ScheduleFilter(NamedTuple):
    """Selects the due schedules in a node's queues whose lock level is available.

    ``without`` names the unavailable levels. ``within_seconds`` adds the schedules that become due
    that soon.
    """

    queues: tuple[str, ...]
    celery_queues: tuple[str, ...]
    without: tuple[str, ...]
    within_seconds: float
    jobs: tuple[str, ...] | None = None
    lane: Lane = ALL_WORK
    environment: Environment = Environment()
    recent_seconds: float | None = None

    def schedules(self) -> ScheduleQuerySet:
        due = Schedule.objects.due(within_seconds=self.within_seconds).here(self.environment)
        due = due.filter(self.lane.condition())
        if self.recent_seconds is not None:
            due = due.filter(next_run_at__gt=DatabaseNow(timedelta(seconds=-self.recent_seconds)))
        if self.queues:
            due = due.filter(queue__in=self.queues)
        if self.jobs is not None:
            due = due.filter(job__in=self.jobs)
        return due.exclude(queue__in=self.celery_queues).exclude(lock_level__in=self.without)


def poll_columns(schedules: ScheduleQuerySet) -> QuerySet[Any, Any]:
    return schedules.values_list(
        "pk",
        DEFINITION_DIGEST,
        "fencing_token",
        "runs_planned",
        _calendar_revision(),
        Microseconds("next_run_at"),
        Microseconds(DatabaseNow()),
    )


def _calendar_revision() -> str | Subquery:
    if connection.vendor != "mysql":
        return "calendar__revision"
    # Use a subquery, because MySQL joins a small table by hash, which loses the index order. Each
    # poll would then read and sort all due schedules.
    return Subquery(Calendar.objects.filter(pk=OuterRef("calendar")).order_by().values("revision"))


@compiled
def oldest_due(served: ScheduleFilter) -> QuerySet[Any, Any]:
    return poll_columns(served.schedules())


@compiled
def urgent_due(served: ScheduleFilter, priority: int) -> QuerySet[Any, Any]:
    return poll_columns(served.schedules().filter(priority__gte=priority).by_priority())


@compiled
def due_above_priority(served: ScheduleFilter, priority: int) -> QuerySet[Any, Any]:
    return poll_columns(served.schedules().filter(priority__gt=priority))


@compiled
def due_with_concurrency_key(served: ScheduleFilter) -> QuerySet[Any, Any]:
    return poll_columns(served.schedules().exclude(concurrency_key=""))


@compiled
def due_in_shard(served: ScheduleFilter, shard: int, shard_count: int) -> QuerySet[Any, Any]:
    """Select the schedules whose id modulo ``shard_count`` is ``shard``.

    The comparison is wrapped in CASE. PostgreSQL estimates that a plain modulo comparison matches
    almost no rows, and would scan the table instead of the start of an index.
    """
    own = When(Exact(Mod("pk", shard_count), shard), then=Value(True))
    is_own = Case(own, default=Value(False), output_field=BooleanField())
    return poll_columns(served.schedules().filter(is_own))


class CallShape(NamedTuple):
    """Identifies the calls of a task that have the same number and names of arguments."""

    job: str
    positional: int
    names: str

    @property
    def condition(self) -> Q:
        call = KeyTransform(CALL, "arguments")
        names = ExactText(Cast(KeyTextTransform("names", call), TextField()))
        positional = Cast(KeyTextTransform("positional", call), IntegerField())
        has_names = Exact(names, ExactText(Value(self.names)))
        return Q(job=self.job) & Q(has_names) & Q(Exact(positional, self.positional))


class RunFilter(NamedTuple):
    """Selects the queued runs that a node could start."""

    queues: tuple[str, ...]
    celery_queues: tuple[str, ...]
    without: tuple[str, ...]
    within_seconds: float
    min_priority: int | None
    jobs: tuple[str, ...] | None = None
    lane: Lane = ALL_WORK
    environment: Environment = Environment()
    without_lines: tuple[Line, ...] = ()
    # The calls that are left to other nodes, until they have been due for ``deploy_seconds``.
    without_calls: tuple[CallShape, ...] = ()
    deploy_seconds: float = 0.0

    def runs(self, queued: RunQuerySet) -> QuerySet[Any, Any]:
        return self.columns(queued.startable())

    def columns(self, queued: RunQuerySet) -> QuerySet[Any, Any]:
        """Select the fields of ``QueuedRun`` for the runs that match this filter.

        Unlike ``runs()``, this includes the runs that have to wait for other runs.
        """
        # This condition is true for every schedule. It makes Django use an inner join, which a poll
        # needs in order to skip runs whose schedule row is locked.
        queued = self.candidates(queued).filter(schedule__state__isnull=False)
        queued = queued.filter(self.lane.condition("schedule__"))
        queued = queued.exclude(schedule__lock_level__in=self.without)
        is_recent = Q(due_at__gt=DatabaseNow(timedelta(seconds=-self.deploy_seconds)))
        for shape in self.without_calls:
            queued = queued.exclude(unindexed(is_recent & shape.condition))
        annotated = queued.annotate(
            now=DatabaseNow(),
            pending=unindexed(IS_JITTER_PENDING),
            synced_at=synced_at("schedule__"),
        )
        return annotated.values_list(*_QUEUED_COLUMNS)

    def candidates(self, queued: RunQuerySet) -> RunQuerySet:
        """Filter the runs by environment, queue, lane, job, priority and ``without_lines``.

        These conditions are cheap, because they need no lookup for each run.
        """
        queued = queued.here(self.environment).exclude(queue__in=self.celery_queues)
        queued = queued.filter(self.lane.trigger_condition())
        if self.queues:
            queued = queued.filter(queue__in=self.queues)
        if self.jobs is not None:
            queued = queued.filter(job__in=self.jobs)
        if self.min_priority is not None:
            queued = queued.filter(priority__gte=self.min_priority)
        for line in self.without_lines:
            queued = queued.exclude(unindexed(line.condition))
        return queued


@compiled
def queued_runs(startable: RunFilter) -> QuerySet[Any, Any]:
    return startable.runs(Run.objects.queued_due(startable.within_seconds))


def delayed_runs(
    wanted: RunFilter, schedule_ids: Collection[int], *, scopes: bool
) -> Compiled[Any]:
    """Select the queued runs of these schedules that are delayed by start jitter.

    With ``scopes``, also select such runs of any schedule if they have a concurrency key.
    """
    own = Q(schedule__in=inline_ids(schedule_ids))
    delayed = Run.objects.queued_due(wanted.within_seconds).filter(IS_JITTER_PENDING)
    return Compiled(wanted.columns(delayed.filter(own | ~Q(concurrency_key="") if scopes else own)))


@compiled
def head_of_queue(wanted: RunFilter) -> QuerySet[Any, Any]:
    return wanted.candidates(Run.objects.queued_due(wanted.within_seconds)).values_list("pk")


@compiled
def heads_of_backfills(environment: Environment) -> QuerySet[Any, Any]:
    return next_backfill_runs(environment)


@compiled
def queued_among(wanted: RunFilter, which: Among) -> QuerySet[Any, Any]:
    """Select the queued runs among some ids, like ``queued_runs()``.

    Only "candidates" includes the runs that others block. For "startable", the ids come from
    ``head_of_queue``, and for "backfills" from ``heads_of_backfills``.
    """
    runs = Run.objects.filter(AMONG_IDS, unindexed(Q(state=Run.State.QUEUED)))
    if which == "backfills":
        return wanted.runs(runs.due_in_order(wanted.within_seconds))
    if which == "startable":
        return wanted.runs(runs.in_queue_order())
    return wanted.columns(runs.begun_or_due().not_held().in_queue_order())


@compiled
def behind_head(wanted: RunFilter, line: Line, keys: tuple[str, ...]) -> QuerySet[Any, Any]:
    """Select the scheduled runs of ``line`` that could start although its first runs are blocked.

    A line is the queued runs of one schedule with the same trigger and attempt. ``keys`` are the
    concurrency keys of the first runs. Runs with one of them are left out, unless they are delayed
    by start jitter.
    """
    runs = Run.objects.queued_due(wanted.within_seconds).filter(line.condition)
    if not keys:
        return wanted.runs(runs)
    has_key = Q(exact_key__in=[ExactText(Value(key)) for key in keys])
    runs = runs.alias(exact_key=ExactText("concurrency_key"))
    return wanted.runs(runs.filter(IS_JITTER_PENDING | ~has_key))


@compiled
def despite_pause(wanted: RunFilter, line: Line) -> QuerySet[Any, Any]:
    """Select the runs of a paused task's ``line`` that a user has retried, which are not held."""
    # SQLite uses the partial index of reasons only if the query repeats its condition.
    retried = Run.objects.filter(reason=Run.Reason.AGAIN).exclude(reason="")
    retried = retried.filter(unindexed(line.condition & Q(state=Run.State.QUEUED)))
    return wanted.columns(retried.due_in_order(wanted.within_seconds))


def read_registered(
    wanted: RunFilter, read: Callable[[RunFilter], list[QueuedRun]]
) -> list[QueuedRun]:
    """Read queued runs of registered jobs. The job filter is added only if it is needed."""
    rows = read(wanted)
    names = tuple(registry.names()) if rows else ()
    known = set(names)
    if any(row.job not in known for row in rows):
        rows = read(wanted._replace(jobs=names))
    # Compare the names in Python too, because the database's collation may ignore case.
    return [row for row in rows if row.job in known]


@compiled
def active_backfills(environment: Environment) -> BackfillQuerySet:
    return Backfill.objects.active().here(environment)


@compiled
def first_due(served: ScheduleFilter) -> QuerySet[Any, Any]:
    return served.schedules().values_list("pk")


@compiled
def first_queued(within_seconds: float, environment: Environment) -> QuerySet[Any, Any]:
    # Keep the queryset's ordering, although only existence matters. No index provides that order.
    # Without it, the database could search by due time, which reads the whole history if many runs
    # wait for a paused schedule.
    return Run.objects.queued_due(within_seconds).here(environment).values_list("pk")


@compiled
def first_backfill(environment: Environment) -> QuerySet[Any, Any]:
    return Backfill.objects.active().here(environment).order_by().values_list("pk")
