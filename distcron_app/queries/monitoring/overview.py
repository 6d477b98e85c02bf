"""The data of the dashboard's overview page."""

import dataclasses
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from operator import attrgetter
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.history import totals
from distcron_app.lifecycle.repairs.clock_steps import last_occurrence
from distcron_app.models import FailureKey, Incident, Run, RunQuerySet, Schedule
from distcron_app.models.failing import unresolved_misses
from distcron_app.queries.chains.dropped_children import find_dropped
from distcron_app.queries.cluster.nodes import Membership, unserved_queues
from distcron_app.queries.cluster.versions import shorten_names
from distcron_app.queries.history.failures import PERIOD_DAYS
from distcron_app.queries.history.runs import BriefRun, newest_runs
from distcron_app.queries.history.statistics import (
    RECENT_PERIOD,
    count_consecutive_failures,
    median_duration_seconds,
)
from distcron_app.queries.locks.report import possibly_stuck_locks
from distcron_app.queries.locks.types import LockReport
from distcron_app.queries.monitoring.health import Health, failing_outcomes, read_health
from distcron_app.queries.monitoring.schedule_summary import (
    ScheduleFailures,
    UpcomingTime,
    count_failures,
    recent_success_ids,
    summarize_failures,
    summarize_schedules,
)
from distcron_app.queries.monitoring.stalls import Lateness
from distcron_app.queries.monitoring.tasks import TaskTotals, count_queued, count_succeeded
from distcron_app.queries.run_explanations.states import has_silent_node
from distcron_app.queries.waiting.causes import UnservedQueue

