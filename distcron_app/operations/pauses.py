"""Pause and resume schedules."""

import copy
import dataclasses
from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import datetime
from typing import Unpack

from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Schedule
from distcron_app.models.replanning import occurrences
from distcron_app.models.schedule_batches import ROWS_PER_TRANSACTION, lock_schedules
from distcron_app.models.wakeups import wake_nodes_on_commit
from distcron_app.operations.actor import Actor, Request, check_until, identify
from distcron_app.operations.backfills import BackfillPlan, BackfillRequest, backfill, plan_backfill
from distcron_app.operations.saving import Write, prepare_write, save_with_audit, snapshot_before
from distcron_app.timetable.rules import Span

_STATE_FIELDS = ("state", "state_reason", "state_by", "state_at", "paused_until")
# Use smaller batches for catch-ups, because each is a backfill that takes several statements.
_CATCH_UPS_PER_TRANSACTION = 100
type Guard = Callable[[Schedule], bool]
# Locked schedules in primary key order, each with the idempotency key of its audit entry.
type Locked = Mapping[Schedule, str | None]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StateChange:
    """The schedules that an operation changed, and those that it left unchanged."""

    changed: tuple[Schedule, ...] = ()
    unchanged: tuple[Schedule, ...] = ()
    # For a deletion: the schedules that the project's rows protect, each with a message.
    protected: tuple[tuple[Schedule, str], ...] = ()
    # For a deletion: the keys of the schedules that have lost a parent.
    followers: tuple[str, ...] = ()


def pause(
    schedules: Iterable[Schedule],
    *,
    until: datetime | None = None,
    only_if: Guard | None = None,
    **by: Unpack[Request],
) -> StateChange:
    """Pause schedules. Active runs continue; no scheduled run is claimed after the commit.

    A node resumes them at ``until``. ``only_if`` is called for each schedule while its row is
    locked. Raise ValueError without a reason or if ``until`` is in the past.
    """
    author = identify(**by, requires_reason=True)
    check_until(until)
    return pause_as(author, schedules, until, only_if)


def pause_as(
    author: Actor, schedules: Iterable[Schedule], until: datetime | None, only_if: Guard | None
) -> StateChange:
    """Pause schedules like ``pause()``, but accept an ``until`` that has passed."""

    def stop(rows: Locked) -> list[Schedule]:
        now = database_now()
        chosen = [
            row for row in rows if not row.is_paused_at(now) and (only_if is None or only_if(row))
        ]
        _end_pauses(chosen, now)
        save_with_audit(prepare_pause(row, author, now, until, key=rows[row]) for row in chosen)
        return chosen

    return change_in_batches(schedules, "pause", stop, author)


def resume(
    schedules: Iterable[Schedule],
    *,
    only_if: Guard | None = None,
    missed: str = "",
    **by: Unpack[Request],
) -> StateChange:
    """Resume paused schedules. One that can no longer run becomes invalid or finished.

    ``missed`` overrides the schedule's ``on_resume``: missed runs are either recorded as one
    skipped run or left to the misfire policy. A ``CatchUp`` value backfills the latest or all of
    them. If that raises InvalidBackfill, UnknownJob or InvalidArguments, the schedules in the same
    transaction stay paused.

    Times after the end of a timed pause follow the misfire policy, unless they are backfilled.
    ``only_if`` is called for each schedule while its row is locked.
    """
    is_catch_up = missed in Schedule.CatchUp.values
    on_resume = Schedule.OnResume.FROM_NOW if is_catch_up else missed
    author = identify(**by)

    def activate(rows: Locked) -> list[Schedule]:
        paused = [row for row in rows if row.state == Schedule.State.PAUSED]
        chosen = [row for row in paused if only_if is None or only_if(row)]
        if not chosen:
            return chosen
        plans = {row: plan_catch_up(row, missed) for row in chosen if is_catch_up}
        now = database_now()
        for row in plans:
            if row.pause_ended_at(now):
                # This timed pause has already expired, and the times since then would follow the
                # misfire policy. The backfill covers all times up to now, so clear the end of the
                # pause to keep them from running twice.
                row.paused_until = None
                row.save(update_fields=["paused_until"])
        writes = [prepare_resume(row, author, now, on_resume, key=rows[row]) for row in chosen]
        save_with_audit(writes)
        for row, write in zip(chosen, writes, strict=True):
            row.on_resume = (write.stored or row).on_resume
            if (plan := plans.get(row)) is not None:
                backfill(row, plan.request, **by | {"idempotency_key": None})
        return chosen

    size = _CATCH_UPS_PER_TRANSACTION if is_catch_up else ROWS_PER_TRANSACTION
    return change_in_batches(schedules, "resume", activate, author, size=size)


