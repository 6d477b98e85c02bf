"""The causes for which a schedule or task is stalled, although no failed run shows it.

To add a cause, add a subclass of ``Stall`` here. Every alert, page, command and metric then reports
it. If several causes apply, the first in this file is reported.
"""

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, ClassVar, Self

from django.db.models import Case, Exists, F, Min, OuterRef, Q, When
from django.db.models.functions import Coalesce, Least
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.clock import EPOCH
from distcron_app.conf import Config, Environment, current_environment
from distcron_app.conf.environments import STAMP_LENGTH
from distcron_app.database.compiled import Placeholder
from distcron_app.database.instants import InstantField
from distcron_app.database.plans import IndexCondition
from distcron_app.errors import TimetableError
from distcron_app.jobs.task_calls import CALL, NOT_DEFAULT
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.attempts.execution import timeout_at
from distcron_app.models import ChainLink, Incident, Node, Run, RunQuerySet, Schedule
from distcron_app.models.environments import HAS_OWN_ENVIRONMENTS
from distcron_app.models.runs import unindexed
from distcron_app.queries.chains.lost_parents import lost_parents, without_parent
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.queries.waiting import excuses
from distcron_app.queries.waiting.obstacles import FullSlots, Obstacle
from distcron_app.queries.waiting.unsynced import unsynced_schedules
from distcron_app.text.language import StrOrPromise
lazy from distcron_app.queries.locks import foreign

Problem = Incident.Problem
# Pairs of a schedule's id and a run's id, which is 0 if there is no run, in ascending order.
type Suspects = Sequence[tuple[int, int]]

# A timestamp further ahead than this means that the database clock was set back.
CLOCK_TOLERANCE = timedelta(minutes=1)
# A claimed run is allowed this many grace periods to start, because it may be waiting in a Celery
# queue that other tasks share, or for its worker to load.
_CLAIMED_GRACE_PERIODS = 10
_LOCK_WAIT_SECONDS = 2
# The schedule states that are checked for stalls. A finished (exhausted) schedule is included,
# because its last run may not have ended yet.
_WATCHED_STATES = (Schedule.State.ACTIVE, Schedule.State.EXHAUSTED)
_LATE, _VERY_LATE, _AHEAD, _LOCKED_OUT = (
    Placeholder(name, InstantField()) for name in ("late", "very_late", "ahead", "locked_out")
)
_UNKNOWN_TASK = gettext_lazy(
    "No node has this task, so run %(run)s and any later ones keep waiting. Restart the nodes with "
    "code that has the task, or cancel its waiting runs."
)


def limits(now: datetime, config: Config) -> dict[str, Any]:
    """Return the parameters of the queries from ``Stall.suspects()``.

    They are plain values rather than SQL expressions, so that the query planner can estimate how
    few rows they select.
    """
    claimed_seconds = _CLAIMED_GRACE_PERIODS * config.misfire_grace_seconds
    return {
        "late": now - timedelta(seconds=config.allowed_delay_seconds()),
        "very_late": now - timedelta(seconds=config.allowed_delay_seconds(claimed_seconds)),
        "ahead": now + CLOCK_TOLERANCE,
        # The nodes of another database can hold a lock of the same name. Report a wait for such a
        # lock after a few seconds instead of the usual grace period, because the wait lasts as long
        # as that database's job.
        "locked_out": now - timedelta(seconds=config.allowed_delay_seconds(_LOCK_WAIT_SECONDS)),
    }


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """Where to look for stalls. Queries are compiled once for each scope, so it has no times."""

    environment: Environment
    strict_levels: tuple[str, ...]
    # The queues that have a node. None is all.
    queues: frozenset[str] | None
    has_tasks: bool
    # Whether a task's calls can move on one node while they are stuck on another.
    has_split_tasks: bool


class Search:
    """The rows of a scope that can be stalled.

    With a backlog, only the open runs in ``leading`` are checked, and ``begun`` has the active
    runs.
    """

    def __init__(self, scope: Scope, leading: RunQuerySet | None = None) -> None:
        self.scope = scope
        self.leading = Run.objects.all() if leading is None else leading
        self.begun = None if leading is None else Run.objects.active_by_index()
        # With a backlog, the leading runs are found by id. SQLite would read the whole backlog
        # instead if it saw a condition on the state.
        self.where: Any = Q if leading is None else unindexed
        self.here = Schedule.objects.here(scope.environment)
        self.active = self.here.filter(state=Schedule.State.ACTIVE)
        self.runs = self.leading.filter(schedule__state__in=_WATCHED_STATES).monitored().own()
        self.overdue = self.runs.filter(self.where(Q(state=Run.State.QUEUED, due_at__lt=_LATE)))


