"""Create or update one schedule by key, for the Python API and the HTTP API."""

import contextlib
import dataclasses
import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Literal, Unpack

from django.core.exceptions import ValidationError
from django.db import DatabaseError
from django.utils.translation import gettext as _

from distcron_app.errors import StaleVersion
from distcron_app.jobs.commands.command_names import stored_job
from distcron_app.models import Schedule
from distcron_app.models.schedule_batches import in_transaction
from distcron_app.operations import permissions
from distcron_app.operations.actor import Actor, Authorship, InvalidInput, identify
from distcron_app.operations.links import LinkChange
from distcron_app.queries.scheduling.duplicates import Duplicate, Outline, find_duplicates
from distcron_app.transfer.documents import KIND_BY_FIELD, pause_reason, read_links
from distcron_app.transfer.importer import (
    COLUMNS,
    Admit,
    FieldError,
    ImportEntry,
    ImportResult,
    import_batch,
    rejected,
)
from distcron_app.transfer.link_updates import update_links
from distcron_app.transfer.values import as_text, field_value

logger = logging.getLogger("distcron.operations")

_MAX_LOGGED = 20  # Further duplicates in one call are only counted.

type Mode = Literal["create", "update", "upsert"]


@dataclasses.dataclass(frozen=True, slots=True)
class SaveResult:
    """The saved schedule. ``changed`` names the fields that an update changed."""

    schedule: Schedule
    created: bool
    changed: tuple[str, ...]
    warning: str = ""
    links: tuple[LinkChange, ...] = ()
    duplicates: tuple[Duplicate, ...] = ()


def upsert_schedule(
    key: str,
    fields: Mapping[str, Any],
    *,
    mode: Mode = "upsert",
    replace: bool = False,
    version: int | None = None,
    **by: Unpack[Authorship],
) -> SaveResult:
    """Validate, save and audit a schedule in one transaction or savepoint.

    ``fields`` are those of an export document. Omitted ones are kept, or reset if ``replace``.

    Raise ValidationError with errors by field, MissingPermission, StaleVersion if the schedule
    no longer has ``version``, or Schedule.DoesNotExist in update mode.
    """
    entry = read_entry(key, fields, by.get("reason", ""), replace=replace)
    try:
        author = identify(**by)
    except InvalidInput as error:
        raise validation_error([FieldError(error.field, "invalid", error.problem)]) from None
    return in_transaction(lambda: _save(entry, author, admission(author, mode, version)))


def validation_error(errors: Iterable[FieldError]) -> ValidationError:
    """Combine field errors into Django's exception."""
    by_field: dict[str, list[ValidationError]] = {}
    for error in errors:
        by_field.setdefault(error.field, []).append(ValidationError(error.message, code=error.code))
    return ValidationError(by_field)


def read_entry(
    key: str, fields: Mapping[str, Any], reason: str = "", *, replace: bool = False
) -> ImportEntry:
    """Return the entry for the fields of an export document, or raise ValidationError."""
    errors = []

    def read(name: str, value: object, convert: Callable[[Any], Any]) -> Any:
        try:
            return convert(value)
        except ValueError as error:
            errors.append(FieldError(name, "invalid", str(error)))

    columns = dict(fields)
    key = read("key", key, as_text)
    read("reason", reason, as_text)
    paused = read("paused", columns.pop("paused", None), pause_reason)
    starts = read("starts", columns.pop("starts"), read_links) if "starts" in columns else None
    timing = [name for name in KIND_BY_FIELD if columns.get(name) not in (None, "")]
    if len(timing) == 1:
        columns.setdefault("kind", KIND_BY_FIELD[timing[0]])
    elif timing and "kind" not in columns:
        message = _("Set only one of %s, or set kind.") % ", ".join(timing)
        errors.append(FieldError("kind", "required", message))
    if errors:
        raise validation_error(errors)
    return ImportEntry(
        key=key, origin=key, columns=columns, is_replacement=replace, paused=paused, starts=starts
    )


