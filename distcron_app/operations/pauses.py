"""Pause and resume schedules."""

from __future__ import annotations

import copy
import dataclasses
import functools
from collections.abc import Callable, Iterable
from datetime import datetime
from typing import TYPE_CHECKING

from django.db import transaction

from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.lifecycle import audit
from distcron_app.locks import wakeup
from distcron_app.models import Schedule
from distcron_app.operations.actor import (
    Actor,
    audit_key,
    check_until,
    entries_with_key,
    require_reason,
)
from distcron_app.operations.backfills import BackfillPlan, BackfillRequest, backfill, plan_backfill
from distcron_app.operations.saving import write_schedule
from distcron_app.timetable import Span, span

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


_STATE_FIELDS = ("state", "state_reason", "state_by", "state_at", "paused_until")
_ROWS_PER_TRANSACTION = 100
Guard = Callable[[Schedule], bool]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StateChange:
    """The schedules that an operation changed, and those that it left unchanged."""

    changed: tuple[Schedule, ...] = ()
    unchanged: tuple[Schedule, ...] = ()


def pause(
    schedules: Iterable[Schedule],
    *,
    reason: str,
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    until: datetime | None = None,
    only_if: Guard | None = None,
    idempotency_key: str | None = None,
) -> StateChange:
    """Pause schedules. Active runs continue; no scheduled run is claimed after the commit.

    A node resumes them at ``until``. ``only_if`` is called for each schedule while its row is
    locked. Raise ValueError without a reason or if ``until`` is in the past.
    """
    require_reason(reason)
    check_until(until)

    def stop(schedule: Schedule) -> bool:
        if schedule.state == Schedule.State.PAUSED or not (only_if is None or only_if(schedule)):
            return False
        schedule.state, schedule.state_reason = Schedule.State.PAUSED, reason.strip()
        schedule.paused_until = until
        return True

    author = Actor(actor, user, via, reason)
    change = functools.partial(_change_state, "pause", stop, author)
    return change_each(schedules, "pause", change, idempotency_key)


def resume(
    schedules: Iterable[Schedule],
    *,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    only_if: Guard | None = None,
    missed: str = "",
    idempotency_key: str | None = None,
) -> StateChange:
    """Resume paused schedules. One that can no longer run becomes invalid or finished.

    ``missed`` overrides the schedule's ``on_resume``: missed runs are either recorded as one
    skipped run or left to the misfire policy. A ``CatchUp`` value backfills the latest or all of
    them. If that raises InvalidBackfill, UnknownJob or InvalidArguments, the schedules in the same
    transaction stay paused.

    ``only_if`` is called for each schedule while its row is locked.
    """
    is_catch_up = missed in Schedule.CatchUp.values
    on_resume = Schedule.OnResume.FROM_NOW if is_catch_up else missed

    def activate(schedule: Schedule) -> bool:
        if schedule.state != Schedule.State.PAUSED or not (only_if is None or only_if(schedule)):
            return False
        schedule.state, schedule.state_reason = Schedule.State.ACTIVE, ""
        # Only for planning the next run; this field is not saved.
        schedule.on_resume = on_resume or schedule.on_resume
        return True

    author = Actor(actor, user, via, reason)

    def change(schedule: Schedule, key: str | None) -> bool:
        plan = plan_catch_up(schedule, missed) if is_catch_up else None
        if not _change_state("resume", activate, author, schedule, key):
            return False
        if plan is not None:
            backfill(
                schedule,
                plan.request,
                reason=author.reason,
                actor=author.name,
                user=author.user,
                via=author.via,
            )
        return True

    return change_each(schedules, "resume", change, idempotency_key)


def missed_while_paused(schedule: Schedule) -> Span | None:
    """Return the scheduled times that a paused schedule has missed, or None."""
    since = schedule.planned_from
    if schedule.state != Schedule.State.PAUSED or since is None:
        return None
    try:
        return span(schedule.timetable(), after=since, until=database_now())
    except TimetableError:
        return None  # resuming marks the schedule invalid and records the error


def plan_catch_up(schedule: Schedule, missed: str) -> BackfillPlan | None:
    """Return the backfill for resuming with a ``CatchUp`` value, or None if it would be empty.

    Raise InvalidBackfill if it exceeds the size limit.
    """
    period = missed_while_paused(schedule)
    if period is None:
        return None
    first = period.last if missed == Schedule.CatchUp.LATEST else period.first
    # Otherwise the plan would leave these times to the misfire policy.
    resumed = copy.copy(schedule)
    resumed.on_resume = Schedule.OnResume.FROM_NOW
    plan = plan_backfill(resumed, BackfillRequest(first_at=first, last_at=period.last))
    return plan if plan.count else None


def change_each(
    schedules: Iterable[Schedule],
    verb: str,
    change: Callable[[Schedule, str | None], bool],
    idempotency_key: str | None,
) -> StateChange:
    """Call ``change`` with each locked schedule and its audit key; False means unchanged.

    Nodes wait for locked rows, so the work is split into short transactions. After an interruption,
    the earlier ones stay committed.
    """
    changed: list[Schedule] = []
    unchanged: list[Schedule] = []
    # Lock in primary key order, as claims do. Deleted schedules are left out.
    ids = sorted(schedule.pk for schedule in schedules)
    for start in range(0, len(ids), _ROWS_PER_TRANSACTION):
        with transaction.atomic():
            rows = Schedule.objects.filter(pk__in=ids[start : start + _ROWS_PER_TRANSACTION])
            for schedule in rows.select_for_update().order_by("pk"):
                key = audit_key(verb, schedule.pk, idempotency_key)
                # A repeated request must have no effect, even if the change was since undone.
                is_repeated = key is not None and entries_with_key(key).exists()
                has_changed = not is_repeated and change(schedule, key)
                (changed if has_changed else unchanged).append(schedule)
    if changed:
        transaction.on_commit(wakeup.wake_nodes)
    return StateChange(changed=tuple(changed), unchanged=tuple(unchanged))


def _change_state(
    verb: str,
    change: Callable[[Schedule], bool],
    author: Actor,
    schedule: Schedule,
    key: str | None,
) -> bool:
    before = audit.snapshot(schedule)
    if not change(schedule):
        return False
    schedule.state_by, schedule.state_at = author.name, database_now()
    write_schedule(
        schedule,
        before,
        author,
        granted="all",
        fields=_STATE_FIELDS,
        verb=verb,
        idempotency_key=key,
    )
    schedule.on_resume = before["on_resume"]
    return True
