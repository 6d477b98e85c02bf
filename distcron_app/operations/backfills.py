"""Plan, queue and cancel backfills."""

import dataclasses
from collections import Counter
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, Unpack

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.errors import BackfillMovedOn, InvalidBackfill
from distcron_app.lifecycle import audit
from distcron_app.models import Backfill, Run, Schedule
from distcron_app.models.predictions import pending_after
from distcron_app.models.schedule_validation import check_run_arguments, require_action
from distcron_app.operations.actor import (
    Actor,
    Request,
    idempotent,
    identify,
)
from distcron_app.timetable import limits
from distcron_app.timetable.text.phrases import group_digits

MAX_BACKFILL = limits.MAX_BACKFILL
MAX_PER_MINUTE = 6000
MAX_CONCURRENT_RUNS = 1000
_MICROSECOND = timedelta(microseconds=1)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BackfillRequest:
    """The period to backfill (aware, both ends included) and its options.

    ``arguments`` and ``most_active``, the concurrency limit, default to the schedule's.
    ``per_minute`` is an optional rate limit.
    """

    first_at: datetime
    last_at: datetime
    arguments: dict[str, Any] | None = None
    overlap: str = Backfill.Overlap.ONE_BY_ONE
    most_active: int | None = None
    per_minute: int | None = None
    repeat: str = Backfill.Repeat.NONE


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BackfillPlan:
    """A backfill preview. ``instants`` are the scheduled times that would run, oldest first.

    ``repeated`` of them already have a run. The other counts are times that are left out:
    ``existing`` have a run, ``excluded`` fall on holidays, ``upcoming`` have yet to be handled by
    the scheduler, and ``outside`` are beyond the schedule's start or end.
    """

    request: BackfillRequest
    instants: tuple[datetime, ...]
    repeated: int = 0
    existing: int = 0
    excluded: int = 0
    upcoming: int = 0
    outside: int = 0

    @property
    def count(self) -> int:
        return len(self.instants)

    @property
    def first(self) -> datetime | None:
        return self.instants[0] if self.instants else None

    @property
    def last(self) -> datetime | None:
        return self.instants[-1] if self.instants else None

    @property
    def paced_seconds(self) -> float:
        """Return the minimum time from the first start to the last under the rate limit."""
        per_minute = self.request.per_minute
        return max(0, self.count - 1) * 60 / per_minute if per_minute else 0.0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BackfillCancellation:
    """The numbers of a backfill's runs that were cancelled, and that were asked to stop."""

    backfill_id: int
    cancelled: int
    asked: int

    def in_words(self) -> str:
        """Return a message for the user."""
        parts = [
            _("Backfill %d is cancelled.") % self.backfill_id,
            ngettext("%s run will not start.", "%s runs will not start.", self.cancelled)
            % group_digits(self.cancelled),
        ]
        if self.asked:
            text = ngettext("%d run was asked to stop.", "%d runs were asked to stop.", self.asked)
            parts.append(text % self.asked)
        return " ".join(parts)


def plan_backfill(schedule: Schedule, request: BackfillRequest) -> BackfillPlan:
    """Preview a backfill without writing anything. At most three queries.

    Raise InvalidBackfill for an invalid request and TimetableError for an invalid schedule.
    """
    require_action("backfill", schedule)
    now = database_now()
    _check(schedule, request, now)
    counts: Counter[str] = Counter()
    included: list[datetime] = []
    instants = _scheduled_times(schedule, request, now)
    runs = _states(schedule, instants)
    pending_from = _pending_from(schedule, now)
    for at in instants:
        if not _is_within(schedule, at):
            category = "outside"
        elif schedule.excluded(at):
            category = "excluded"
        elif pending_from is not None and at >= pending_from:
            category = "upcoming"
        else:
            category = _categorize(request.repeat, runs.get(at))
        counts[category] += 1
        if category in ("new", "repeated"):
            included.append(at)
    del counts["new"]
    return BackfillPlan(request=request, instants=tuple(included), **counts)


