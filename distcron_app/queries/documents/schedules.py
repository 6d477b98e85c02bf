"""The JSON documents of schedules, their upcoming runs and their chain links."""

import dataclasses
from collections.abc import Collection, Sequence
from datetime import date, datetime, time, tzinfo
from typing import Any, NamedTuple

from django.db.models import OuterRef

from distcron_app.database.instants import database_now
from distcron_app.jobs.commands.command_names import command_line
from distcron_app.models import ChainLink, Run, Schedule, ScheduleQuerySet
from distcron_app.queries.chains.dropped_children import find_dropped
from distcron_app.queries.chains.lost_parents import LostParent, lost_parents_of
from distcron_app.queries.chains.parents import as_parents
from distcron_app.queries.history.runs import BriefRun, newest_runs
from distcron_app.queries.history.statistics import (
    count_consecutive_failures,
    median_duration_seconds,
)
from distcron_app.queries.json_schema import (
    BOOLEAN,
    COUNT,
    DATETIME,
    INTEGER,
    NUMBER,
    STRING,
    Document,
    array,
    enum,
    iso,
    nullable,
    record,
)
from distcron_app.queries.run_explanations.upcoming import UpcomingRun
from distcron_app.queries.scheduling.schedules import next_effective_run, read_chains
from distcron_app.timetable.rules import ClockChange, clock_change

_OUTCOMES = ("succeeded", "failed", "lost", "cancelled")
_RECENT_RUNS = 20  # per schedule, for the median duration


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleStatus:
    """A schedule with its last outcome, latest runs (newest first) and chain links."""

    schedule: Schedule
    outcome: Run | None
    has_open_failure: bool
    dropped_run_id: int | None = None
    newest: Sequence[BriefRun]
    active: tuple[Run, ...]
    now: datetime
    starts: Sequence[ChainLink]
    started_by: Sequence[ChainLink]
    lost_parent: LostParent | None

    @property
    def next_effective_run_at(self) -> datetime | None:
        return next_effective_run(self.schedule)

    @property
    def active_run_id(self) -> int | None:
        return self.active[0].pk if self.active else None

    @property
    def over_limit_at(self) -> datetime | None:
        """Return the earliest time at which an active run exceeded its timeout."""
        since = [run.over_limit_at for run in self.active if run.is_over_limit]
        return min(since) if since else None

    @property
    def is_failing(self) -> bool:
        """Return whether ``list --failing`` shows the schedule: it is failing or invalid."""
        return self.has_open_failure or self.schedule.state == Schedule.State.INVALID

    @property
    def median_seconds(self) -> float | None:
        return median_duration_seconds(self.newest)

    @property
    def failures_in_a_row(self) -> int:
        """Count the consecutive failures among the latest outcomes."""
        return count_consecutive_failures(self.newest)


LINK_CHANGE = record(
    parent=STRING,
    event=STRING,
    follower=STRING,
    outcome=enum("added", "removed", "kept", "skipped"),
)
_LINK = record(event=STRING, key=STRING)
SCHEDULE_STATE = enum(*Schedule.State.values)
_OUTCOME = Document[Run](
    run=(INTEGER, lambda run: run.pk),
    state=(STRING, lambda run: run.state),
    reason=(STRING, lambda run: run.reason),
    finished_at=(nullable(DATETIME), lambda run: iso(run.finished_at)),
    error=(STRING, lambda run: run.shown_error),
    logged_error_count=(COUNT, lambda run: run.logged_error_count),
)
SCHEDULE = Document[ScheduleStatus](
    key=(STRING, lambda status: status.schedule.key),
    name=(STRING, lambda status: status.schedule.name),
    job=(STRING, lambda status: status.schedule.job),
    command_line=(
        nullable(STRING),
        lambda status: command_line(status.schedule.job, status.schedule.arguments) or None,
    ),
    state=(SCHEDULE_STATE, lambda status: status.schedule.state),
    state_reason=(STRING, lambda status: status.schedule.state_reason),
    state_by=(STRING, lambda status: status.schedule.state_by),
    paused_until=(nullable(DATETIME), lambda status: iso(status.schedule.paused_until)),
    failing=(BOOLEAN, lambda status: status.is_failing),
    runs_here=(BOOLEAN, lambda status: status.schedule.runs_here),
    effective_environments=(
        array(STRING),
        lambda status: list(status.schedule.effective_environments),
    ),
    queue=(STRING, lambda status: status.schedule.queue),
    priority=(INTEGER, lambda status: status.schedule.priority),
    kind=(enum(*Schedule.Kind.values), lambda status: status.schedule.kind),
    rule=(STRING, lambda status: rule_text(status.schedule)),
    defined_in=(STRING, lambda status: status.schedule.defined_in),
    overridden=(array(STRING), lambda status: list(status.schedule.overridden or ())),
    left_code_at=(nullable(DATETIME), lambda status: iso(status.schedule.left_code_at)),
    timezone=(STRING, lambda status: status.schedule.timezone),
    words=(STRING, lambda status: status.schedule.in_words()),
    next_run_at=(nullable(DATETIME), lambda status: iso(status.schedule.next_run_at)),
    next_effective_run_at=(nullable(DATETIME), lambda status: iso(status.next_effective_run_at)),
    active_run_id=(nullable(INTEGER), lambda status: status.active_run_id),
    dropped_run_id=(nullable(INTEGER), lambda status: status.dropped_run_id),
    over_limit_at=(nullable(DATETIME), lambda status: iso(status.over_limit_at)),
    starts=(
        array(_LINK),
        lambda status: [{"event": link.event, "key": link.follower.key} for link in status.starts],
    ),
    started_by=(
        array(_LINK),
        lambda status: [
            {"event": link.event, "key": link.schedule.key} for link in status.started_by
        ],
    ),
    lost_parent=(nullable(STRING), lambda status: status.lost_parent and status.lost_parent.key),
    median_seconds=(nullable(NUMBER), lambda status: status.median_seconds),
    failures_in_a_row=(COUNT, lambda status: status.failures_in_a_row),
    last_outcome=(
        nullable(_OUTCOME),
        lambda status: status.outcome and _OUTCOME.serialize(status.outcome),
    ),
)