# Limits for the overview's lists. Each list links to a page with the remaining rows.
_MAX_ROWS = 10
_MAX_OVERDUE_ROWS = 3
# Failing and blocked tasks have their own limit, so that they displace no schedule.
_MAX_TASK_ROWS = 3
# Show few running jobs, to leave room for the upcoming runs on the first screen.
_MAX_RUNNING_ROWS = 4
_MAX_UPCOMING_ROWS = 7
_MAX_PAUSED_NAMES = 3
_RUNS_READ = 40  # per schedule, for the median duration and consecutive failures
# Elapsed times are rounded to this step, so that unchanged polls can return 304.
_STEP_SECONDS = 10
_COLUMNS = (
    *("schedule_name", "state", "reason", "error", "started_at", "finished_at", "over_limit_at"),
    *("progress_percent", "progress_message", "concurrency_key", "owner_token", "fencing_token"),
    *("trigger", "cancel_requested_at", "details", "schedule__job"),
    *("schedule__name", "schedule__state", "schedule__timezone", "schedule__lock_level"),
    *("node__name", "node__state", "node__started_at", "node__heartbeat_at", "node__expires_at"),
    *("node__retired_at", "node__drain_until", "node__drain_seconds"),
)
_MISSED_COLUMNS = ("schedule_name", "scheduled_at", "details", "schedule__timezone")
# A run is slow if it takes this many times its schedule's median.
_SLOW_FACTOR = 3


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleFailure:
    """A job's failed runs, or its lost runs, with one error.

    ``count`` covers the last day and the older runs that still make a schedule failing. ``run`` is
    the latest run, preferring those of failing schedules. If that run's schedule has succeeded
    since, ``consecutive`` is 0 and ``recovery_run_id`` is the first success. ``is_open`` means that
    the schedule counts as failing.
    """

    run: Run
    error: FailureKey
    count: int
    schedule_count: int
    # The shortest period, in days, that the failures page offers and that includes these runs.
    days: int
    consecutive: int
    is_open: bool
    recovery_run_id: int | None = None

    @property
    def consecutive_text(self) -> str:
        """Format ``consecutive``, with a plus sign if every run that was read had failed."""
        return f"{self.consecutive}+" if self.consecutive >= _RUNS_READ else str(self.consecutive)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RunProgress:
    """An active run's elapsed time, and its schedule's median duration if known."""

    run: Run
    seconds: float
    median_seconds: float | None
    # Whether its node has stopped responding, so that the job may not be running at all.
    is_silent: bool

    @property
    def percent(self) -> int | None:
        """Return the elapsed percentage of the median, or None if that is unknown or exceeded."""
        if not self.median_seconds or self.seconds >= self.median_seconds:
            return None
        return round(100 * self.seconds / self.median_seconds)

    @property
    def is_slow(self) -> bool:
        median = max(self.median_seconds or 0.0, _STEP_SECONDS)
        return self.median_seconds is not None and self.seconds > _SLOW_FACTOR * median


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """The overview's data. Lists of runs and schedules are truncated, except ``claimed``.

    Tasks appear only in ``tasks``, in ``health`` and in the lists of problems.
    """

    health: Health
    locks: LockReport
    # Blocked schedules with the cause, except those in ``unserved`` queues, and blocked tasks.
    blocked: Sequence[tuple[Schedule, str]]
    numbers: Mapping[str, int]
    active: Sequence[RunProgress]
    upcoming: Sequence[UpcomingTime]
    # Successful runs that are the latest outcome of their schedule.
    successes: Sequence[Run]
    failures: Sequence[ScheduleFailure]
    # The numbers of runs in the last day that succeeded, and that failed or were lost.
    success_count: int
    problem_count: int
    # Overdue, invalid and automatically paused schedules.
    broken: Sequence[Schedule]
    # The schedules that were paused on purpose.
    paused: Sequence[Schedule]
    # All active runs but those of tasks, with the columns needed to assess their locks.
    claimed: Sequence[Run]
    # The names of the nodes that have stopped responding, as text.
    silent_nodes: str
    # The number of overdue schedules if there are too many to list, otherwise 0.
    many_overdue: int = 0
    # Queues that no node serves, with how many active schedules are in each.
    unserved: Sequence[tuple[str, int]] = ()
    # The number of recipients with undelivered alerts.
    unreached: int = 0
    # Runs that were missed in an outage, and that no later run has resolved. Each comes with
    # the last scheduled time that it covers, and a sentence.
    missed: Sequence[tuple[Run, datetime, str]] = ()
    has_more_missed: bool = False
    # The latest chained run of each schedule that was dropped because the schedule was busy.
    dropped: Sequence[Run] = ()
    tasks: TaskTotals | None = None

    @property
    def failing(self) -> Sequence[ScheduleFailure]:
        """Return the failures that no success has followed, and no user has acknowledged."""
        return [each for each in self.failures if each.is_open and not each.recovery_run_id]

    @property
    def failing_count(self) -> int:
        """Return how many schedules have failed and not succeeded since."""
        return len(self.health.failing) - (self.tasks.failing if self.tasks else 0)

    @property
    def blocked_count(self) -> int:
        return self.health.checks["blocked"] - (self.tasks.blocked if self.tasks else 0)

    @property
    def recovered(self) -> Sequence[ScheduleFailure]:
        """Return the failures whose schedule has succeeded since."""
        return [failure for failure in self.failures if failure.recovery_run_id]

    @property
    def unlisted_active_count(self) -> int:
        return len(self.claimed) - len(self.active)

    @property
    def has_problem_rows(self) -> bool:
        """Return whether the "Needs attention" list has any rows."""
        of_schedules = (self.failing, self.broken, self.blocked, self.missed, self.many_overdue)
        of_nodes = (self.unserved, self.unreached, self.health.checks["cannot_alert"])
        return any(of_schedules) or any(of_nodes) or bool(self.dropped)

    @property
    def is_healthy(self) -> bool:
        """Return the headline's verdict, which is stricter than the health checks alone."""
        return self.health.is_healthy and not self.has_problem_rows and not self.silent_nodes


