"""Save schedules: validate them, write them and audit the changes.

The admin, the dashboard, the CLI, both APIs, the importers and sync all end in ``prepare_write()``
and ``save_with_audit()``. Each checks its own permissions first, because nothing here does.
"""

import copy
import dataclasses
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from django.core.exceptions import ValidationError

from distcron_app.database.bulk import update_rows
from distcron_app.database.connection import atomic
from distcron_app.database.exact_json import same_value
from distcron_app.jobs import registry
from distcron_app.models import DEFINED_FIELDS, EDITABLE_FIELDS, Schedule
from distcron_app.models.schedule_validation import known_valid_fields
from distcron_app.operations.actor import Actor
lazy from distcron_app.lifecycle import audit
lazy from distcron_app.models import schedule_batches

_DEFINED = frozenset(DEFINED_FIELDS)
_OTHER_EDITABLE = frozenset(EDITABLE_FIELDS) - _DEFINED


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """A checked change that is ready to be saved. ``changed`` names the changed fields."""

    schedule: Schedule
    stored: Schedule | None
    before: Mapping[str, Any] | None
    author: Actor
    fields: Collection[str]
    changed: tuple[str, ...]
    is_needed: bool
    verb: str
    details: Mapping[str, Any]
    idempotency_key: str | None


def prepare_write(
    schedule: Schedule,
    before: Mapping[str, Any] | None,
    author: Actor,
    *,
    stored: Schedule | None = None,
    fields: Collection[str] = EDITABLE_FIELDS,
    exclude: Collection[str] = (),
    verb: str = "",
    details: Mapping[str, Any] | None = None,
    idempotency_key: str | None = None,
    skip_unchanged: bool = False,
) -> Write:
    """Check an edited schedule. Raise ValidationError with errors by field.

    Args:
        before: Its ``audit.snapshot()`` from before the edit, or None if it is new.
        stored: An unedited copy of its locked row. Required to save it together with others.
        fields: The fields to validate and update. A new schedule is stored whole.
        exclude: Fields that are stored as they are, without validation.
        verb: The audited verb, by default "add" or "change".
        details: Further values for the audit entry.
        skip_unchanged: Write nothing if validation leaves all fields as they were.
    """
    validate_schedule(schedule, fields=fields, exclude=exclude, stored=stored)
    if schedule.is_in_code and "overridden" in fields:
        # Recompute which fields override the schedule's definition in code. Validation normalizes
        # values, after which one may equal the code's.
        schedule.compare_with_code(schedule.code_values)
    changed = tuple(fields)
    if before is not None:
        edited = audit.snapshot(schedule, fields)
        changed = tuple(name for name in fields if not same_value(before[name], edited[name]))
    is_needed = bool(changed) or not skip_unchanged
    if is_needed and schedule.left_code_at is not None and "left_code_at" in fields:
        # A schedule that was removed from the code becomes an ordinary schedule when a user edits
        # it.
        schedule.detach_from_code()
    return Write(
        schedule=schedule,
        stored=stored,
        before=before,
        author=author,
        fields=fields,
        changed=changed,
        is_needed=is_needed,
        verb=verb or ("add" if before is None else "change"),
        details=details or {},
        idempotency_key=idempotency_key,
    )


def snapshot_before(schedule: Schedule, fields: Collection[str]) -> dict[str, Any]:
    """Return the ``before`` argument of ``prepare_write()`` for a write of only ``fields``.

    It is an audit snapshot without the values that such a write does not need.
    """
    return audit.snapshot(schedule, _OTHER_EDITABLE.union(fields, ["job"]))


def save_with_audit(writes: Iterable[Write]) -> None:
    """Save a batch of schedules, each with its audit entry, in a fixed number of statements."""
    needed = [each for each in writes if each.is_needed]
    if not needed:
        return
    saves = [
        schedule_batches.Save(
            each.schedule, each.stored, None if each.before is None else each.fields
        )
        for each in needed
    ]
    with atomic(savepoint=False):
        schedule_batches.store_rows(saves)
        # Clear lost_parent if the schedule now has times of its own, since it needs no parent.
        rows = [each.schedule for each in needed]
        timed = {row.pk: [""] for row in rows if row.lost_parent and row.has_timetable}
        update_rows(Schedule, ["lost_parent"], timed)
        audit.record_all([_draft(each) for each in needed])


def validate_schedule(
    schedule: Schedule,
    *,
    fields: Collection[str] = EDITABLE_FIELDS,
    exclude: Collection[str] = (),
    stored: Schedule | None = None,
) -> None:
    """Normalize ``fields`` apart from those in ``exclude``, or raise ValidationError.

    Errors in the other fields do not count, so that an invalid schedule can still be changed.
    """
    checked = _DEFINED.intersection(fields).difference(exclude)
    if not checked:
        return
    row = copy.copy(schedule)
    row.known_row = stored
    skipped = {field.name for field in row._meta.fields}.difference(checked)
    if Schedule.calendar.is_cached(row) and row.calendar and not row.calendar._state.adding:
        # The calendar is already loaded, and validating the field would query it again.
        skipped.add("calendar")
    row.clean_fields(skipped | known_valid_fields(row))
    try:
        row.clean()
    except ValidationError as error:
        if errors := {name: each for name, each in error.error_dict.items() if name in checked}:
            raise ValidationError(errors) from None
    cleaned = vars(row)
    vars(schedule).update({name: cleaned[name] for name in checked & cleaned.keys()})


def keep_arguments(stored: Schedule, job: str) -> Any:
    """Return the stored arguments, for a schedule whose job may be changing to ``job``.

    Raise ExposedSecret if that job would show a value that the stored job masks as a secret.
    """
    if job != stored.job:
        shown = registry.masked_value(stored.arguments, stored.job)
        registry.restore_secrets(shown, job, stored.arguments, stored.job)
    return stored.arguments


def _draft(write: Write) -> audit.Draft:
    # Take a new snapshot, because saving may have reactivated or finished the schedule.
    if write.before is None:
        old, new = None, audit.snapshot(write.schedule)
    else:
        # Do not audit the DEFINED_FIELDS that were not written. A resume may change ``on_resume``
        # on the instance only, and the audit entry would otherwise show that as an edit.
        saved = audit.snapshot(write.schedule, _OTHER_EDITABLE.union(write.fields))
        old, new = audit.changes(write.before, {**write.before, **saved})
    return write.author.draft(
        write.verb,
        write.schedule,
        before=old,
        after={**new, **write.details},
        idempotency_key=write.idempotency_key,
    )
