"""Validate imported entries, and create or update a schedule for each."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import UTC, tzinfo
from typing import Any, Literal, cast

from django.core.exceptions import ValidationError
from django.db import models, transaction
from django.utils.translation import gettext as _

from distcron_app.database.instants import database_now
from distcron_app.errors import StaleVersion, TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import json_problem
from distcron_app.jobs.masking import MASK
from distcron_app.jobs.restoring import ExposedSecret
from distcron_app.lifecycle import audit
from distcron_app.models import (
    DEFINED_FIELDS,
    OVERRIDABLE_FIELDS,
    Calendar,
    ChainGraph,
    Schedule,
)
from distcron_app.operations.actor import Actor
from distcron_app.operations.saving import Granted, keep_arguments, write_schedule
from distcron_app.timetable import MAX_TEXT, zone
from distcron_app.transfer.links import Links, link_problems, replace_links, stored_links
from distcron_app.transfer.values import comparable, field_value, job_arguments, unknown_keys

Outcome = Literal["created", "changed", "unchanged", "refused"]
# The importable fields, other than the key.
COLUMNS = {
    name: cast("models.Field[Any, Any]", Schedule._meta.get_field(name))
    for name in DEFINED_FIELDS
    if name != "key"
}


@dataclasses.dataclass(frozen=True, slots=True)
class FieldError:
    """A rejected value, with a stable code and a translated message."""

    field: str
    code: str
    message: str

    def __str__(self) -> str:
        # The message for an unknown field names it already, escaped and truncated.
        return self.message if self.code == "unknown_field" else f"{self.field}: {self.message}"


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ImportEntry:
    """One schedule read from an import source.

    ``columns`` holds JSON values by field name, with ``calendar`` given by name. Omitted fields are
    kept, or reset to their defaults if ``is_whole``. ``origin`` locates the entry in the source,
    ``problem`` prevents its import, and ``notes`` describe differences from the source. ``paused``
    is the pause reason for a new schedule. ``starts`` holds (event, key) chain links; None keeps
    the stored ones. If ``version`` is set, the stored schedule must still have it.

    ``imported_from`` lets a later import find the schedule again. Entries of one ``group`` are
    imported together or not at all. ``not_allowed`` holds missing (setting, entry) pairs.
    ``is_exported`` marks an entry of an export, whose key need not be a slug.
    """

    key: str
    origin: str
    columns: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    is_whole: bool = False
    paused: str = ""
    starts: Links | None = None
    version: int | None = None
    notes: tuple[str, ...] = ()
    problem: str = ""
    imported_from: Mapping[str, Any] | None = None
    group: str = ""
    not_allowed: tuple[tuple[str, str], ...] = ()
    is_exported: bool = False


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ImportResult:
    """The outcome for one entry, with the schedule ``before`` and ``after`` the import.

    ``changed`` lists the changed fields. ``words`` describes the timing in the active language.
    ``errors`` holds those ``problems`` that concern one field.
    """

    wanted: ImportEntry
    outcome: Outcome
    changed: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    errors: tuple[FieldError, ...] = ()
    words: str = ""
    before: Schedule | None = None
    after: Schedule | None = None

    @property
    def is_here(self) -> bool:
        """Return whether the entry was accepted."""
        return self.outcome != "refused"


def import_schedules(
    wanted: Sequence[ImportEntry],
    author: Actor,
    *,
    dry_run: bool = False,
    coming_calendars: Collection[str] = (),
    goes_on: Callable[[int], bool] = lambda count: True,
) -> list[ImportResult]:
    """Create or update a schedule for each entry, then their chain links.

    ``goes_on`` receives the count after each entry and returns False to stop. For a schedule
    defined in code, only OVERRIDABLE_FIELDS may change. A dry run assumes that ``coming_calendars``
    exist. Permissions are not checked. Raise StaleVersion if a schedule was edited concurrently.
    """
    results: list[ImportResult] = []
    seen: set[str] = set()
    for each in wanted:
        if comparable(each.key) in seen and not each.problem and (each.columns or each.is_whole):
            problem = _("The key %r appears twice. Give each schedule a unique key.") % each.key
            results.append(ImportResult(wanted=each, outcome="refused", problems=(problem,)))
        else:
            results.append(_import_entry(each, author, coming_calendars, dry_run=dry_run))
        seen.add(comparable(each.key))
        if not goes_on(len(results)):
            break
    return update_links(results, author, dry_run=dry_run)


def _import_entry(
    entry: ImportEntry, author: Actor, coming_calendars: Collection[str], *, dry_run: bool
) -> ImportResult:
    if entry.problem:
        return ImportResult(
            wanted=entry,
            outcome="refused",
            problems=(entry.problem,),
            words=_describe_timing(entry),
        )
    with contextlib.nullcontext() if dry_run else transaction.atomic():
        rows = Schedule.objects.filter(key=entry.key)
        stored = (rows if dry_run else rows.select_for_update()).first()
        if entry.version is not None and (stored is None or stored.version != entry.version):
            raise StaleVersion(entry.key, entry.version)
        result = apply_entry(
            entry, stored, author, coming_calendars, granted="all", dry_run=dry_run
        )
        if result.is_here and entry.imported_from is not None and not dry_run:
            rows.update(imported_from=entry.imported_from)
    return result


def apply_entry(
    entry: ImportEntry,
    stored: Schedule | None,
    author: Actor,
    coming_calendars: Collection[str] = (),
    *,
    granted: Granted,
    dry_run: bool = False,
) -> ImportResult:
    """Read an entry and save it, without its links. The caller has locked ``stored``."""
    if stored is not None and stored.is_in_code:
        fixed = [name for name in entry.columns if name not in OVERRIDABLE_FIELDS]
        if fixed := fixed + (["starts"] if entry.starts else []):
            problem = _defined_in_code_message(stored)
            errors = tuple(FieldError(name, "defined_in_code", problem) for name in fixed)
            return ImportResult(wanted=entry, outcome="refused", problems=(problem,), errors=errors)
        entry = _as_override(entry, stored)
    row = Schedule(key=entry.key, name=entry.key) if stored is None else copy.copy(stored)
    errors, changed = tuple(_fill(row, entry, stored, coming_calendars)), set()
    if not errors:
        try:
            changed = _save(row, entry, stored, author, granted=granted, dry_run=dry_run)
        except ValidationError as error:
            errors = _field_errors(error)
    if errors:
        return ImportResult(
            wanted=entry,
            outcome="refused",
            problems=tuple(map(str, errors)),
            errors=errors,
            words=_describe_timing(entry),
            before=stored,
        )
    if row.calendar is None and field_value(COLUMNS["calendar"], entry.columns.get("calendar")):
        # A row cannot refer to one of the ``coming_calendars`` yet, but that is a change too.
        changed.add("calendar")
    columns = tuple(name for name in COLUMNS if name in changed)
    return ImportResult(
        wanted=entry,
        outcome="created" if stored is None else "changed" if columns else "unchanged",
        changed=() if stored is None else columns,
        words=row.in_words(),
        before=stored,
        after=row,
    )


def _defined_in_code_message(stored: Schedule) -> str:
    message = _(
        "This schedule is defined in code, in %(place)s. Only %(names)s can be changed here."
    )
    return message % {"place": stored.defined_in, "names": ", ".join(OVERRIDABLE_FIELDS)}


def _as_override(entry: ImportEntry, stored: Schedule) -> ImportEntry:
    """Fill the fields that a complete entry omits with their values from code."""
    columns = {**(stored.code_values if entry.is_whole else {}), **entry.columns}
    return dataclasses.replace(entry, columns=columns, is_whole=False, starts=None)


def _describe_timing(entry: ImportEntry) -> str:
    """Describe a rejected entry's cron expression, or return it verbatim if it is invalid."""
    rule, zone_name = entry.columns.get("cron", ""), entry.columns.get("timezone")
    if not isinstance(rule, str):
        return ""
    rule = rule[:MAX_TEXT].encode(errors="replace").decode()
    is_complete = rule and isinstance(zone_name, str)
    return Schedule(cron=rule, timezone=str(zone_name)).in_words() if is_complete else rule


