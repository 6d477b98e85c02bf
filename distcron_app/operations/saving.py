"""Save a schedule: check the permissions, validate it, write it and audit the change.

The admin, the dashboard, the CLI, both APIs, the importers and sync all end in
``write_schedule()``. They differ only in how they read their input and report errors.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Literal

from django.core.exceptions import ValidationError
from django.db import transaction

from distcron_app.jobs import registry
from distcron_app.lifecycle import audit
from distcron_app.models import DEFINED_FIELDS, EDITABLE_FIELDS, Schedule
from distcron_app.operations import permissions
from distcron_app.operations.actor import Actor

Granted = Literal["none", "model", "all"]


def write_schedule(
    schedule: Schedule,
    before: Mapping[str, Any] | None,
    author: Actor,
    *,
    granted: Granted = "none",
    fields: Collection[str] = EDITABLE_FIELDS,
    exclude: Collection[str] = (),
    verb: str = "",
    details: Mapping[str, Any] | None = None,
    idempotency_key: str | None = None,
    skip_unchanged: bool = False,
    dry_run: bool = False,
) -> tuple[str, ...]:
    """Save an edited schedule with its audit entry, and return the names of the changed fields.

    Raise MissingPermission, ValidationError with errors by field, or StaleVersion.

    Args:
        before: Its ``audit.snapshot()`` from before the edit, or None if it is new.
        granted: The permissions that the caller has decided on. A ModelAdmin decides on those of
            the model. An ``Action`` has its own, and shell access grants all.
        fields: The fields to validate and update. A new schedule is stored whole.
        exclude: Fields that are stored as they are, without validation.
        verb: The audited verb, by default "add" or "change".
        details: Further values for the audit entry.
        skip_unchanged: Write nothing if validation leaves all fields as they were.
    """
    if granted != "all":
        jobs = [schedule.job, *([before["job"]] if before else [])]
        model, *of_jobs = save_permissions(jobs, is_new=before is None)
        permissions.require(author.user, of_jobs if granted == "model" else [model, *of_jobs])
    validate_schedule(schedule, fields=fields, exclude=exclude)
    if schedule.is_in_code and "overridden" in fields:
        # A normalized value may equal the one in code.
        schedule.compare_with_code(schedule.code_values)
    edited = audit.snapshot(schedule)
    changed = tuple(name for name in fields if before is None or before[name] != edited[name])
    if skip_unchanged and not changed:
        return changed
    if schedule.left_code_at is not None and "left_code_at" in fields:
        # Editing a schedule that was removed from code makes it an ordinary one.
        schedule.detach_from_code()
    if dry_run:
        return changed
    with transaction.atomic(savepoint=False):
        schedule.save(update_fields=None if before is None else fields)
        # Read again, because saving may have reactivated or finished the schedule.
        old, new = _audited(before, audit.snapshot(schedule), fields)
        author.record(
            verb or ("add" if before is None else "change"),
            schedule,
            before=old,
            after=new | dict(details or {}),
            idempotency_key=idempotency_key,
        )
    return changed


def save_permissions(jobs: Iterable[str], *, is_new: bool) -> list[str]:
    """Return the permissions to save a schedule, given its jobs before and after the edit."""
    needed = permissions.ADD_SCHEDULES if is_new else permissions.MANAGE_SCHEDULES
    return [needed, *permissions.job_permissions(jobs)]


def validate_schedule(
    schedule: Schedule, *, fields: Collection[str] = EDITABLE_FIELDS, exclude: Collection[str] = ()
) -> None:
    """Normalize ``fields`` apart from those in ``exclude``, or raise ValidationError.

    Errors in the other fields do not count, so that an invalid schedule can still be changed.
    """
    checked = [name for name in DEFINED_FIELDS if name in fields and name not in exclude]
    if not checked:
        return
    row = copy.copy(schedule)
    row.clean_fields({field.name for field in row._meta.fields}.difference(checked))
    try:
        row.clean()
    except ValidationError as error:
        if errors := {name: each for name, each in error.error_dict.items() if name in checked}:
            raise ValidationError(errors) from None
    for name in checked:
        setattr(schedule, name, getattr(row, name))


def keep_arguments(stored: Schedule, job: str) -> Any:
    """Return the stored arguments for use with ``job``, or raise ExposedSecret."""
    if job != stored.job:
        shown = registry.masked_value(stored.arguments, stored.job)
        registry.restore_secrets(shown, job, stored.arguments, stored.job)
    return stored.arguments


def _audited(
    before: Mapping[str, Any] | None, after: dict[str, Any], fields: Collection[str]
) -> tuple[dict[str, Any] | None, dict[str, Any]]:
    if before is None:
        return None, after
    # A resume can override on_resume without storing it.
    unwritten = {name: before[name] for name in DEFINED_FIELDS if name not in fields}
    return audit.changes(before, after | unwritten)