def prepare_pause(
    schedule: Schedule,
    author: Actor,
    now: datetime,
    until: datetime | None = None,
    *,
    key: str | None = None,
) -> Write:
    """Pause a locked schedule in memory, and return the change for ``save_with_audit()``."""
    values = {"state": Schedule.State.PAUSED, "state_reason": author.reason, "paused_until": until}
    return _prepare("pause", schedule, values, author, now, key)


def prepare_resume(
    schedule: Schedule, author: Actor, now: datetime, on_resume: str = "", *, key: str | None = None
) -> Write:
    """Resume a locked schedule in memory, and return the change for ``save_with_audit()``."""
    values = {"state": Schedule.State.ACTIVE, "state_reason": ""}
    # on_resume is overridden only for planning the next run. The field is not saved.
    override = {"on_resume": on_resume or schedule.on_resume}
    at = schedule.pause_ended_at(now) or now
    return _prepare("resume", schedule, values | override, author, at, key)


def missed_while_paused(schedule: Schedule, *, now: datetime | None = None) -> Span | None:
    """Return the scheduled times that a paused schedule has missed, or None."""
    since = schedule.planned_from
    if schedule.state != Schedule.State.PAUSED or since is None:
        return None
    return occurrences(schedule, since, now or database_now())


def plan_catch_up(schedule: Schedule, missed: str) -> BackfillPlan | None:
    """Return the backfill that a resume would queue, or None if it would be empty.

    ``missed`` is a ``CatchUp`` value, which selects the latest missed time or all of them. Raise
    InvalidBackfill if the backfill exceeds the size limit.
    """
    period = missed_while_paused(schedule)
    if period is None:
        return None
    first = period.first
    if missed == Schedule.CatchUp.LATEST:
        first, times = period.last, schedule.timetable()
        while first > period.first and schedule.excluded(first):
            first = times.previous_before(first) or period.first
    # plan_backfill() leaves out the times that the scheduler has yet to handle. Give it a copy of
    # the schedule that resumes from now, or it would leave the missed times to the misfire policy.
    resumed = copy.copy(schedule)
    resumed.on_resume, resumed.paused_until = Schedule.OnResume.FROM_NOW, None
    plan = plan_backfill(resumed, BackfillRequest(first_at=first, last_at=period.last))
    return plan if plan.count else None


def change_in_batches(
    schedules: Iterable[Schedule],
    verb: str,
    change: Callable[[Locked], Collection[Schedule]],
    author: Actor,
    *,
    size: int = ROWS_PER_TRANSACTION,
) -> StateChange:
    """Call ``change`` with each batch of locked schedules, and collect the results.

    ``change`` returns the schedules that it changed. Nodes wait for locked rows, so each batch is a
    short transaction. After an interruption, the earlier batches stay committed. Deleted schedules
    are left out.
    """
    changed: list[Schedule] = []
    unchanged: list[Schedule] = []
    ids = sorted(schedule.pk for schedule in schedules)
    for start in range(0, len(ids), size):
        with atomic():
            rows = lock_schedules(ids[start : start + size])
            # Compare by identity, because a deleted schedule no longer has a primary key.
            done = set(map(id, change(_not_repeated(rows, verb, author))))
        for row in rows:
            (changed if id(row) in done else unchanged).append(row)
    if changed:
        wake_nodes_on_commit()
    return StateChange(changed=tuple(changed), unchanged=tuple(unchanged))


def _not_repeated(rows: Iterable[Schedule], verb: str, author: Actor) -> Locked:
    """Return the schedules that this request has not changed before, with their audit keys.

    A repeated request must have no effect, even if the change has since been undone.
    """
    keys = {row: author.key(verb, row.pk) for row in rows}
    if not author.idempotency_key:
        return keys
    entries = AuditEntry.objects.filter(idempotency_key__in=keys.values()).order_by()
    used = set(entries.values_list("idempotency_key", flat=True))
    return {row: key for row, key in keys.items() if key not in used}


def _end_pauses(locked: Iterable[Schedule], now: datetime) -> None:
    """Resume the schedules whose timed pause is over, before a node does so."""
    author = Actor(Schedule.SCHEDULER_ACTOR, None, "scheduler", _("The pause is over."))
    save_with_audit(prepare_resume(row, author, now) for row in locked if row.pause_ended_at(now))


def _prepare(
    verb: str,
    schedule: Schedule,
    values: Mapping[str, object],
    author: Actor,
    now: datetime,
    key: str | None,
) -> Write:
    stored = copy.copy(schedule)
    vars(schedule).update(values, state_by=author.name, state_at=now)
    return prepare_write(
        schedule,
        snapshot_before(stored, _STATE_FIELDS),
        author,
        stored=stored,
        fields=_STATE_FIELDS,
        verb=verb,
        idempotency_key=key,
    )