def backfill(
    schedule: Schedule,
    request: BackfillRequest,
    *,
    expected: int | None = None,
    **by: Unpack[Request],
) -> Backfill:
    """Queue a run for each scheduled time in the period, atomically, even while paused.

    The same idempotency key returns the same backfill. Raise BackfillMovedOn if there is nothing to
    run or the number of runs differs from ``expected``, the number that the user confirmed. Raise
    InvalidBackfill, UnknownJob or InvalidArguments if the runs could not start.
    """
    author = identify(**by)
    key = author.key("backfill", schedule.pk)

    def insert() -> Backfill:
        check_run_arguments(schedule, request.arguments)
        return _insert(schedule, request, author, expected, key)

    return idempotent(key, _backfill_from_audit, insert, BackfillMovedOn)


def cancel_backfill(
    found: Backfill, *, is_stopping: bool = True, **by: Unpack[Request]
) -> BackfillCancellation:
    """Cancel a backfill's waiting runs and, if ``is_stopping``, ask the started ones to stop.

    Raise ValueError without a reason, and BackfillMovedOn if the backfill has ended.
    """
    author = identify(**by, requires_reason=True)
    key = author.key("cancel_backfill", found.pk)

    def cancel() -> BackfillCancellation:
        result = lifecycle.cancel_backfill(
            found.pk,
            by=author.name,
            reason=author.reason,
            now=database_now(),
            is_stopping=is_stopping,
        )
        if result is None:
            raise BackfillMovedOn(str(found), _("it has ended, so nothing was cancelled."))
        after = {"backfill": found.pk, "cancelled": result.cancelled, "asked": result.asked}
        author.record("cancel_backfill", found, after=after, idempotency_key=key)
        return _cancellation_from_audit(after)

    return idempotent(key, _cancellation_from_audit, cancel, BackfillMovedOn)


def _check(schedule: Schedule, request: BackfillRequest, now: datetime) -> None:
    def refuse(field: str, problem: str) -> InvalidBackfill:
        return InvalidBackfill(schedule.key, field, problem)

    if request.last_at < request.first_at:
        raise refuse("last_at", _("the end is before the start."))
    if request.first_at > now:
        message = _("the start is in the future. Enter a period in the past.")
        raise refuse("first_at", message)
    if request.per_minute is not None and not 1 <= request.per_minute <= MAX_PER_MINUTE:
        message = _("runs per minute must be from 1 to %(most)d, got %(given)d.")
        params = {"given": request.per_minute, "most": MAX_PER_MINUTE}
        raise refuse("per_minute", message % params)
    if (requested := request.most_active) is None:
        return
    if request.overlap != Backfill.Overlap.SIDE_BY_SIDE:
        raise refuse("most_active", _("a concurrency limit only applies to a concurrent backfill."))
    if not 1 <= requested <= MAX_CONCURRENT_RUNS:
        message = _("concurrent runs must be from 1 to %(most)d, got %(given)d.")
        raise refuse("most_active", message % {"given": requested, "most": MAX_CONCURRENT_RUNS})
    if (limit := schedule.active_limit) is not None and requested > limit:
        message = ngettext(
            "the schedule allows %(limit)d active run, not %(given)d. Increase its limit.",
            "the schedule allows %(limit)d active runs, not %(given)d. Increase its limit.",
            limit,
        )
        raise refuse("most_active", message % {"given": requested, "limit": limit})


def _scheduled_times(schedule: Schedule, request: BackfillRequest, now: datetime) -> list[datetime]:
    start, end = request.first_at - _MICROSECOND, min(request.last_at, now)
    times = list(schedule.timetable().between(start, end, limit=MAX_BACKFILL + 1))
    if len(times) > MAX_BACKFILL:
        message = _("the period has more than %s scheduled times. Shorten it.")
        raise InvalidBackfill(schedule.key, "last_at", message % group_digits(MAX_BACKFILL))
    return times


