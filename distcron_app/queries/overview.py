"""The data of the dashboard's overview page."""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta

from distcron_app.lifecycle.history import totals
from distcron_app.lifecycle.repairs.clock_steps import last_occurrence
from distcron_app.models import Deployment, FailureKey, Incident, Run, RunQuerySet, Schedule
from distcron_app.models.failing import unresolved_misses
from distcron_app.queries.failures import PERIOD_DAYS
from distcron_app.queries.health import Health, failing_outcomes, read_health
from distcron_app.queries.locks import LockReport, possibly_stuck_locks
from distcron_app.queries.nodes import Membership, deployments_since, unserved_queues
from distcron_app.queries.runs import BriefRun, newest_runs
from distcron_app.queries.schedule_summary import (
    ScheduleFailures,
    UpcomingTime,
    count_failures,
    summarize_failures,
    summarize_schedules,
)
from distcron_app.queries.stalls import Cause
from distcron_app.queries.statistics import (
    RECENT_PERIOD,
    count_consecutive_failures,
    median_duration_seconds,
)

# Each list links to a page with the rest.
_MAX_ROWS = 10
_MAX_OVERDUE_ROWS = 3
_MINUTES = 60
_RUNS_READ = 40  # per schedule, for the median duration and consecutive failures
# Elapsed times are rounded to this step, so that unchanged polls can return 304.
_STEP_SECONDS = 10
_COLUMNS = (
    *("schedule_name", "state", "reason", "error", "started_at", "finished_at", "over_limit_at"),
    *("progress_percent", "progress_message", "concurrency_key", "owner_token"),
    *("schedule__name", "schedule__state", "schedule__timezone", "schedule__lock_level"),
    *("node__name", "node__state", "node__heartbeat_at", "node__expires_at"),
)
_MISSED_COLUMNS = ("schedule_name", "scheduled_at", "details", "schedule__timezone")
# A run is slow if it takes this many times its schedule's median.
_SLOW_FACTOR = 3


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleFailure:
    """A job's failed runs, or its lost runs, with one error.

    ``count`` covers the last day and the older runs that still make a schedule failing. ``run`` is
    the latest, of a failing schedule if there is one. If a later run of its schedule succeeded,
    ``consecutive`` is 0 and ``recovery_run_id`` is the first success.
    """

    run: Run
    error: FailureKey
    count: int
    schedule_count: int
    # The shortest period of the failures page that includes these runs.
    days: int
    consecutive: int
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
    """The overview's data. Lists of runs and schedules are truncated, except ``claimed``."""

    health: Health
    locks: LockReport
    # Blocked schedules with the cause, except those in ``unserved`` queues.
    blocked: Sequence[tuple[Schedule, str]]
    numbers: Mapping[str, int]
    active: Sequence[RunProgress]
    upcoming: Sequence[UpcomingTime]
    failures: Sequence[ScheduleFailure]
    problem_count: int
    # Overdue and invalid schedules.
    broken: Sequence[Schedule]
    paused: Sequence[Schedule]
    # All active runs, with the columns needed to assess their locks.
    claimed: Sequence[Run]
    # The last hour by minute, ending with the current one.
    minutes: Sequence[totals.Totals]
    # The number of overdue schedules if there are too many to list, otherwise 0.
    many_overdue: int = 0
    # Queues that no node serves, with how many active schedules are in each.
    unserved: Sequence[tuple[str, int]] = ()
    # The number of recipients with undelivered alerts.
    unreached: int = 0
    # Release changes in the last hour.
    deployments: Sequence[Deployment] = ()
    # Runs that an outage dropped, each with its last time, of schedules that have not run since.
    missed: Sequence[tuple[Run, datetime]] = ()
    has_more_missed: bool = False

    @property
    def failing(self) -> Sequence[ScheduleFailure]:
        """Return unresolved failures, and lost runs, which always need a user's decision."""
        return [
            failure
            for failure in self.failures
            if not failure.recovery_run_id or failure.run.state == Run.State.LOST
        ]

    @property
    def failing_count(self) -> int:
        """Return how many schedules have failed and not succeeded since."""
        return len(self.health.failing)

    @property
    def recovered(self) -> Sequence[ScheduleFailure]:
        """Return the failures whose schedule has succeeded since."""
        return [failure for failure in self.failures if failure not in self.failing]

    @property
    def start_delay_p99_seconds(self) -> float | None:
        """Return the 99th percentile start delay in the last hour, or None without runs."""
        milliseconds = totals.sum_totals(self.minutes).lag_p99_ms
        return None if milliseconds is None else milliseconds / 1000

    @property
    def is_start_delay_capped(self) -> bool:
        """Return whether ``start_delay_p99_seconds`` is only a lower bound."""
        return bool(totals.sum_totals(self.minutes).lag_p99_ms == totals.MAX_LAG_MS)

    @property
    def is_clear(self) -> bool:
        """Return whether nothing needs attention."""
        cannot_alert = bool(self.health.checks["cannot_alert"])
        problems = (self.failures, self.broken, self.unserved, self.unreached, self.many_overdue)
        return not (any(problems) or self.blocked or self.paused or self.missed or cannot_alert)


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
    groups = _group_by_error(recent, outcomes, now)
    claimed, failed_runs = _runs(list(groups))
    locks = read_locks(claimed, now)
    health = read_health(members, locks, failing=failing)
    running = claimed[:_MAX_ROWS]
    ids = {run.schedule_id for run in (*running, *failed_runs.values())}
    newest = newest_runs([pk for pk in ids if pk is not None], _RUNS_READ)
    # Many overdue schedules usually share one cause, and would hide the other problems.
    is_many = summary.counts["overdue"] > _MAX_OVERDUE_ROWS
    broken = [*(() if is_many else summary.overdue), *summary.invalid]
    misses = unresolved_misses(Run).select_related("schedule").only(*_MISSED_COLUMNS)
    missed = list(misses.order_by("-id")[: _MAX_ROWS + 1])
    return Overview(
        health=health,
        locks=locks,
        blocked=_blocked(health),
        numbers=summary.counts,
        active=[_progress(run, newest.get(run.schedule_id or 0, ()), now) for run in running],
        upcoming=summary.upcoming,
        failures=_failures(groups, failed_runs, newest, now),
        problem_count=sum(group.total for group in recent),
        broken=broken[:_MAX_ROWS],
        paused=summary.paused,
        many_overdue=summary.counts["overdue"] if is_many else 0,
        claimed=claimed,
        minutes=totals.per_minute(now, _MINUTES),
        unserved=unserved_queues(members.served),
        unreached=health.checks["undelivered"],
        deployments=deployments_since(members, now - timedelta(minutes=_MINUTES)),
        missed=[(run, last_occurrence(run)) for run in missed[:_MAX_ROWS]],
        has_more_missed=len(missed) > _MAX_ROWS,
    )


