"""Duplicate schedules, change their time zone, or delete them."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Any

from django.utils.translation import gettext as _

from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.models import DEFINED_FIELDS, Schedule
from distcron_app.operations.actor import Actor, audit_key, idempotent, require_reason
from distcron_app.operations.pauses import StateChange, change_each
from distcron_app.operations.saving import write_schedule
from distcron_app.queries.schedules import read_chains
from distcron_app.timetable import check_timezone

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


_KEY_LENGTH, _NAME_LENGTH = 100, 200


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ZoneMove:
    """A schedule's next run time before and after a time zone change."""

    before: datetime | None
    after: datetime | None


def duplicate(
    schedule: Schedule,
    *,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    idempotency_key: str | None = None,
) -> Schedule:
    """Create an editable copy of a schedule, paused so that nothing runs twice.

    Chain links are not copied. The same idempotency key returns the same copy.
    """
    author = Actor(actor, user, via, reason)
    key = audit_key("duplicate", schedule.pk, idempotency_key)

    def make() -> Schedule:
        values = {name: getattr(schedule, name) for name in DEFINED_FIELDS}
        copied = Schedule(**values | _free_names(schedule))
        copied.state = Schedule.State.PAUSED
        copied.state_reason = _("A copy of “%s”. Change it, then resume it.") % schedule.key
        copied.state_by, copied.state_at = author.name, database_now()
        write_schedule(
            copied,
            None,
            author,
            granted="all",
            # An invalid schedule can be copied, in order to repair the copy.
            exclude=DEFINED_FIELDS,
            details={"copy_of": schedule.key},
            idempotency_key=key,
        )
        return copied

    return idempotent(key, _copy_from_audit, make)


def plan_zone_move(schedule: Schedule, timezone: str, now: datetime) -> ZoneMove:
    """Preview a time zone change. Raise TimetableError if the schedule would be invalid."""
    if schedule.state != Schedule.State.ACTIVE:
        return ZoneMove(before=None, after=None)
    moved = copy.copy(schedule)
    moved.timezone = timezone
    return ZoneMove(before=schedule.next_run_at, after=moved.first_after(now))


def move_to_zone(
    schedules: Iterable[Schedule],
    timezone: str,
    *,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    idempotency_key: str | None = None,
) -> StateChange:
    """Change the time zone of schedules, effective from their next run.

    Schedules defined in code are left unchanged. Raise TimetableError for an unknown zone.
    """
    check_timezone(timezone)
    author = Actor(actor, user, via, reason)

    def move(schedule: Schedule, key: str | None) -> bool:
        if schedule.timezone == timezone or schedule.is_in_code:
            return False
        before = audit.snapshot(schedule)
        schedule.timezone = timezone
        write_schedule(
            schedule, before, author, granted="all", fields=["timezone"], idempotency_key=key
        )
        return True

    return change_each(schedules, "move_to_zone", move, idempotency_key)


def delete_schedules(
    schedules: Iterable[Schedule],
    *,
    reason: str,
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    idempotency_key: str | None = None,
) -> StateChange:
    """Delete schedules and their chain links, keeping their runs.

    Schedules defined in code are left unchanged, because the next sync would recreate them. Raise
    ValueError without a reason.
    """
    require_reason(reason)
    author = Actor(actor, user, via, reason)

    def delete(schedule: Schedule, key: str | None) -> bool:
        if schedule.is_in_code:
            return False
        before = audit.snapshot(schedule) | {"links": links_text(schedule)}
        author.record("delete", schedule, before=before, idempotency_key=key)
        schedule.delete()
        return True

    return change_each(schedules, "delete", delete, idempotency_key)


def links_text(schedule: Schedule) -> list[str]:
    """Describe the schedule's outgoing chain links for the audit log."""
    links = read_chains([schedule.pk]).starts.get(schedule.pk, ())
    return [f"{link.event} → {link.follower.key}" for link in links]


def _free_names(schedule: Schedule) -> dict[str, str]:
    """Return an unused key and a matching name for a copy."""
    stem = schedule.key[: _KEY_LENGTH - 10]
    taken = set(
        Schedule.objects.filter(key__startswith=f"{stem}-copy").values_list("key", flat=True)
    )
    key, number = f"{stem}-copy", 1
    while key in taken:
        number += 1
        key = f"{stem}-copy-{number}"
    text = _("%(name)s (copy)") if number == 1 else _("%(name)s (copy %(number)d)")
    name = schedule.name[: _NAME_LENGTH - 30]
    return {"key": key, "name": text % {"name": name, "number": number}}


def _copy_from_audit(after: dict[str, Any]) -> Schedule | None:
    return Schedule.objects.filter(key=after["key"]).first()