def _fill(
    row: Schedule, entry: ImportEntry, stored: Schedule | None, coming_calendars: Collection[str]
) -> list[FieldError]:
    """Assign the entry's values to the schedule, and return the errors in reading them."""
    values, problems = _convert_values(entry, row)
    if entry.is_whole:
        # Keep the stored anchor, so that an import does not restart the interval.
        kept = {"interval_anchor"} if stored else set()
        missing = COLUMNS.keys() - values.keys() - kept - {"name"}
        values |= {name: COLUMNS[name].get_default() for name in missing}
    if name := values.pop("calendar", None):
        row.calendar = Calendar.objects.filter(name=name).first()
        if row.calendar is None and name not in coming_calendars:
            name = _calendar_name(name, coming_calendars)
            row.calendar = Calendar.objects.filter(name=name).first()
        if row.calendar is None and name not in coming_calendars:
            message = _("%r does not exist. Create it in the admin first.") % name
            problems.append(FieldError("calendar", "does_not_exist", message))
    elif "calendar" in entry.columns or entry.is_whole:
        row.calendar = None
    for name, value in values.items():
        setattr(row, name, value)
    return problems + _restore_secrets(row, stored, is_given="arguments" in values)


def _restore_secrets(row: Schedule, stored: Schedule | None, *, is_given: bool) -> list[FieldError]:
    try:
        if stored and is_given:
            row.arguments = registry.restore_secrets(
                row.arguments, row.job, stored.arguments, stored.job
            )
        elif stored:
            row.arguments = keep_arguments(stored, row.job)
    except ExposedSecret as error:
        return [FieldError("arguments", "masked_secret", str(error))]
    if not json_problem(row.arguments) and MASK in str(row.arguments):
        message = _("a secret is masked. Replace %s with its value.") % MASK
        return [FieldError("arguments", "masked_secret", message)]
    return []