def _states(schedule: Schedule, times: Sequence[datetime]) -> dict[datetime, set[str]]:
    """Return the states of the existing runs by scheduled time, ignoring skipped runs."""
    states: dict[datetime, set[str]] = {}
    if not times:
        return states
    runs = Run.objects.filter(schedule=schedule.pk).exclude(state=Run.State.SKIPPED).order_by()
    for column in ("scheduled_at", "nominal_at"):
        rows = runs.filter(**{f"{column}__gte": times[0], f"{column}__lte": times[-1]})
        for at, state in rows.values_list(column, "state"):
            states.setdefault(at, set()).add(state)
    return states


def _pending_from(schedule: Schedule, now: datetime) -> datetime | None:
    """Return the first time that the scheduler has yet to handle, or None."""
    if not schedule.runs_here:
        return None
    if schedule.state == Schedule.State.ACTIVE:
        next_run_at: datetime | None = schedule.next_run_at
        return next_run_at
    if schedule.state == Schedule.State.PAUSED and (after := pending_after(schedule, now)):
        return max(after, schedule.planning_start(after)) + _MICROSECOND
    return None


def _is_within(schedule: Schedule, at: datetime) -> bool:
    starts_at, ends_at = schedule.starts_at, schedule.ends_at
    return (starts_at is None or at >= starts_at) and (ends_at is None or at <= ends_at)


def _categorize(repeat: str, states: set[str] | None) -> str:
    if not states:
        return "new"
    if not states.isdisjoint(Run.OPEN_STATES):
        return "existing"
    if repeat == Backfill.Repeat.ALL:
        return "repeated"
    is_done = Run.State.SUCCEEDED in states
    return "repeated" if repeat == Backfill.Repeat.FAILED and not is_done else "existing"


def _insert(
    schedule: Schedule,
    request: BackfillRequest,
    author: Actor,
    expected: int | None,
    key: str | None,
) -> Backfill:
    # Lock the schedule, or two backfills of one period would both see its times as free.
    locked = Schedule.objects.select_for_update().filter(pk=schedule.pk).first()
    if locked is None:
        raise BackfillMovedOn(schedule.key, _("the schedule was deleted."))
    if locked.job != schedule.job:
        # The schedule's job was changed concurrently. Refuse the backfill, because the arguments,
        # their secrets and the permissions were checked for the previous job.
        raise BackfillMovedOn(schedule.key, _("the schedule's job has changed. Review it again."))
    plan = plan_backfill(locked, request)
    if expected is not None and plan.count != expected:
        message = _("the backfill now has %(count)d runs instead of %(expected)d. Review it again.")
        params = {"count": plan.count, "expected": expected}
        raise BackfillMovedOn(schedule.key, message % params)
    if not plan.instants:
        raise BackfillMovedOn(schedule.key, _("there is nothing to run in this period."))
    now = database_now()
    row = Backfill.objects.create(
        schedule=locked,
        schedule_name=locked.name,
        planned=plan.count,
        by=author.name,
        reason=author.reason,
        requested_in=locked.request_environment,
        created_at=now,
        **dataclasses.asdict(request),
    )
    # Audit first, so that a duplicate request fails before it inserts thousands of runs.
    author.record(
        "backfill",
        locked,
        after={"backfill": row.pk, "runs": plan.count, **_audit_values(request)},
        idempotency_key=key,
    )
    lifecycle.queue_backfill(row, locked, plan.instants, start=now)
    return row


def _audit_values(request: BackfillRequest) -> dict[str, Any]:
    values = {name: audit.json_value(value) for name, value in dataclasses.asdict(request).items()}
    return {name: value for name, value in values.items() if value is not None}


def _backfill_from_audit(after: dict[str, Any]) -> Backfill | None:
    return Backfill.objects.filter(pk=after["backfill"]).first()


def _cancellation_from_audit(after: dict[str, Any]) -> BackfillCancellation:
    return BackfillCancellation(
        backfill_id=after["backfill"],
        cancelled=after["cancelled"],
        asked=after["asked"],
    )