def _group_by_error(
    recent: Sequence[ScheduleFailures], failing: Sequence[ScheduleFailures], now: datetime
) -> dict[int, list[ScheduleFailures]]:
    """Return the latest groups and those with failing schedules, by the run that shows each."""
    since = now - RECENT_PERIOD
    older = [each for each in failing if each.first_at is None or each.first_at < since]
    groups = defaultdict[object, list[ScheduleFailures]](list)
    for each in sorted([*recent, *older], key=lambda each: -each.latest_run_id):
        # Without a fingerprint, nothing shows that two schedules have the same error.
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


def _blocked(health: Health) -> list[tuple[Schedule, str]]:
    ids = [
        pk
        for pk, stall in health.stalls.items()
        if stall.problem == Incident.Problem.BLOCKED and stall.cause != Cause.UNSERVED_QUEUE
    ]
    schedules = Schedule.objects.filter(pk__in=ids[:_MAX_ROWS])
    return [(schedule, health.stalls[schedule.pk].describe(schedule)) for schedule in schedules]


def _runs(failed_ids: Sequence[int]) -> tuple[list[Run], dict[int, Run]]:
    """Return all active runs, oldest first, and by id the given runs that are still failed."""
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES).order_by()
    others = Run.objects.filter(pk__in=failed_ids, state__in=Run.BROKEN_STATES).order_by()
    runs = sorted(
        _with_columns(active).union(_with_columns(others), all=True), key=lambda run: run.pk
    )
    claimed = [run for run in runs if run.state in Run.ACTIVE_STATES]
    return claimed, {run.pk: run for run in runs if run.state in Run.BROKEN_STATES}


def _with_columns(runs: RunQuerySet) -> RunQuerySet:
    """Select only the displayed columns; a run joined with its schedule has 130."""
    return runs.select_related("schedule", "node").only(*_COLUMNS)


def _progress(run: Run, newest: Iterable[BriefRun], now: datetime) -> RunProgress:
    seconds = (now - run.started_at).total_seconds() if run.started_at else 0.0
    return RunProgress(
        run=run,
        seconds=max(0.0, seconds // _STEP_SECONDS * _STEP_SECONDS),
        median_seconds=median_duration_seconds(newest),
    )


def _failures(
    groups: Mapping[int, Sequence[ScheduleFailures]],
    runs: Mapping[int, Run],
    newest: Mapping[int, Sequence[BriefRun]],
    now: datetime,
) -> list[ScheduleFailure]:
    """Return the unresolved failures first."""
    failures = [
        _failure(runs[pk], parts, newest.get(runs[pk].schedule_id or 0, ()), now)
        for pk, parts in groups.items()
        if pk in runs
    ]
    return sorted(failures, key=lambda failure: not failure.consecutive)


def _failure(
    run: Run, parts: Sequence[ScheduleFailures], newest: Sequence[BriefRun], now: datetime
) -> ScheduleFailure:
    later = (
        other.pk for other in newest if other.state == Run.State.SUCCEEDED and other.pk > run.pk
    )
    recovery_run_id = min(later, default=None)
    age = now - min(each.first_at or now for each in parts)
    return ScheduleFailure(
        run=run,
        error=parts[0].error,
        count=sum(each.total for each in parts),
        schedule_count=len({each.schedule_id for each in parts}),
        days=next((days for days in PERIOD_DAYS if age <= timedelta(days)), PERIOD_DAYS[-1]),
        consecutive=0 if recovery_run_id else count_consecutive_failures(newest),
        recovery_run_id=recovery_run_id,
    )