@dataclasses.dataclass
class Stall:
    """One stalled schedule. ``run_id`` is the run that shows the problem, if there is one."""

    # The code of the cause in alerts.
    reason: ClassVar[str]
    # May use "key", "job", "queue" and "run".
    text: ClassVar[StrOrPromise] = ""
    problem: ClassVar[Incident.Problem] = Problem.BLOCKED
    is_expected_in_maintenance: ClassVar[bool] = False
    # Whether it occurs briefly when a node restarts or a job is being stopped. It then alerts only
    # once it has lasted for the misfire grace period.
    is_often_brief: ClassVar[bool] = False
    # Whether a running attempt can be to blame, so that the stall lasts as long as that attempt.
    is_caused_by_run: ClassVar[bool] = False

    schedule_id: int
    run_id: int | None = None
    # What ``confirm()`` has found, if that replaces ``text``.
    evidence: object = None
    # The job and queue of the run that has not started. The schedule's job may have changed since,
    # and each call of a task chooses its queue.
    job: str = ""
    queue: str = ""
    obstacle: Obstacle = Obstacle.NONE
    # The runs that leave no slot for this schedule. ``run_id`` is then one of them.
    full_slots: FullSlots | None = None
    paused_nodes: tuple[Node, ...] = ()
    # Further messages with their parameters. A stall is cached for users of any language.
    notes: dict[StrOrPromise, object] = dataclasses.field(default_factory=dict)

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        """Yield querysets of the schedules or runs that may be stalled.

        Nodes read them every few seconds, in one query for all causes, so each must be cheap.
        """
        yield from ()

    @classmethod
    def confirm(cls, suspects: Suspects, members: Membership, config: Config) -> Iterable[Self]:
        """Return the real stalls among the suspects, of which there is at least one."""
        return [cls(pk, run_id or None) for pk, run_id in _first_runs(suspects).items()]

    def describe(self, schedule: Schedule) -> str:
        """Return the cause as a sentence in the active language."""
        queue = self.queue if self.queue and schedule.workload.has_calls else schedule.queue
        values = {"queue": queue, "job": self.job or schedule.job, "run": self.run_id}
        text = _UNKNOWN_TASK if self.obstacle is Obstacle.UNKNOWN_TASK else self.text
        parts = [self.evidence or self.full_slots or str(text) % (values | {"key": schedule.key})]
        paused = {node.name for node in self.paused_nodes if node.serves(queue)}
        parts += [_("Node %(name)s is paused.") % {"name": name} for name in sorted(paused)]
        parts += [str(message) % params for message, params in self.notes.items()]
        return " ".join(map(str, parts))


class Invalid(Stall):
    reason = "invalid"
    problem = Problem.INVALID

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        yield search.here.filter(state=Schedule.State.INVALID)

    def describe(self, schedule: Schedule) -> str:
        return translate_reason(schedule.state_reason) or _("invalid")


class WithoutParent(Stall):
    reason = "lost_parent"

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        yield without_parent(search.here)

    @classmethod
    def confirm(cls, suspects: Suspects, members: Membership, config: Config) -> Iterable[Self]:
        return [cls(pk, evidence=lost) for pk, lost in lost_parents(dict(suspects)).items()]


class UnservedQueue(Stall):
    reason = "unserved_queue"
    text = gettext_lazy("No node serves the queue %(queue)s.")
    is_expected_in_maintenance = is_often_brief = True

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        yield Schedule.objects.unserved(search.scope.queues)
        if search.scope.queues is not None:
            # These calls are stalled even if other calls of their task do run.
            yield search.overdue.of(TASKS).exclude(queue__in=search.scope.queues)


