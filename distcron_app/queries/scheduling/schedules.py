"""Filter schedules and read their next run, chains, changes and warnings."""

import contextlib
import copy
import dataclasses
import functools
import operator
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, time, timedelta
from typing import Any

from django.db.models import Exists, OuterRef, Q, Value
from django.db.models.functions import Left
from django.db.models.lookups import Exact
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.database.text_matching import ExactText
from distcron_app.errors import TimetableError
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import AuditEntry, ChainLink, Run, Schedule, ScheduleQuerySet
from distcron_app.models.failing import latest_outcome, unacknowledged_failures
from distcron_app.models.predictions import Prediction
from distcron_app.queries.history.statistics import p95_duration
from distcron_app.queries.scheduling.command_search import is_job, job_contains, mentions_command
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.timetable.text.warnings import TimetableWarning, drift_warning, timetable_warnings
from distcron_app.timetable.zones import zone

# The filters of ``schedules_matching()`` that also select runs, through their schedule.
SHARED_FILTERS = ("tag", "owner", "key_prefix", "pause_reason")

# Bounds the search for a day that the holiday calendar does not exclude.
_MAX_SKIPPED_DAYS = 800
_END_COLUMNS = ("key", "name", "defined_in", "left_code_at")
_LINK_COLUMNS = [f"{end}__{name}" for end in ("schedule", "follower") for name in _END_COLUMNS]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Chains:
    """Outgoing and incoming chain links, by schedule id."""

    starts: dict[int, list[ChainLink]]
    started_by: dict[int, list[ChainLink]]


def schedules_matching(
    among: ScheduleQuerySet | None = None,
    *,
    text: str = "",
    state: str = "",
    queue: str = "",
    tag: str = "",
    owner: str = "",
    node: str = "",
    job: str = "",
    exact_job: str = "",
    schedule_id: int | None = None,
    schedule_key: str = "",
    key_prefix: str = "",
    pause_reason: str = "",
) -> ScheduleQuerySet:
    """Return the schedules that match all given conditions.

    Tasks are left out, unless ``among`` has them. It holds the rows to search.
    ``state`` also accepts the computed states ``overdue`` (every late schedule, as in the HTTP
    API), ``failing``, ``unacknowledged`` (the failing ones that the health check counts) and
    ``never``. ``job`` is a part of the job's name.
    ``schedule_key``, ``key_prefix`` and the whole ``pause_reason`` are case-sensitive.
    """
    schedules = Schedule.objects.of(SCHEDULES) if among is None else among
    if text:
        columns = ("name", "key", "job", "owner", "tags")
        conditions = (Q(**{f"{column}__icontains": text}) for column in columns)
        schedules = schedules.filter(
            functools.reduce(operator.or_, conditions, mentions_command(text))
        )
    if queue:
        schedules = schedules.filter(queue=queue)
    if tag:
        schedules = schedules.tagged(tag)
    if owner:
        schedules = schedules.filter(owner__iexact=owner)
    if job:
        schedules = schedules.filter(job_contains(job))
    if exact_job:
        schedules = schedules.filter(is_job(exact_job))
    if schedule_id:
        schedules = schedules.filter(pk=schedule_id)
    if schedule_key:
        schedules = schedules.filter(_equals("key", schedule_key), key=schedule_key)
    if key_prefix:
        # Compare the prefix exactly instead of using startswith, because LIKE ignores case on
        # SQLite.
        schedules = schedules.filter(_equals(Left("key", len(key_prefix)), key_prefix))
    if pause_reason:
        paused = schedules.filter(state=Schedule.State.PAUSED)
        schedules = paused.filter(_equals("state_reason", pause_reason))
    if node:
        schedules = schedules.last_ran_on(node)
    if state == "overdue":
        return schedules.overdue(get_config().allowed_delay_seconds())
    if state == "failing":
        return schedules.failing()
    if state == "unacknowledged":
        latest = Run.objects.filter(pk=latest_outcome(Run, OuterRef(OuterRef("pk"))))
        return schedules.filter(Exists(unacknowledged_failures(latest)))
    if state == "never":
        return schedules.never_ran()
    return schedules.filter(state=state) if state else schedules


def owners_of_runs(**filters: str) -> ScheduleQuerySet | None:
    """Return the schedules and tasks that match ``SHARED_FILTERS``, or None if none is set."""
    given: dict[str, Any] = {name: value for name, value in filters.items() if value}
    return schedules_matching(Schedule.objects.all(), **given) if given else None


def _equals(column: Left | str, text: str) -> Exact[str]:
    return Exact(ExactText(column), ExactText(Value(text)))


def next_effective_run(schedule: Schedule) -> datetime | None:
    """Return the time of the next run, after any holidays or timed pause, or None.

    A schedule that does not run in this environment has none.
    """
    if not schedule.runs_here:
        return None
    try:
        predicted = Prediction(schedule)
        if predicted.catch_up:
            return min(predicted.catch_up.values())
        return _skip_holidays(schedule, predicted.first)
    except TimetableError:
        return None  # The timing is invalid. Nodes will soon mark the schedule as invalid.


