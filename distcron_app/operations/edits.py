"""Duplicate schedules, change their time zone or start jitter, replan them, or delete them."""

import copy
import dataclasses
import logging
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, Unpack

from django.db import IntegrityError
from django.db.models.signals import post_delete, pre_delete
from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic, connection
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.lifecycle.repairs import clock_steps
from distcron_app.models import DEFINED_FIELDS, Schedule, ScheduleQuerySet
from distcron_app.models.relations import ignoring_receivers, protected_ids, related_rows
from distcron_app.models.schedule_validation import require_action
from distcron_app.operations.actor import Actor, Authorship, Request, idempotent, identify
from distcron_app.operations.links import outgoing_text
from distcron_app.operations.pauses import Locked, StateChange, change_in_batches
from distcron_app.operations.permissions import key_permissions
from distcron_app.operations.saving import prepare_write, save_with_audit
from distcron_app.queries.scheduling.related_rows import protections
from distcron_app.queries.scheduling.schedules import next_effective_run, read_chains
from distcron_app.timetable.zones import check_timezone

logger = logging.getLogger("distcron.operations")

_KEY_LENGTH, _NAME_LENGTH = 100, 200


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ZoneMove:
    """A schedule's next run time before and after a time zone change."""

    before: datetime | None
    after: datetime | None


def duplicate(schedule: Schedule, **by: Unpack[Request]) -> Schedule:
    """Create an editable copy of a schedule, paused so that nothing runs twice.

    Chain links are not copied. The same idempotency key returns the same copy.
    """
    author = identify(**by)
    require_action("edit", schedule)
    key = author.key("duplicate", schedule.pk)

    def make() -> Schedule:
        values = {name: getattr(schedule, name) for name in DEFINED_FIELDS}
        copied = Schedule(**values | _free_names(schedule))
        copied.state = Schedule.State.PAUSED
        copied.state_reason = _("A copy of “%s”. Change it, then resume it.") % schedule.key
        copied.state_by, copied.state_at = author.name, database_now()
        write = prepare_write(
            copied,
            None,
            author,
            # Skip validation, so that an invalid schedule can be copied in order to repair the
            # copy.
            exclude=DEFINED_FIELDS,
            details={"copy_of": schedule.key},
            idempotency_key=key,
        )
        save_with_audit([write])
        return copied

    return idempotent(key, lambda after: Schedule.objects.filter(key=after["key"]).first(), make)


def plan_zone_move(schedule: Schedule, timezone: str, now: datetime) -> ZoneMove:
    """Preview a time zone change. Raise TimetableError if the schedule would be invalid."""
    if schedule.state != Schedule.State.ACTIVE:
        return ZoneMove(before=None, after=None)
    moved = copy.copy(schedule)
    moved.timezone = timezone
    moved.next_run_at = moved.first_after(now)
    return ZoneMove(before=next_effective_run(schedule), after=next_effective_run(moved))


def move_to_zone(
    schedules: Iterable[Schedule], timezone: str, **by: Unpack[Request]
) -> StateChange:
    """Change the time zone of schedules, effective from their next run.

    Schedules defined in code are left unchanged. Raise TimetableError for an unknown zone.
    """
    check_timezone(timezone)
    author = identify(**by)

    def move(rows: Locked) -> list[Schedule]:
        return set_field(rows, "timezone", timezone, author)

    return change_in_batches(schedules, "move_to_zone", move, author)


def set_field(rows: Locked, name: str, value: Any, author: Actor) -> list[Schedule]:
    """Set a field on the locked schedules, and return those that changed.

    Schedules that are defined in code are left unchanged.
    """
    require_action("edit", *rows)
    writes = []
    for row, key in rows.items():
        if getattr(row, name) != value and not row.is_in_code:
            stored, before = copy.copy(row), audit.snapshot(row)
            setattr(row, name, value)
            write = prepare_write(
                row, before, author, stored=stored, fields=[name], idempotency_key=key
            )
            writes.append(write)
    save_with_audit(writes)
    return [write.schedule for write in writes]


def delete_schedules(schedules: Iterable[Schedule], **by: Unpack[Request]) -> StateChange:
    """Delete schedules and their chain links, keeping their runs.

    Schedules and tasks that are in the code are left unchanged, because they would be recreated.
    The project's relations apply their ``on_delete``. Raise ValueError without a reason.
    """
    author = identify(**by, requires_reason=True)
    refusals: dict[int, str] = {}
    followers: dict[str, list[str]] = {}

    def delete(rows: Locked) -> list[Schedule]:
        deletable = [row for row in rows if not row.place_in_code]
        with ignoring_receivers():
            refusals.update(protections(deletable))
        protected = protected_ids(Schedule, [row.pk for row in deletable if row.pk in refusals])
        chosen = [row for row in deletable if row.pk not in protected]
        chains = read_chains([row.pk for row in chosen])
        drafts = {}
        for row in chosen:
            before = audit.snapshot(row) | {"links": outgoing_text(row.pk, chains)}
            followers[row.key] = [link.follower.key for link in chains.starts.get(row.pk, ())]
            drafts[row.pk] = author.draft("delete", row, before=before, idempotency_key=rows[row])
        free = [row for row in chosen if row.pk not in refusals]
        referenced = [row for row in chosen if row.pk in refusals]
        audit.record_all([drafts[row.pk] for row in free])
        _delete(free)
        return [*free, *(row for row in referenced if _try_deleting(row, drafts[row.pk]))]

    result = change_in_batches(schedules, "delete", delete, author)
    deleted = {row.key for row in result.changed}
    left = sorted({key for parent in deleted for key in followers.get(parent, ())} - deleted)
    if left and author.via != "cli":  # the CLI prints the followers itself
        logger.warning("parent_deleted followers=%s", ",".join(left))
    return StateChange(
        changed=result.changed,
        followers=tuple(left),
        unchanged=tuple(row for row in result.unchanged if row.pk not in refusals),
        protected=tuple((row, refusals[row.pk]) for row in result.unchanged if row.pk in refusals),
    )