class ForeignLock(Stall):
    reason = "foreign_lock"
    text = gettext_lazy(
        "The run waits for a lock that has outlived its run or belongs to another database. If "
        "this persists, give each database its own NAMESPACE."
    )
    is_expected_in_maintenance = True

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        levels = search.scope.strict_levels
        yield search.active.filter(lock_level__in=levels, next_run_at__lt=_LOCKED_OUT)
        is_due = Q(state__in=[Run.State.QUEUED, Run.State.CLAIMED], due_at__lt=_LOCKED_OUT)
        runs = search.leading.here().monitored().begun_or_due().not_held()
        yield runs.filter(search.where(is_due), node=None, schedule__lock_level__in=levels)

    @classmethod
    def confirm(cls, suspects: Suspects, members: Membership, config: Config) -> Iterable[Self]:
        waiting = _first_runs(suspects)
        return [cls(pk, waiting[pk] or None) for pk in foreign.held_up(waiting)]


class Unclaimed(Stall):
    reason = "unclaimed"
    text = gettext_lazy(
        "No node has claimed the scheduled run. Check that a node has the job %(job)s, a free "
        "slot and access to the locks."
    )
    problem = Problem.OVERDUE
    is_expected_in_maintenance = True

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        yield search.active.filter(next_run_at__lt=_LATE)


class Timeout(Stall):
    reason = "timeout"
    text = gettext_lazy("Run %(run)s has exceeded its timeout and is still running.")
    is_often_brief = is_caused_by_run = True

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        yield search.runs.over_limit()


class NotStarted(Stall):
    """A run is overdue, although no other run is in its way."""

    reason = "not_started"
    text = gettext_lazy(
        "Run %(run)s is due but has not started. Check that a node or Celery worker has the job "
        "%(job)s and a free slot."
    )
    is_expected_in_maintenance = True

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        # If a run waited for an earlier run or during a pause, its grace period starts when that
        # wait ended.
        overdue = search.overdue.exclude(schedule__state_at__gt=_LATE)
        runs, own = overdue.begun_or_due(), Run.objects.filter(schedule=OuterRef("schedule"))
        # Use one index lookup for each state instead of NOT EXISTS, for which MySQL may read the
        # whole table.
        for state in (Run.State.SUCCEEDED, Run.State.CANCELLED, *Run.BROKEN_STATES):
            ended_at = Coalesce(own.filter(state=state).last_finished("finished_at"), "due_at")
            runs = runs.alias(**{f"{state}_at": ended_at}).filter(**{f"{state}_at__lt": _LATE})
        yield runs.startable(search.begun)
        claimed = search.runs.filter(state=Run.State.CLAIMED, due_at__lt=_VERY_LATE)
        yield claimed.filter(Q(node=None) | Q(claimed_at__lt=_VERY_LATE))
        if search.scope.has_split_tasks:
            # The task's latest calls may all have ended on the nodes of other queues.
            yield overdue.of(TASKS).startable(search.begun)


class ClockStep(Stall):
    reason = "clock_step"
    text = gettext_lazy(
        "The database clock was set back, so the next run is scheduled too far in the future. "
        "If this persists, run: python manage.py schedulerctl replan %(key)s"
    )

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        yield search.active.filter(planned_from__gt=_AHEAD)
        future = Run.objects.filter(due_at__gt=_AHEAD, scheduled_at__gt=_AHEAD)
        yield search.active.filter(pk__in=future.values("schedule"))

    @classmethod
    def confirm(cls, suspects: Suspects, members: Membership, config: Config) -> Iterable[Self]:
        schedules = Schedule.objects.select_related("calendar").in_bulk(list(dict(suspects)))
        return [cls(pk) for pk, schedule in schedules.items() if _is_delayed(schedule, members.now)]


