"""Counts and short lists of schedules and failures for the overview."""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from django.db.models import Case, Count, Exists, Max, Min, OuterRef, Q, Value, When

from distcron_app.conf import get_config
from distcron_app.errors import TimetableError
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.models import ChainLink, FailureKey, Run, RunQuerySet, Schedule, ScheduleQuerySet
from distcron_app.models.calendars import exclusions_of
from distcron_app.models.environments import runs_here
from distcron_app.models.job_targets import job_target
from distcron_app.models.schedule_queryset import IS_OF_TASK
from distcron_app.queries.history.run_search import RunSearch
from distcron_app.queries.history.statistics import RECENT_PERIOD
from distcron_app.queries.scheduling.schedules import next_effective_run

_DUE_SOON = timedelta(hours=1)
# If a holiday calendar skips a schedule's next time, its actual next run has to be computed. These
# limits bound that work.
_MAX_UPCOMING_GROUPS = 200
_MAX_SKIPPING_SCHEDULES = 200
# At most this many schedules with a timed pause are searched for their next run.
_MAX_RESUMING_SCHEDULES = 2000
# The search for recent successes is limited, because it costs three index lookups per schedule.
_MAX_SEARCHED_SCHEDULES = 200


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class UpcomingTime:
    """A time at which ``count`` schedules are due. ``name`` is the first of their names.

    ``schedule_id`` and ``timezone`` are only meaningful if ``count`` is 1. ``spread_seconds`` is
    the longest start jitter.
    """

    at: datetime
    count: int
    schedule_id: int
    name: str
    timezone: str
    spread_seconds: int

    @property
    def until(self) -> datetime:
        """Return the end of the minute in which the last of these schedules is due."""
        last = self.at + timedelta(seconds=self.spread_seconds)
        return last.replace(second=0, microsecond=0) + timedelta(minutes=1)

    @property
    def others(self) -> int:
        """Return the number of schedules besides the named one."""
        return self.count - 1


class ScheduleFailures(NamedTuple):
    """The failed runs, or the lost runs, of one schedule with one error."""

    schedule_id: int | None
    state: str
    error: FailureKey
    latest_run_id: int
    total: int
    first_at: datetime | None


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleSummary:
    """Counts and short lists of schedules, by status.

    ``counts`` has the keys "schedules", "paused", "auto_paused", "invalid" and "soon". ``paused``
    schedules were paused on purpose, and ``auto_paused`` ones after repeated failures. Tasks are
    included only as "auto_paused" and "invalid", which need attention.
    """

    counts: Mapping[str, int]
    has_chains: bool
    # Whether any task is stored, even if the TASKS setting has been removed since.
    has_tasks: bool
    invalid: Sequence[Schedule]
    paused: Sequence[Schedule]
    auto_paused: Sequence[Schedule]
    upcoming: Sequence[UpcomingTime]


def summarize_schedules(now: datetime, limit: int) -> ScheduleSummary:
    """Count the schedules by status, and list up to ``limit`` of each."""
    active = Q(state=Schedule.State.ACTIVE) & runs_here()
    paused = Q(state=Schedule.State.PAUSED) & runs_here()
    is_automatic = Q(state_by=Schedule.SCHEDULER_ACTOR)
    conditions = {
        "paused": paused & ~is_automatic & ~IS_OF_TASK,
        "auto_paused": paused & is_automatic,
        "resuming": paused & Q(paused_until__isnull=False),
        "invalid": Q(state=Schedule.State.INVALID) & runs_here(),
        "has_chains": Q(Exists(ChainLink.objects.order_by())),
        "has_tasks": IS_OF_TASK,
        "soon": active & Q(next_run_at__range=(now, now + _DUE_SOON)),
    }
    counts = Schedule.objects.aggregate(
        schedules=Count("pk", filter=~IS_OF_TASK),
        **{status: Count("pk", filter=condition) for status, condition in conditions.items()},
    )

    def first(status: str) -> list[Schedule]:
        schedules = Schedule.objects.filter(conditions[status]).order_by("name", "pk")
        return list(schedules[:limit]) if counts[status] else []

    cutoff = now - timedelta(seconds=get_config().allowed_delay_seconds())
    upcoming = _upcoming(Schedule.objects.filter(active, next_run_at__gte=cutoff))
    if counts.pop("resuming"):
        resuming = Schedule.objects.filter(conditions["resuming"]).order_by("paused_until", "name")
        if len(upcoming) >= limit > 0:
            last = max(upcoming[limit - 1].at, now + _DUE_SOON)
            resuming = resuming.filter(paused_until__lte=last)
        resumed = list(_next_runs(resuming, _MAX_RESUMING_SCHEDULES))
        counts["soon"] += sum(time.at <= now + _DUE_SOON for time in resumed)
        upcoming = _merged([*upcoming, *resumed])
    return ScheduleSummary(
        counts=counts,
        has_chains=bool(counts.pop("has_chains")),
        has_tasks=bool(counts.pop("has_tasks")),
        invalid=first("invalid"),
        paused=first("paused"),
        auto_paused=first("auto_paused"),
        upcoming=upcoming[:limit],
    )