def _calendar_name(given: str, coming_calendars: Collection[str]) -> str:
    """Return the name of the only calendar that matches apart from case and outer spaces."""
    names = {*coming_calendars, *Calendar.objects.values_list("name", flat=True)}
    matches = [name for name in names if name.strip().casefold() == given.strip().casefold()]
    return matches[0] if len(matches) == 1 else given


def _convert_values(entry: ImportEntry, row: Schedule) -> tuple[dict[str, Any], list[FieldError]]:
    """Return the given columns in the types of their fields, and the errors."""
    known = [*COLUMNS, "paused", "starts"] if entry.is_whole else COLUMNS
    unknown = [name for name in entry.columns if name not in known]
    problems = [
        FieldError(name[:60], "unknown_field", message)
        for name, message in zip(unknown, unknown_keys(unknown, known), strict=False)
    ]
    values: dict[str, Any] = {}
    schedule_zone: tzinfo = UTC
    with contextlib.suppress(ValueError, TimetableError):  # Reported with the column.
        default = COLUMNS["timezone"].get_default() if entry.is_whole else row.timezone
        given = entry.columns.get("timezone", default)
        schedule_zone = zone(field_value(COLUMNS["timezone"], given))
    for name in filter(entry.columns.__contains__, COLUMNS):
        if name == "name" and entry.is_exported and entry.columns[name] == "":
            values[name] = ""
            continue
        try:
            values[name] = field_value(COLUMNS[name], entry.columns[name], schedule_zone)
            if name == "arguments":
                values[name] = job_arguments(values.get("job", row.job), values[name])
        except ValueError as error:
            problems.append(FieldError(name, "invalid", str(error)))
    return values, problems


def _save(
    row: Schedule,
    entry: ImportEntry,
    stored: Schedule | None,
    author: Actor,
    *,
    granted: Granted,
    dry_run: bool,
) -> set[str]:
    """Save the filled schedule and return the changed fields."""
    if stored is None and entry.paused and not dry_run:
        row.state, row.state_reason = Schedule.State.PAUSED, entry.paused[:500]
        row.state_by, row.state_at = author.name, database_now()
    if stored is not None and stored.is_in_code:
        row.compare_with_code(stored.code_values)
    changed = write_schedule(
        row,
        None if stored is None else audit.snapshot(stored),
        author,
        granted=granted,
        exclude=set(_verbatim_fields(row, entry, stored)),
        skip_unchanged=True,
        dry_run=dry_run,
    )
    return set(changed)


def _verbatim_fields(row: Schedule, entry: ImportEntry, stored: Schedule | None) -> Iterator[str]:
    # Validation fills an empty anchor, which would move the runs of an existing schedule.
    is_interval = stored is not None and stored.kind == Schedule.Kind.INTERVAL
    is_kept = is_interval and "interval_anchor" not in entry.columns
    if row.interval_anchor is None and (is_kept or entry.is_exported):
        yield "interval_anchor"
    # Application code can store any key that fits the column, and omit the name.
    if entry.is_exported and len(row.key) <= (Schedule._meta.get_field("key").max_length or 0):
        yield "key"
    if entry.is_exported and not row.name:
        yield "name"


def _field_errors(error: ValidationError) -> tuple[FieldError, ...]:
    return tuple(
        FieldError(field, _error_code(error.error_dict[field][0]), " ".join(texts))
        for field, texts in error.message_dict.items()
    )


def _error_code(error: ValidationError) -> str:
    return "required" if error.code in ("blank", "null") else "invalid"


def update_links(
    results: list[ImportResult], author: Actor, *, dry_run: bool
) -> list[ImportResult]:
    """Update the chain links of all entries together, once their schedules exist."""
    entries = [each.wanted for each in results if each.is_here]
    requested = {each.key: set(each.starts) for each in entries if each.starts is not None}
    if not requested:
        return results
    with contextlib.nullcontext() if dry_run else transaction.atomic():
        if not dry_run:
            ChainGraph.lock()
        stored = stored_links()
        changed = {key: links for key, links in requested.items() if links != stored[key]}
        problems = link_problems(changed, stored, [each.key for each in entries]) if changed else {}
        for key in () if dry_run else sorted(changed.keys() - problems.keys()):
            row = Schedule.objects.get(key=key)
            replace_links(row, stored[key], changed[key])
            author.record("change", row, before=_audited(stored[key]), after=_audited(changed[key]))
    return [
        _with_new_links(each, problems.get(each.wanted.key, ()))
        if each.is_here and each.wanted.key in changed
        else each
        for each in results
    ]


def _with_new_links(entry: ImportResult, problems: Sequence[str]) -> ImportResult:
    entry = dataclasses.replace(entry, problems=tuple(problems))
    if entry.outcome == "created":
        return entry
    return dataclasses.replace(entry, outcome="changed", changed=(*entry.changed, "starts"))


def _audited(links: Links) -> dict[str, list[str]]:
    return {"links": [f"{event} → {key}" for event, key in sorted(links)]}