def overview(
    members: Membership,
    read_locks: Callable[[Sequence[Run], datetime], LockReport] = possibly_stuck_locks,
) -> Overview:
    """Return the overview's data. The number of queries does not grow with the number of rows."""
    now = members.now
    summary = summarize_schedules(now, _MAX_ROWS)
    recent = summarize_failures(now)
    outcomes = count_failures(failing_outcomes())
    failing = {each.schedule_id or 0: each.latest_run_id for each in outcomes}
    task_states = Schedule.objects.of(TASKS).order_by().values_list("pk", "state")
    tasks = dict(task_states) if summary.has_tasks else {}
    groups = _group_by_error(_without(recent, tasks), _without(outcomes, tasks), now)
    groups |= _failing_task_groups(recent, outcomes, tasks)
    success_ids = recent_success_ids(summary.counts["schedules"], _MAX_ROWS)
    active, failed_runs, successes = _runs([*groups, *success_ids])
    locks = read_locks(active, now)
    claimed = [run for run in active if run.schedule_id not in tasks]
    calls = Counter(run.state for run in active if run.schedule_id in tasks)
    health = read_health(members, locks, failing=failing)
    running = claimed[:_MAX_RUNNING_ROWS]
    ids = {run.schedule_id for run in (*running, *failed_runs.values())}
    newest = newest_runs([pk for pk in ids if pk is not None and pk not in tasks], _RUNS_READ)
    # If many schedules are overdue, show only their number. They usually share one cause, and
    # listing them would hide the other problems.
    is_many = health.checks["overdue"] > _MAX_OVERDUE_ROWS
    overdue_ids = [] if is_many else health.verdicts.ids(Incident.Problem.OVERDUE)
    overdue = Schedule.objects.filter(pk__in=overdue_ids).order_by("next_run_at", "pk")
    broken = [*overdue, *summary.invalid, *summary.auto_paused]
    misses = unresolved_misses(Run).select_related("schedule").only(*_MISSED_COLUMNS)
    missed = list(misses.order_by("-id")[: _MAX_ROWS + 1])
    return Overview(
        health=health,
        locks=locks,
        blocked=_blocked(health, tasks),
        numbers={
            **summary.counts,
            "overdue": health.checks["overdue"],
            "in_turn": len(health.verdicts.late_ids(Lateness.IN_TURN)),
        },
        active=[_progress(run, newest.get(run.schedule_id or 0, ()), now) for run in running],
        upcoming=summary.upcoming[:_MAX_UPCOMING_ROWS],
        successes=[run for run in successes if run.pk in success_ids],
        failures=_failures(groups, failed_runs, newest, failing, now),
        success_count=totals.count_successes(now - RECENT_PERIOD),
        problem_count=sum(group.total for group in _without(recent, tasks)),
        broken=broken[:_MAX_ROWS],
        paused=summary.paused[:_MAX_PAUSED_NAMES],
        many_overdue=health.checks["overdue"] if is_many else 0,
        claimed=claimed,
        silent_nodes=shorten_names(sorted({node.name for node in members.silent})),
        unserved=unserved_queues(members.assigned),
        unreached=health.checks["undelivered"],
        missed=[(run, last_occurrence(run), _describe_miss(run)) for run in missed[:_MAX_ROWS]],
        has_more_missed=len(missed) > _MAX_ROWS,
        dropped=_dropped() if summary.has_chains else [],
        tasks=_task_totals(tasks, health, recent, calls, now),
    )


def _task_totals(
    tasks: Mapping[int, str],
    health: Health,
    recent: Sequence[ScheduleFailures],
    active: Counter[str],
    now: datetime,
) -> TaskTotals | None:
    # Tasks that remain after the backend was removed are shown only while they have problems.
    if not tasks or not (TASKS.is_used or any(health.of_tasks.values())):
        return None
    return TaskTotals(
        queued=count_queued() + active[Run.State.CLAIMED],
        running=active[Run.State.RUNNING],
        succeeded=count_succeeded(list(tasks), now),
        failed=sum(each.total for each in recent if each.schedule_id in tasks),
        paused=sum(state == Schedule.State.PAUSED for state in tasks.values()),
        failing=health.of_tasks["failing"],
        blocked=health.of_tasks["blocked"],
    )


def _without(failures: Iterable[ScheduleFailures], ids: Container[Any]) -> list[ScheduleFailures]:
    return [each for each in failures if each.schedule_id not in ids]


def _failing_task_groups(
    recent: Sequence[ScheduleFailures],
    failing: Sequence[ScheduleFailures],
    tasks: Container[int | None],
) -> dict[int, list[ScheduleFailures]]:
    """Like ``_group_by_error()``, for the latest error of the few tasks that failed last."""
    own = [each for each in failing if each.schedule_id in tasks]
    groups = {}
    for last in sorted(own, key=lambda each: -each.latest_run_id)[:_MAX_TASK_ROWS]:
        same = [each for each in recent if each.latest_run_id == last.latest_run_id]
        groups[last.latest_run_id] = same or [last]
    return groups


def _group_by_error(
    recent: Sequence[ScheduleFailures], failing: Sequence[ScheduleFailures], now: datetime
) -> dict[int, list[ScheduleFailures]]:
    """Group failures by error, keyed by the id of the run that represents each group.

    Only the latest groups and groups with failing schedules are returned.
    """
    since = now - RECENT_PERIOD
    older = [each for each in failing if each.first_at is None or each.first_at < since]
    groups = defaultdict[object, list[ScheduleFailures]](list)
    for each in sorted([*recent, *older], key=lambda each: -each.latest_run_id):
        # Failures without a fingerprint are grouped by schedule, because nothing shows that two
        # schedules have the same error.
        groups[each.state, each.error, each.error.fingerprint or each.schedule_id].append(each)
    failing_ids = {each.latest_run_id for each in failing}
    listed, room = {}, _MAX_ROWS
    for position, parts in enumerate(groups.values()):
        ids = [each.latest_run_id for each in parts]
        unresolved = failing_ids.intersection(ids)
        if position < _MAX_ROWS or (unresolved and room > 0):
            listed[max(unresolved or ids)] = parts
            room -= bool(unresolved)
    return listed