def _save(entry: ImportEntry, author: Actor, admit: Admit) -> SaveResult:
    (result,) = import_batch(
        [entry], author, admit=admit, refuse=_refuse, describe=lambda _row: "", dry_run=False
    )
    schedule = result.after
    if schedule is None:
        raise validation_error(result.errors)
    (result,) = update_links([result], author, dry_run=False, trusted=False)
    if result.problems:
        raise validation_error(
            FieldError("starts", "invalid", problem.removeprefix("starts: "))
            for problem in result.problems
        )
    if result.changed == ("starts",):
        # Only the links have changed. Save a new version anyway, so that concurrent edits of the
        # links conflict too.
        schedule.save(update_fields=["version"])
    log_job_warning(result)
    is_new = result.before is None
    duplicates = log_duplicates([schedule] if result.possible_duplicate else [])
    return SaveResult(
        schedule, is_new, result.changed, result.job_warning, result.links, duplicates
    )


def log_job_warning(result: ImportResult) -> None:
    """Log the result's warning about shell syntax in the job name, if it has one.

    ``warnings.warn()`` is not used, because it would raise in a project that treats warnings as
    errors.
    """
    if warning := result.job_warning:
        logger.warning("shell_syntax key=%s warning=%s", result.wanted.key, warning)


def log_duplicates(saved: Iterable[Schedule | Outline]) -> tuple[Duplicate, ...]:
    """Log and return the saved schedules that repeat another one. A loop may call this."""
    duplicates = find_duplicates(saved, is_quick=True)
    for each in duplicates[:_MAX_LOGGED]:
        logger.warning(
            "schedule_duplicate key=%s same_as=%s fix=%s", each.key, each.original, each.remedy
        )
    if more := len(duplicates[_MAX_LOGGED:]):
        logger.warning("schedule_duplicate more=%d", more)
    return tuple(duplicates)


def _refuse(entry: ImportEntry, error: DatabaseError | ValidationError) -> ImportResult:
    if isinstance(error, DatabaseError):
        raise error
    return rejected(entry, error)


def admission(author: Actor, mode: Mode = "upsert", version: int | None = None) -> Admit:
    """Return a function that checks an entry's permissions, key and version.

    These checks run before validation, so that users without permission do not see its errors.
    """
    granted: set[str] = set()
    by_key = {} if author.user is None else permissions.key_permissions()

    def admit(entry: ImportEntry, stored: Schedule | None) -> ImportEntry:
        if author.user is not None:
            is_new = mode == "create" or (mode == "upsert" and stored is None)
            required = _required_permissions(entry, stored, is_new=is_new)
            required += by_key.get(entry.key, ()) if is_new else ()
            permissions.require(author.user, [name for name in required if name not in granted])
            granted.update(required)
        _check_key(entry, stored, mode)
        if version is not None and (stored is None or stored.version != version):
            raise StaleVersion(entry.key, version)
        return entry

    return admit


def _check_key(entry: ImportEntry, stored: Schedule | None, mode: Mode) -> None:
    """Raise Schedule.DoesNotExist or ValidationError unless the mode allows writing this key."""
    # Require an exact match. MySQL also finds a key that differs in case, which may be another
    # customer's schedule.
    is_match = stored is not None and stored.key == entry.key
    if mode == "update" and not is_match:
        raise Schedule.DoesNotExist(_("Schedule %r does not exist.") % entry.key)
    if stored is not None and (mode == "create" or not is_match):
        message = _("A schedule with the key %r already exists.") % stored.key
        raise validation_error([FieldError("key", "unique", message)])


def _required_permissions(
    entry: ImportEntry, stored: Schedule | None, *, is_new: bool
) -> list[str]:
    """Return the permissions to save a schedule, and those of its job before and after."""
    jobs = [stored.job] if stored and not is_new else []
    if "job" in entry.columns:
        with contextlib.suppress(ValueError):  # Validation reports an invalid job name later.
            jobs.append(stored_job(field_value(COLUMNS["job"], entry.columns["job"])))
    needed = permissions.ADD_SCHEDULES if is_new else permissions.MANAGE_SCHEDULES
    return [needed, *permissions.job_permissions(jobs)]