def no_run_warning(schedule: Schedule, *, is_new: bool = False) -> str:
    """Return a warning if a schedule that a user has just saved has no upcoming run, or "".

    There is no warning for a manual schedule, or for a schedule that was added as paused.
    """
    if not schedule.has_timetable or next_effective_run(schedule):
        return ""
    advice = schedule.environment_note()
    if schedule.state == Schedule.State.INVALID:
        advice = translate_reason(schedule.state_reason)
    elif schedule.state == Schedule.State.PAUSED:
        resumed = copy.copy(schedule)
        resumed.state = Schedule.State.ACTIVE
        resumed.plan_next(schedule.paused_until or database_now())
        if next_effective_run(resumed):
            if is_new:
                return ""
            advice = _("No scheduled runs start until the schedule is resumed.")
    if not advice and schedule.kind == Schedule.Kind.ONCE:
        advice = _("Check its date, time and time zone.")
    advice = advice or _("Check its timing, its end and its holiday calendar.")
    headline = _("“%s” has no upcoming runs.") % schedule
    return f"{headline} {advice}"


def _skip_holidays(schedule: Schedule, at: datetime | None) -> datetime | None:
    """Return the first scheduled time from ``at`` on that the holiday calendar does not skip."""
    if at is None or schedule.calendar is None:
        return at
    calendar_zone = zone(schedule.calendar.timezone or schedule.timezone)
    for _day in range(_MAX_SKIPPED_DAYS):
        if at is None or not schedule.excluded(at):
            return at
        # Skip ahead to the next day. Calendars exclude whole days, and one day can have 86,400
        # scheduled times.
        next_day = at.astimezone(calendar_zone).date() + timedelta(days=1)
        midnight = datetime.combine(next_day, time(), calendar_zone).astimezone(UTC)
        at = schedule.first_after(max(at, midnight - timedelta(microseconds=1)))
    return None


def read_chains(schedule_ids: Sequence[int]) -> Chains:
    """Return the schedules' chain links, in one query."""
    ids = set(schedule_ids)
    chains = Chains(starts={}, started_by={})
    links = ChainLink.objects.filter(Q(schedule__in=ids) | Q(follower__in=ids))
    ordered = links.select_related("schedule", "follower").order_by("schedule__key", "event", "pk")
    for link in ordered.only("event", *_LINK_COLUMNS):
        if link.schedule_id in ids:
            chains.starts.setdefault(link.schedule_id, []).append(link)
        if link.follower_id in ids:
            chains.started_by.setdefault(link.follower_id, []).append(link)
    return chains


def recent_changes(schedule: Schedule, count: int = 10) -> list[AuditEntry]:
    """Return a schedule's latest audit entries."""
    entries = AuditEntry.objects.filter(object_type="schedule", object_id=str(schedule.pk))
    return list(entries.order_by("-id")[:count])


def schedule_warnings(
    schedule: Schedule, now: datetime, runs: Iterable[Run]
) -> list[TimetableWarning]:
    """Return warnings about a saved schedule's timing and holiday calendar.

    ``runs`` are its newest runs, from which the typical duration is taken.
    """
    herd, p95 = _count_simultaneous(schedule), p95_duration(runs)
    warnings = timetable_warnings(
        schedule.timetable(), after=now, herd=herd, p95=p95, timezone=schedule.timezone
    )
    return [*warnings, *calendar_warnings(schedule, now)]


def interval_warning(schedule: Schedule) -> str:
    """Return a warning if DST will move the runs of an interval schedule, or ""."""
    if schedule.kind == Schedule.Kind.INTERVAL:
        with contextlib.suppress(TimetableError):  # An invalid schedule is reported separately.
            return drift_warning(schedule.timetable(), schedule.timezone, utc_now())
    return ""


def calendar_warnings(schedule: Schedule, now: datetime) -> list[TimetableWarning]:
    """Warn if the holiday calendar is running out, or its time zone changes the next run's date."""
    if schedule.calendar is None:
        return []
    at = schedule.first_after(now)
    texts = {
        "calendar_expiring": schedule.calendar.expiry_warning(now),
        "calendar_date": at and schedule.calendar.date_warning(at, schedule.timezone),
    }
    return [TimetableWarning(code=code, text=text) for code, text in texts.items() if text]


def _count_simultaneous(schedule: Schedule) -> int:
    """Count the other schedules whose next run is in the same second."""
    at = schedule.next_run_at
    if at is None or schedule.spread_seconds:
        return 0
    second = at.replace(microsecond=0)
    others = Schedule.objects.here().filter(
        state=Schedule.State.ACTIVE,
        spread_seconds=0,
        next_run_at__gte=second,
        next_run_at__lt=second + timedelta(seconds=1),
    )
    return others.exclude(pk=schedule.pk).count()
