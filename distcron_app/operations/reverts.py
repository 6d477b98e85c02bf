"""Revert a change to a schedule from its audit entry."""

import json
from typing import Any, Unpack

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _

from distcron_app.errors import CannotRevert, StaleVersion
from distcron_app.jobs import registry
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.jobs.secrets.restoring import ExposedSecret
from distcron_app.lifecycle import audit
from distcron_app.models import DEFINED_FIELDS, OVERRIDABLE_FIELDS, AuditEntry, Calendar, Schedule
from distcron_app.operations.actor import Request, idempotent, identify
from distcron_app.operations.links import link_new_parents
from distcron_app.operations.saving import keep_arguments, prepare_write, save_with_audit
from distcron_app.text.formatting import field_error

# "overridden" may be in the entry too. It is not restored, but recomputed from the other fields.
_REVERTIBLE_FIELDS = {*DEFINED_FIELDS, "overridden"}


def can_revert(entry: AuditEntry) -> bool:
    """Return whether the entry is a change to a schedule's editable fields."""
    is_edit = entry.object_type == "schedule" and entry.verb == AuditEntry.Verb.CHANGE
    return is_edit and bool(entry.before) and set(entry.before or ()) <= _REVERTIBLE_FIELDS


def plan_revert(schedule: Schedule, entry: AuditEntry) -> tuple[dict[str, Any], dict[str, Any]]:
    """Restore the entry's earlier values on ``schedule`` without saving it.

    Return the differences as (current, reverted), with secrets masked. Raise CannotRevert if the
    result is invalid or a value can no longer be restored.
    """
    if not schedule.workload.allows("edit"):
        raise CannotRevert(str(schedule.workload.refusal))
    if not can_revert(entry) or entry.object_id != str(schedule.pk):
        raise CannotRevert(_("Only changes to the schedule's own fields can be reverted."))
    replaced = {name: old for name, old in (entry.before or {}).items() if name != "overridden"}
    if schedule.is_in_code and not replaced.keys() <= {*OVERRIDABLE_FIELDS}:
        message = _("The schedule is defined in code, in %s. Change it there.")
        raise CannotRevert(message % schedule.defined_in)
    current, code_values = audit.snapshot(schedule), schedule.code_values
    values = {name: _field_value(name, value) for name, value in replaced.items()}
    values["arguments"] = _arguments(schedule, replaced)
    for name, value in values.items():
        setattr(schedule, name, value)
    try:
        schedule.full_clean()
    except ValidationError as error:
        problems = (
            field_error(Schedule, name, " ".join(texts))
            for name, texts in error.message_dict.items()
        )
        raise CannotRevert(" ".join(problems)) from error
    if schedule.is_in_code:
        schedule.compare_with_code(code_values)
    return audit.changes(current, audit.snapshot(schedule))


def revert_change(schedule: Schedule, entry: AuditEntry, **by: Unpack[Request]) -> Schedule:
    """Revert the change and return the saved schedule.

    Raise StaleVersion if the schedule was saved after it was read, and CannotRevert as
    ``plan_revert()`` does.
    """
    author = identify(**by)
    key = author.key("revert", schedule.pk)

    def edit() -> Schedule:
        before = audit.snapshot(schedule)
        _current, reverted = plan_revert(schedule, entry)
        if not reverted:
            raise CannotRevert(
                _("The schedule already has the earlier values, so there is nothing to revert.")
            )
        save_with_audit([prepare_write(schedule, before, author, idempotency_key=key)])
        link_new_parents({schedule.key} - {before["key"]}, author)
        return schedule

    return idempotent(key, lambda _after: schedule, edit, StaleVersion)


def _arguments(schedule: Schedule, replaced: dict[str, Any]) -> Any:
    """Return the arguments after the revert, with the secrets that the schedule has now."""
    job = replaced.get("job", schedule.job)
    try:
        if "arguments" not in replaced:
            return keep_arguments(schedule, job)
        arguments = registry.restore_secrets(
            replaced["arguments"], job, schedule.arguments, schedule.job
        )
    except ExposedSecret as error:
        message = _("A secret would no longer be masked. Edit the schedule instead.")
        raise CannotRevert(message) from error
    if MASK in json.dumps(arguments, ensure_ascii=False):
        message = _("The audit log does not store secret values. Edit the schedule instead.")
        raise CannotRevert(message)
    return arguments


def _field_value(name: str, value: Any) -> Any:
    """Convert a value from the audit log back to a field value."""
    if name == "calendar":
        if value in (None, "None"):
            return None
        calendar = Calendar.objects.filter(name=value).first()
        if calendar is None:
            raise CannotRevert(_("The holiday calendar “%s” no longer exists.") % value)
        return calendar
    return Schedule._meta.get_field(name).to_python(value)  # type: ignore[union-attr]