_STATE = Document[Schedule](
    key=(STRING, lambda schedule: schedule.key),
    state=(SCHEDULE_STATE, lambda schedule: schedule.state),
    state_reason=(STRING, lambda schedule: schedule.state_reason),
    state_by=(STRING, lambda schedule: schedule.state_by),
    paused_until=(nullable(DATETIME), lambda schedule: iso(schedule.paused_until)),
)
CHANGED_STATE = record(_STATE["properties"], changed=BOOLEAN)


class _Occurrence(NamedTuple):
    run: UpcomingRun
    zone: tzinfo
    change: ClockChange | None


OCCURRENCE = Document[_Occurrence](
    scheduled_at=(DATETIME, lambda it: iso(it.run.scheduled_at)),
    due_at=(DATETIME, lambda it: iso(it.run.due_at)),
    local=(DATETIME, lambda it: it.run.scheduled_at.astimezone(it.zone).isoformat()),
    clock_change=(nullable(enum("gap", "fold")), lambda it: it.change and it.change.kind),
    wall=(nullable(STRING), lambda it: it.change and it.change.wall.isoformat()),
    marks=(array(STRING), lambda it: [warning.code for warning in it.run.marks]),
    note=(STRING, lambda it: " ".join(warning.text for warning in it.run.marks)),
    excluded=(STRING, lambda it: it.run.excluded),
)


def serialize_state(schedule: Schedule, is_changed: bool) -> dict[str, Any]:
    """Serialize a schedule's state after an action."""
    return _STATE.serialize(schedule) | {"changed": is_changed}


def serialize_occurrence(schedule: Schedule, upcoming: UpcomingRun, zone: tzinfo) -> dict[str, Any]:
    """Serialize an upcoming run, with its local time in ``zone``."""
    change = clock_change(schedule.timetable(), upcoming.scheduled_at)
    return OCCURRENCE.serialize(_Occurrence(upcoming, zone, change))


def read_schedule_statuses(schedules: ScheduleQuerySet) -> list[ScheduleStatus]:
    """Return the status of each schedule, in the queryset's order, reading them in bulk."""
    newest = Run.objects.of_schedule(OuterRef("pk")).filter(state__in=_OUTCOMES).newest()
    annotated: Any = schedules.with_failing().annotate(outcome_id=newest)
    rows = list(annotated.values_list("pk", "outcome_id", "is_failing"))
    ids = {pk: outcome_id for pk, outcome_id, _is_failing in rows}
    failing = {pk for pk, _outcome_id, is_failing in rows if is_failing}
    outcomes = Run.objects.in_bulk([pk for pk in ids.values() if pk is not None])
    active, recent = _active_runs(ids), newest_runs(list(ids), _RECENT_RUNS)
    chains, lost = read_chains(list(ids)), lost_parents_of(schedules)
    dropped = find_dropped(chains.started_by)
    now = database_now()
    for schedule in schedules:
        schedule.distcron_parents = as_parents(chains.started_by.get(schedule.pk, ()))
    return [
        ScheduleStatus(
            schedule=schedule,
            outcome=outcomes.get(ids.get(schedule.pk) or 0),
            has_open_failure=schedule.pk in failing,
            dropped_run_id=dropped.get(schedule.pk),
            newest=recent.get(schedule.pk, ()),
            active=active.get(schedule.pk, ()),
            now=now,
            starts=chains.starts.get(schedule.pk, ()),
            started_by=chains.started_by.get(schedule.pk, ()),
            lost_parent=lost.get(schedule.pk),
        )
        for schedule in schedules
    ]


def rule_text(schedule: Schedule) -> str:
    """Return the schedule's cron expression, interval or time as untranslated text."""
    if schedule.kind == Schedule.Kind.CRON:
        return schedule.cron
    if schedule.kind == Schedule.Kind.INTERVAL:
        return f"{schedule.interval_seconds} s"
    if schedule.kind == Schedule.Kind.CALENDAR:
        start = datetime.combine(
            schedule.calendar_date or date.min, schedule.calendar_time or time()
        )
        return f"{schedule.calendar_every} {schedule.calendar_unit} from {start:%Y-%m-%dT%H:%M}"
    if not schedule.has_timetable:
        return ""
    return iso(schedule.run_at) or ""


def _active_runs(schedule_ids: Collection[int]) -> dict[int | None, tuple[Run, ...]]:
    """Return the active runs of each schedule that has some, the oldest first."""
    by_schedule: dict[int | None, tuple[Run, ...]] = {}
    active = Run.objects.active_by_index().order_by("id")
    for run in active.only("id", "schedule_id", "state", "over_limit_at"):
        if run.schedule_id in schedule_ids:
            by_schedule[run.schedule_id] = (*by_schedule.get(run.schedule_id, ()), run)
    return by_schedule