def links_text(schedule: Schedule) -> list[str]:
    """Describe the schedule's outgoing chain links for the audit log."""
    return outgoing_text(schedule.pk, read_chains([schedule.pk]))


def _delete(schedules: Sequence[Schedule]) -> None:
    # If the project has signal receivers, delete one at a time. A queryset would pass itself to
    # them as ``origin``, instead of the schedule.
    is_watched = pre_delete.has_listeners(Schedule) or post_delete.has_listeners(Schedule)
    if is_watched or len(schedules) < 2:
        for schedule in schedules:
            schedule.delete()
        return
    Schedule.objects.filter(pk__in=[schedule.pk for schedule in schedules]).delete()
    for schedule in schedules:
        schedule.pk = None  # Clear the primary key, as Model.delete() does.


def _try_deleting(schedule: Schedule, draft: audit.Draft) -> bool:
    """Try to delete a referenced schedule, and return whether that worked.

    The project's signal receivers may remove the references, which only an attempt can show.
    """
    pk = schedule.pk
    with ignoring_receivers():
        related = related_rows(Schedule, [pk]).values()
    tables = {model._meta.db_table for each in related for model, _pk in each.protecting}
    try:
        with atomic():
            audit.record_all([draft])
            schedule.delete()
            if connection.features.can_defer_constraint_checks:
                connection.check_constraints(sorted(tables))
    except IntegrityError:
        schedule.pk = pk
        return False
    return True


def _free_names(schedule: Schedule) -> dict[str, str]:
    """Return an unused key and a matching name for a copy."""
    stem = schedule.key[: _KEY_LENGTH - 10]
    taken = set(
        Schedule.objects.filter(key__startswith=f"{stem}-copy").values_list("key", flat=True)
    )
    # Also avoid any key that an after() in the code names as the parent of a job that requires a
    # permission. A copy with that key would start the job, although the user may lack the
    # permission.
    taken.update(key_permissions())
    key, number = f"{stem}-copy", 1
    while key in taken:
        number += 1
        key = f"{stem}-copy-{number}"
    text = _("%(name)s (copy)") if number == 1 else _("%(name)s (copy %(number)d)")
    name = schedule.name[: _NAME_LENGTH - 30]
    return {"key": key, "name": text % {"name": name, "number": number}}


def spreadable(ids: Iterable[int]) -> ScheduleQuerySet:
    """Return the given schedules that have no start jitter and are not defined in code."""
    schedules = Schedule.objects.filter(pk__in=list(ids), spread_seconds=0, defined_in="")
    return schedules.order_by("pk")


def spread(schedules: Iterable[Schedule], seconds: int, **by: Unpack[Request]) -> int:
    """Set the start jitter of the ``spreadable()`` schedules and return how many changed.

    Their scheduled times and jitter mode stay the same.
    """
    author = identify(**by)

    def add(rows: Locked) -> list[Schedule]:
        # Check again, because a schedule may have been edited before it was locked.
        rows = {row: key for row, key in rows.items() if not (row.spread_seconds or row.defined_in)}
        return set_field(rows, "spread_seconds", seconds, author)

    chosen = spreadable(each.pk for each in schedules).only("pk")
    return len(change_in_batches(chosen, "spread", add, author).changed)


def replan(schedules: Iterable[Schedule], **by: Unpack[Authorship]) -> StateChange:
    """Move each schedule back to its first future scheduled time that has no run.

    Nodes do this automatically unless the history was pruned. Here the caller accepts that a
    scheduled time runs again if it ran early and its run was then pruned.
    """
    author = identify(**by)

    def rewind(rows: Locked) -> list[Schedule]:
        changed = []
        for row in rows:
            before = _next_run(row)
            if clock_steps.rewind(row, force=True):
                author.record("change", row, before=before, after=_next_run(row))
                changed.append(row)
        return changed

    return change_in_batches(schedules, "change", rewind, author)


def _next_run(schedule: Schedule) -> dict[str, str | None]:
    return {"next_run_at": schedule.next_run_at and schedule.next_run_at.isoformat()}