class Skipped(Stall):
    """None of the last BLOCKED_AFTER_SKIPS runs has started, and none within the grace period."""

    reason = "skipped"
    text = gettext_lazy(
        "Several scheduled runs in a row could not start. See run %(run)s for the reason."
    )
    is_caused_by_run = True

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        # Only a schedule with an active run, a concurrency key or a start deadline can have its
        # runs held up. Check only those, because reading the history of every schedule would be
        # slow.
        has_begun = Q(state__in=Run.ACTIVE_STATES) | Q(state=Run.State.QUEUED, attempt__gt=0)
        runs = search.leading
        started = runs.active() if search.begun is None else runs.filter(unindexed(has_begun))
        yield _last_held_up(search.here.filter(pk__in=started.values("schedule")))
        is_constrained = ~Q(concurrency_key="") | Q(start_deadline_seconds__isnull=False)
        yield _last_held_up(search.active.filter(is_constrained))

    @classmethod
    def confirm(cls, suspects: Suspects, members: Membership, config: Config) -> Iterable[Self]:
        if not (limit := config.blocked_after_skips):
            return []
        since = members.now - timedelta(seconds=config.allowed_delay_seconds())
        ids, runs = {pk for pk, _run in suspects}, _history()
        active: Any = Schedule.objects.filter(
            pk__in=ids - excuses.within_timeout(ids, since), state__in=_WATCHED_STATES
        )
        rows = list(
            active.exclude(state_at__gt=since)
            .alias(
                by_count=runs.newest(skip=limit - 1),
                by_age=runs.filter(due_at__lt=since).newest(),
            )
            .annotate(first=Least("by_count", "by_age"))
            # Avoid NOT EXISTS here, because PostgreSQL turns it into a scan of all runs.
            .alias(started=runs.filter(attempt__gt=0, id__gte=OuterRef("first")).newest())
            .filter(by_count__isnull=False, by_age__isnull=False, started__isnull=True)
            .order_by("pk")
            .values_list("pk", runs.newest(), "first")
        )
        moving = excuses.with_moving_queue({pk: first for pk, _newest, first in rows}, since)
        return [cls(pk, newest) for pk, newest, _first in rows if pk not in moving]


class HeldUp(Stall):
    """Calls without a timeout, which may never end, keep a task's later calls from starting."""

    reason = "held_up"
    text = gettext_lazy(
        "Later calls keep waiting for run %(run)s, which has no timeout. If it hangs, cancel it, "
        "and then force it to stop. Set run_timeout_seconds to the longest time that it may need."
    )
    is_expected_in_maintenance = True

    @staticmethod
    def blocking_calls(since: datetime) -> Iterator[Run]:
        """Yield the oldest run of each limit that such calls have filled since ``since``.

        A limit counts only if another call has been due for as long. This takes queries of its own,
        because a timeout cannot be computed in SQL.
        """
        limited = Schedule.objects.of(TASKS).filter(state=Schedule.State.ACTIVE, max_active__gt=0)
        running = Run.objects.filter(
            IndexCondition(F("state"), Run.OPEN_STATES),
            state=Run.State.RUNNING,
            started_at__lt=since,
            schedule__in=limited.values("pk"),
        )
        runs = running.monitored().own().select_related("schedule").order_by()
        scopes = defaultdict[str | int | None, list[Run]](list)
        for run in sorted(runs.defer("arguments", "checkpoint"), key=lambda run: run.pk):
            if timeout_at(run) is None:
                scopes[run.concurrency_key or run.schedule_id].append(run)
        for first, *others in scopes.values():
            assert first.schedule is not None  # noqa: S101 - the filter joins it
            if 1 + len(others) >= (first.schedule.max_active or 0) and _has_waiting(first, since):
                yield first


class Stranded(Stall):
    """Calls wait for an environment which has been renamed.

    Such a call looks like one of another environment that shares the database and has no node at
    the moment, or like one in a copy of the database. Neither is this environment's problem.
    """

    reason = "stranded"

    @staticmethod
    def suspects(search: Search) -> Iterator[Any]:
        if search.scope.has_tasks:
            is_tied = Q(state=Run.State.QUEUED, due_at__lt=_LATE, requested_in__isnull=False)
            calls = search.leading.of(TASKS).filter(schedule__state__in=_WATCHED_STATES)
            tied = calls.filter(search.where(is_tied))
            yield tied.exclude(requested_in=search.scope.environment.name)

    @classmethod
    def confirm(cls, suspects: Suspects, members: Membership, config: Config) -> Iterable[Self]:
        environment = current_environment()
        is_default = environment.runs("")
        in_use = {node.environment for node in members.schedulers} | _listed_names()
        # A default name that has left DEFAULT_ENVIRONMENTS is certain to be gone. Any other name
        # counts as replaced only if its call is older than the nodes of this environment.
        since = members.now if is_default and environment.defaults else _first_start()
        calls = Run.objects.filter(pk_in([pk for _id, pk in suspects]), effective_at__lt=since)
        columns = ("schedule", "pk", "requested_in", f"arguments__{CALL}__{NOT_DEFAULT}")
        found: dict[int, Self] = {}
        for schedule_id, pk, name, was_not_default in calls.order_by("pk").values_list(*columns):
            is_alike = is_default != bool(was_not_default)
            if is_alike and name[:STAMP_LENGTH] not in in_use and schedule_id not in found:
                queued = Run.objects.in_lines().filter(schedule=schedule_id, requested_in=name)
                found[schedule_id] = cls(schedule_id, pk, _TiedCalls(name, queued.count()))
        return found.values()