def recent_success_ids(schedule_count: int, limit: int) -> list[int]:
    """Return the ids of the newest successful runs that are their schedule's latest outcome.

    Each schedule appears once, so a frequent job does not hide the nightly ones. If there are many
    schedules, only the schedules of the newest runs are searched.
    """
    if schedule_count > _MAX_SEARCHED_SCHEDULES:
        search = RunSearch(task_states=() if TASKS.is_used else None)
        searched = set(search.newest(_MAX_SEARCHED_SCHEDULES).values_list("schedule", flat=True))
    else:
        searched = set(Schedule.objects.order_by().values_list("pk", flat=True))
    own = Run.objects.filter(schedule=OuterRef("pk"))
    states = (Run.State.SUCCEEDED, *Run.BROKEN_STATES)
    latest = [own.filter(state=state).last_finished("pk") for state in states]
    schedules = Schedule.objects.of(SCHEDULES).filter(runs_here(), pk__in=searched).order_by()
    ids = []
    for success, *failures in schedules.values_list(*latest):
        if success and success > max(filter(None, failures), default=0):
            ids.append(success)
    return sorted(ids, reverse=True)[:limit]


def summarize_failures(now: datetime) -> list[ScheduleFailures]:
    """Return the unsilenced failures of the last day."""
    runs = Run.objects.broken_since(now - RECENT_PERIOD)
    return count_failures(runs.monitored().not_silenced())


def count_failures(runs: RunQuerySet) -> list[ScheduleFailures]:
    """Count failed and lost runs by schedule, state and error."""
    groups = runs.order_by().annotate(target=job_target())
    rows = groups.values_list("schedule_id", "state", "job", "target", "fingerprint").annotate(  # type: ignore[misc]
        Max("pk"), Count("pk"), Min("finished_at")
    )
    return [
        ScheduleFailures(
            pk, state, FailureKey(job, target, fingerprint or ""), latest, total, first
        )
        for pk, state, job, target, fingerprint, latest, total, first in rows
    ]


def _upcoming(planned: ScheduleQuerySet) -> list[UpcomingTime]:
    """Return the times at which the schedules will next run, earliest first."""
    # Whether a time is on a holiday depends on the schedule's time zone.
    holiday_zone = Case(When(calendar=None, then=Value("")), default="timezone")
    groups = planned.order_by("next_run_at").values_list(
        "next_run_at", "calendar_action", "calendar", "calendar__revision", holiday_zone
    )
    rows = groups.annotate(
        Count("pk"), Min("id"), Min("name"), Min("timezone"), Max("spread_seconds")
    )
    times, skipping = [], Q()
    for at, action, calendar, revision, _zone, count, pk, name, zone, spread in rows[
        :_MAX_UPCOMING_GROUPS
    ]:
        is_skipping = calendar and action == Schedule.Excluded.SKIP
        if is_skipping and _is_excluded(at, calendar, revision, zone):
            skipping |= Q(next_run_at=at, calendar=calendar, calendar_action=action, timezone=zone)
        else:
            times.append(
                UpcomingTime(
                    at=at,
                    count=count,
                    schedule_id=pk,
                    name=name,
                    timezone=zone,
                    spread_seconds=spread,
                )
            )
    if skipping:
        skipped = planned.filter(skipping).order_by("next_run_at", "name")
        times += _next_runs(skipped, _MAX_SKIPPING_SCHEDULES)
    return _merged(times)


def _merged(times: Sequence[UpcomingTime]) -> list[UpcomingTime]:
    merged: dict[datetime, UpcomingTime] = {}
    for time in sorted(times, key=lambda time: (time.at, time.name)):
        first = merged.setdefault(time.at, time)
        if first is not time:
            merged[time.at] = dataclasses.replace(
                first,
                count=first.count + time.count,
                spread_seconds=max(first.spread_seconds, time.spread_seconds),
            )
    return list(merged.values())


def _is_excluded(at: datetime, calendar_id: int, revision: UUID, zone: str) -> bool:
    try:
        return bool(exclusions_of(calendar_id, revision, zone).excluded(at))
    except TimetableError:
        # The calendar is invalid, so exclude nothing. Nodes will soon mark its schedules as
        # invalid.
        return False


def _next_runs(schedules: ScheduleQuerySet, limit: int) -> Iterator[UpcomingTime]:
    for schedule in schedules.select_related("calendar")[:limit]:
        if at := next_effective_run(schedule):
            yield UpcomingTime(
                at=at,
                count=1,
                schedule_id=schedule.pk,
                name=schedule.name,
                timezone=schedule.timezone,
                spread_seconds=schedule.spread_seconds,
            )