def _blocked(health: Health, tasks: Collection[int]) -> list[tuple[Schedule, str]]:
    stalls, blocked = health.verdicts.stalls, health.verdicts.ids(Incident.Problem.BLOCKED)
    ids = [pk for pk in blocked if not (isinstance(stalls[pk], UnservedQueue) or pk in tasks)]
    task_ids = [pk for pk in blocked if pk in tasks]
    schedules = health.verdicts.schedules([*ids[:_MAX_ROWS], *task_ids[:_MAX_TASK_ROWS]])
    schedules.sort(key=lambda schedule: schedule.pk in tasks)
    # The runs that take every slot have a row of their own.
    waits = _("It waits for a free slot.")
    return [
        (each, waits if stalls[each.pk].full_slots else stalls[each.pk].describe(each))
        for each in schedules
    ]


def _describe_miss(run: Run) -> str:
    if run.needs_backfill:
        # The catch-up has run the later times, but has not made up for these.
        return _("These times were too old to catch up. Backfill them if the work is still needed.")
    return _("No node started it in time, and the schedule has not run since.")


def _dropped() -> list[Run]:
    ids = sorted(find_dropped().values())[-_MAX_ROWS:]
    return list(_with_columns(Run.objects.filter(pk__in=ids))) if ids else []


def _runs(ended_ids: Sequence[int]) -> tuple[list[Run], dict[int, Run], list[Run]]:
    """Return all active runs, and the failures and the successes among ``ended_ids``.

    The active runs are oldest first, the failures are keyed by id, and the successes are ordered by
    finish time, newest first.
    """
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES).order_by()
    others = Run.objects.filter(pk__in=ended_ids).exclude(state__in=Run.OPEN_STATES).order_by()
    runs = sorted(
        _with_columns(active).union(_with_columns(others), all=True), key=lambda run: run.pk
    )
    claimed = [run for run in runs if run.state in Run.ACTIVE_STATES]
    failures = {run.pk: run for run in runs if run.state in Run.BROKEN_STATES}
    successes = [run for run in runs if run.state == Run.State.SUCCEEDED and run.finished_at]
    return claimed, failures, sorted(successes, key=attrgetter("finished_at"), reverse=True)


def _with_columns(runs: RunQuerySet) -> RunQuerySet:
    """Select only the displayed columns, since a run joined with its schedule has 130 columns."""
    return runs.select_related("schedule", "node").only(*_COLUMNS)


def _progress(run: Run, newest: Iterable[BriefRun], now: datetime) -> RunProgress:
    seconds = (now - run.started_at).total_seconds() if run.started_at else 0.0
    return RunProgress(
        run=run,
        seconds=max(0.0, seconds // _STEP_SECONDS * _STEP_SECONDS),
        median_seconds=median_duration_seconds(newest),
        is_silent=run.node_id is not None and has_silent_node(run, now),
    )


def _failures(
    groups: Mapping[int, Sequence[ScheduleFailures]],
    runs: Mapping[int, Run],
    newest: Mapping[int, Sequence[BriefRun]],
    failing: Container[int | None],
    now: datetime,
) -> list[ScheduleFailure]:
    """Return the failures, unresolved ones first, and then by descending number of schedules."""
    failures = []
    for pk, parts in groups.items():
        if (run := runs.get(pk)) is None:
            continue
        recent = newest.get(run.schedule_id or 0, ())
        later = [each.pk for each in recent if each.state == Run.State.SUCCEEDED and each.pk > pk]
        age = now - min(each.first_at or now for each in parts)
        failure = ScheduleFailure(
            run=run,
            error=parts[0].error,
            count=sum(each.total for each in parts),
            schedule_count=len({each.schedule_id for each in parts}),
            days=next((days for days in PERIOD_DAYS if age <= timedelta(days)), PERIOD_DAYS[-1]),
            consecutive=0 if later else count_consecutive_failures(recent),
            is_open=run.schedule_id in failing,
            recovery_run_id=min(later, default=None),
        )
        failures.append(failure)
    return sorted(failures, key=lambda each: (not each.consecutive, -each.schedule_count))