@dataclasses.dataclass(kw_only=True)
class Unsynced(Stall):
    """The nodes report this cause themselves, so it has no suspects."""

    reason = "unsynced"
    text = gettext_lazy(
        "The definition in the nodes' code is not synced. Restart any nodes that run old code. "
        "Otherwise, run this with the deployed code: python manage.py schedulerctl sync"
    )
    # This is an unsaved instance if the database does not have it.
    schedule: Schedule

    @classmethod
    def reported(cls, members: Membership, config: Config) -> dict[int, Stall]:
        schedules = () if members.maintenance else unsynced_schedules(members, config)
        return {each.pk: cls(each.pk, schedule=each) for each in schedules}


CAUSES = tuple(Stall.__subclasses__())


def _first_runs(suspects: Suspects) -> dict[int, int]:
    first: dict[int, int] = {}
    for pk, run_id in suspects:
        first.setdefault(pk, run_id)
    return first


def _is_delayed(schedule: Schedule, now: datetime) -> bool:
    """Return whether ``next_run_at`` is later than it should be."""
    try:
        expected = schedule.first_after(now + CLOCK_TOLERANCE)
    except TimetableError:
        return False
    return bool(expected and schedule.next_run_at and schedule.next_run_at > expected)


def _history() -> Any:
    """Return the runs of the outer query's schedule that started or were held up, newest first."""
    runs = Run.objects.of_schedule(OuterRef("pk")).filter(trigger__in=Run.AUTOMATIC_TRIGGERS)
    # A run is held up if it has the reason "overlap" or "expired". Other skips, such as holidays,
    # neither extend nor end a streak of held-up runs.
    held_up = Q(reason__in=[Run.Reason.OVERLAP, Run.Reason.EXPIRED])
    return runs.filter(Q(attempt__gt=0) | held_up)


def _last_held_up(queryset: Any) -> Any:
    # Leave out schedules that have only manual runs, because the search for an automatic run would
    # scan their whole history.
    is_follower = Exists(ChainLink.objects.filter(follower=OuterRef("pk")).order_by())
    is_automatic = ~Q(kind=Schedule.Kind.MANUAL) | Q(runs_planned__gt=0) | Q(is_follower)
    last_attempt = Case(When(is_automatic, then=_history().newest("attempt")))
    return queryset.alias(last_attempt=last_attempt).filter(last_attempt=0)


def _has_waiting(run: Run, since: datetime) -> bool:
    scope = Q(concurrency_key=run.concurrency_key)
    if not run.concurrency_key:
        scope &= Q(schedule=run.schedule_id)
    queued = Run.objects.filter(IndexCondition(F("state"), Run.OPEN_STATES), scope)
    return queued.filter(unindexed(Q(state=Run.State.QUEUED, due_at__lt=since))).not_held().exists()


@dataclasses.dataclass(frozen=True, slots=True)
class _TiedCalls:
    environment: str
    call_count: int

    def __str__(self) -> str:
        message = ngettext(
            "%(count)d call waits for the environment “%(name)s”, which has no node. If you "
            "renamed it, run a node with the old ENVIRONMENT until the call has finished. "
            "Otherwise, cancel the call.",
            "%(count)d calls wait for the environment “%(name)s”, which has no node. If you "
            "renamed it, run a node with the old ENVIRONMENT until the calls have finished. "
            "Otherwise, cancel the calls.",
            self.call_count,
        )
        return message % {"count": self.call_count, "name": self.environment}


def _listed_names() -> set[str]:
    """Return the environments that the settings or a schedule still name."""
    limited = Schedule.objects.filter(HAS_OWN_ENVIRONMENTS).order_by()
    texts = limited.values_list("environments", flat=True).distinct()
    return {*current_environment().defaults, *" ".join(texts).lower().split()}


def _first_start() -> datetime:
    nodes = Node.objects.filter(environment=current_environment().stamp)
    at: datetime | None = nodes.aggregate(at=Min("started_at"))["at"]
    return at or EPOCH
