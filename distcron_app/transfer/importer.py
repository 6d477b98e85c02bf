"""Validate imported entries, and create or update a schedule for each."""

import contextlib
import copy
import dataclasses
import functools
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any, Literal, cast

from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.db import DatabaseError, models
from django.utils.translation import gettext as _

from distcron_app.database.bulk import update_rows
from distcron_app.database.instants import database_now
from distcron_app.database.rejections import cause_of
from distcron_app.errors import StaleVersion, TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import json_problem
from distcron_app.jobs.commands.command_names import (
    command_arguments,
    is_command,
    shell_warning,
    stored_job,
)
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.jobs.secrets.restoring import ExposedSecret
from distcron_app.lifecycle import audit
from distcron_app.models import (
    DEFINED_FIELDS,
    OVERRIDABLE_FIELDS,
    Calendar,
    Schedule,
    normalization,
)
from distcron_app.models.schedule_batches import ROWS_PER_TRANSACTION
from distcron_app.operations.actor import Actor
from distcron_app.operations.links import LinkChange
from distcron_app.operations.saving import Write, keep_arguments, prepare_write, save_with_audit
from distcron_app.queries.scheduling.consequences import (
    describe_replaced_events,
    describe_replaced_recipients,
)
from distcron_app.queries.scheduling.duplicates import COMPARED_FIELDS
from distcron_app.text.formatting import field_error
from distcron_app.timetable.grammar import MAX_TEXT
from distcron_app.timetable.zones import zone
from distcron_app.transfer.by_key import read_by_key, write_in_parts
from distcron_app.transfer.validated_values import Checked
from distcron_app.transfer.values import comparable, field_value, job_arguments, unknown_keys

Outcome = Literal["created", "changed", "unchanged", "refused"]
# Pairs of an event and the key of another schedule.
type Links = Collection[tuple[str, str]]
# The importable fields, other than the key.
COLUMNS = {
    name: cast("models.Field[Any, Any]", Schedule._meta.get_field(name))
    for name in DEFINED_FIELDS
    if name != "key"
}
_ALL_FIELDS = frozenset(DEFINED_FIELDS)


@dataclasses.dataclass(frozen=True, slots=True)
class FieldError:
    """A rejected value, with a stable code and a translated message."""

    field: str
    code: str
    message: str

    def __str__(self) -> str:
        # Do not prefix the message for an unknown field, which already has the field's name,
        # escaped and truncated.
        is_whole = self.code == "unknown_field" or self.field == NON_FIELD_ERRORS
        return self.message if is_whole else field_error(Schedule, self.field, self.message)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ImportEntry:
    """One schedule read from an import source.

    ``columns`` holds JSON values by field name, with ``calendar`` given by name. Omitted fields are
    kept, or reset to their defaults if ``is_replacement``. ``paused`` is the pause reason for a new
    schedule. If ``version`` is set, the stored schedule must still have that version. With
    ``if_missing``, a stored schedule stays as it is, and gains only its links with new schedules.

    ``origin`` locates the entry in the source, ``problem`` prevents its import, and ``notes``
    describe differences from the source. ``is_unneeded`` means that skipping the entry is harmless.
    ``not_allowed`` holds the (setting, entry) pairs that the allowlists lack. Entries of one
    ``group`` are imported together or not at all. ``imported_from`` lets a later import find the
    schedule again. ``is_exported`` marks an entry of an export, whose key need not be a slug.
    ``checked`` holds the entry's values if a dry run has validated them.

    ``starts`` holds (event, key) chain links; None keeps the stored ones. If ``starts_among`` is
    set, ``starts`` replaces only the links to those keys. ``after`` holds (event, key) links from
    other schedules, which are added if they are missing. For an entry of a file, ``link_keys`` says
    which of the keys "starts" and "after" the entry contains.
    """

    key: str
    origin: str
    columns: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    is_replacement: bool = False
    paused: str = ""
    starts: Links | None = None
    version: int | None = None
    notes: tuple[str, ...] = ()
    problem: str = ""
    imported_from: Mapping[str, Any] | None = None
    group: str = ""
    not_allowed: tuple[tuple[str, str], ...] = ()
    is_exported: bool = False
    checked: Checked | None = dataclasses.field(default=None, compare=False, repr=False)
    is_unneeded: bool = False
    if_missing: bool = False
    after: Links = ()
    link_keys: Collection[str] | None = dataclasses.field(default=None, compare=False)
    starts_among: Collection[str] | None = dataclasses.field(default=None, compare=False)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ImportResult:
    """The outcome for one entry, with the schedule ``before`` and ``after`` the import.

    ``changed`` lists the changed fields. ``words`` describes the timing in the active language.
    ``errors`` holds the ``problems`` that concern a single field. ``links`` reports the chain links
    that the entry changes, and any that end up different from what it lists.
    """

    wanted: ImportEntry
    outcome: Outcome
    changed: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    errors: tuple[FieldError, ...] = ()
    words: str = ""
    before: Schedule | None = None
    after: Schedule | None = None
    links: tuple[LinkChange, ...] = ()

    @property
    def is_accepted(self) -> bool:
        return self.outcome != "refused"

    @property
    def job_warning(self) -> str:
        """Return a warning if a newly given management command has shell syntax, or ""."""
        name = self.wanted.columns.get("job")
        is_new = self.outcome == "created" or "arguments" in self.changed
        return shell_warning(str(name)) if is_new and is_command(name) else ""

    @property
    def alert_notes(self) -> list[str]:
        """Say which default recipients and events the newly given alert options leave out."""
        describers = {"notify": describe_replaced_recipients, "notify_on": describe_replaced_events}
        notes = (
            describe(value)
            for name, describe in describers.items()
            if (self.outcome == "created" or name in self.changed)
            and (value := getattr(self.after, name, ""))
        )
        return list(filter(None, notes))

    @property
    def possible_duplicate(self) -> Schedule | None:
        """Return the schedule if this change could have made it repeat another one."""
        # The instance of a dry run is active even if the schedule will be created paused.
        is_new = self.outcome == "created" and not self.wanted.paused
        return self.after if is_new or {*self.changed} & {*COMPARED_FIELDS} else None

    @property
    def checked(self) -> Checked | None:
        """Return the values of a dry run, with which the import need not validate them again."""
        if self.after is None:
            return None
        return Checked.of(self.wanted.columns, self.before, self.after, self.words)


# Checks an entry against its stored schedule, and returns the entry to import.
type Admit = Callable[[ImportEntry, Schedule | None], ImportEntry]
type Describe = Callable[[Schedule], str]
type Refuse = Callable[[ImportEntry, DatabaseError | ValidationError], ImportResult]
type _Prepared = tuple[ImportResult, Write | None]


class _Lookups:
    """The values that the entries of a batch share, each read on first use."""

    def __init__(self, coming_calendars: Collection[str], describe: Describe) -> None:
        self.coming_calendars, self.describe = coming_calendars, describe
        self.calendar = functools.cache(self._calendar)

    @functools.cached_property
    def now(self) -> datetime:
        return database_now()

    def _calendar(self, name: str) -> tuple[str, Calendar | None]:
        """Return the calendar's name with its spelling corrected, and the calendar if it exists."""
        calendar = Calendar.objects.filter(name=name).first()
        if calendar is None and name not in self.coming_calendars:
            name = _calendar_name(name, self.coming_calendars)
            calendar = Calendar.objects.filter(name=name).first()
        return name, calendar


def import_rows(
    wanted: Sequence[ImportEntry],
    author: Actor,
    coming_calendars: Collection[str] = (),
    should_continue: Callable[[int], bool] = lambda count: True,
    *,
    dry_run: bool,
) -> list[ImportResult]:
    """Like ``import_schedules()``, but without changing any chain links.

    ``should_continue`` receives the count as each entry joins its batch, and returns False to make
    that entry the last. A dry run assumes that ``coming_calendars`` exist.
    """
    results: list[ImportResult] = []
    seen: set[str] = set()
    batch: list[ImportEntry] = []

    def flush() -> None:
        results.extend(import_batch(batch, author, coming_calendars, dry_run=dry_run))
        batch.clear()

    for count, each in enumerate(wanted, 1):
        is_repeated = comparable(each.key) in seen and not each.problem
        if is_repeated or len(batch) == ROWS_PER_TRANSACTION:
            flush()
        if is_repeated and (each.columns or each.is_replacement):
            problem = _("The key %r appears twice. Give each schedule a unique key.") % each.key
            results.append(ImportResult(wanted=each, outcome="refused", problems=(problem,)))
        else:
            batch.append(each)
        seen.add(comparable(each.key))
        if not should_continue(count):
            break
    flush()
    return results


def _check_version(entry: ImportEntry, stored: Schedule | None) -> ImportEntry:
    if entry.version is not None and (stored is None or stored.version != entry.version):
        raise StaleVersion(entry.key, entry.version)
    return entry


def rejected(entry: ImportEntry, error: DatabaseError | ValidationError) -> ImportResult:
    """Return the result for a row that the database or a project's signal receiver rejected."""
    if isinstance(error, ValidationError):
        return _refused(entry, None, _field_errors(error))
    message = _("The database rejected a write for this schedule: %s") % cause_of(error)
    return _refused(entry, None, (FieldError(NON_FIELD_ERRORS, "rejected", message),))


def import_batch(
    entries: Sequence[ImportEntry],
    author: Actor,
    coming_calendars: Collection[str] = (),
    *,
    admit: Admit = _check_version,
    refuse: Refuse = rejected,
    describe: Describe = Schedule.in_words,
    dry_run: bool,
) -> list[ImportResult]:
    """Save up to 500 entries with distinct keys, without their links, in one transaction.

    ``admit`` checks each entry against its stored schedule, and refuses it by raising
    ValidationError. ``refuse`` builds the result for an entry whose row the database rejects.
    """

    def prepare(entry: ImportEntry, stored: Schedule | None, lookups: _Lookups) -> _Prepared:
        if entry.if_missing and stored is not None and not entry.problem:
            entry = dataclasses.replace(entry, imported_from=None, notes=())
            kept = ImportResult(wanted=entry, outcome="unchanged", words=lookups.describe(stored))
            return dataclasses.replace(kept, before=stored, after=stored), None
        if entry.problem:
            refused = _refused(entry, None, ())
            return dataclasses.replace(refused, problems=(entry.problem,)), None
        try:
            entry = admit(entry, stored)
        except ValidationError as error:
            return _refused(entry, stored, _field_errors(error, keep_codes=True)), None
        return _prepare(entry, stored, author, lookups, dry_run=dry_run)

    def run(part: Sequence[ImportEntry]) -> list[ImportResult]:
        stored = read_by_key([each.key for each in part if not each.problem], lock=not dry_run)
        lookups = _Lookups(coming_calendars, describe)
        prepared = [prepare(each, stored.get(each.key), lookups) for each in part]
        results = [result for result, _write in prepared]
        if not dry_run:
            save_with_audit(write for _result, write in prepared if write)
            _record_sources(results)
        return results

    return run(entries) if dry_run or not entries else write_in_parts(entries, run, refuse)


def _record_sources(results: Sequence[ImportResult]) -> None:
    sources = {
        each.after.pk: [each.wanted.imported_from]
        for each in results
        if each.after and each.wanted.imported_from is not None
    }
    update_rows(Schedule, ["imported_from"], sources)


def _refused(
    entry: ImportEntry, stored: Schedule | None, errors: tuple[FieldError, ...]
) -> ImportResult:
    if is_command(entry.columns.get("job")) and "arguments" not in entry.columns:
        # The arguments were given as part of the job's name, so report their errors on the job
        # field.
        hint = shell_warning(str(entry.columns["job"]))
        errors = tuple(
            dataclasses.replace(each, field="job", message=f"{each.message} {hint}".rstrip())
            if each.field == "arguments"
            else each
            for each in errors
        )
    return ImportResult(
        wanted=entry,
        outcome="refused",
        problems=tuple(map(str, errors)),
        errors=errors,
        words=_describe_timing(entry),
        before=stored,
    )


def _prepare(
    entry: ImportEntry,
    stored: Schedule | None,
    author: Actor,
    lookups: _Lookups,
    *,
    dry_run: bool,
) -> _Prepared:
    """Validate an entry; return its result and the write to save, or None if it is refused."""
    if stored is not None and not stored.workload.allows("edit"):
        refusal = FieldError("key", "invalid", str(stored.workload.refusal))
        return _refused(entry, stored, (refusal,)), None
    if stored is not None and stored.is_in_code:
        if refused := _refuse_fields_in_code(entry, stored):
            return refused, None
        entry = _as_override(entry, stored)
    row = Schedule(key=entry.key, name=entry.key) if stored is None else copy.copy(stored)
    checked = entry.checked
    if checked is None or not _fill_checked(row, entry, stored, lookups):
        checked = None
        if errors := tuple(_fill(row, entry, stored, lookups)):
            return _refused(entry, stored, errors), None
    if stored is None:
        if entry.paused and not dry_run:
            row.state, row.state_reason = Schedule.State.PAUSED, entry.paused[:500]
            row.state_by, row.state_at = author.name, lookups.now
    elif stored.is_in_code:
        row.compare_with_code(stored.code_values)
    try:
        write = prepare_write(
            row,
            None if stored is None else audit.snapshot(stored),
            author,
            stored=stored,
            exclude=_ALL_FIELDS if checked else set(_verbatim_fields(row, entry, stored)),
            skip_unchanged=True,
        )
    except ValidationError as error:
        return _refused(entry, stored, _field_errors(error)), None
    return _accepted(entry, write, checked.words if checked else lookups.describe(row)), write


def _accepted(entry: ImportEntry, write: Write, words: str) -> ImportResult:
    row, stored, changed = write.schedule, write.stored, set(write.changed)
    if row.calendar is None and field_value(COLUMNS["calendar"], entry.columns.get("calendar")):
        # The calendar is one that the same import will create (``coming_calendars``), so the row
        # cannot refer to it yet. Report it as a change anyway.
        changed.add("calendar")
    columns = tuple(name for name in COLUMNS if name in changed)
    return ImportResult(
        wanted=entry,
        outcome="created" if stored is None else "changed" if columns else "unchanged",
        changed=() if stored is None else columns,
        words=words,
        before=stored,
        after=row,
    )


def _refuse_fields_in_code(entry: ImportEntry, stored: Schedule) -> ImportResult | None:
    fixed = [name for name in entry.columns if name not in OVERRIDABLE_FIELDS]
    fixed += [name for name in ("starts", "after") if getattr(entry, name)]
    if not fixed:
        return None
    problem = _(
        "This schedule is defined in code, in %(place)s. Only %(names)s can be changed here."
    ) % {"place": stored.defined_in, "names": ", ".join(OVERRIDABLE_FIELDS)}
    errors = tuple(FieldError(name, "defined_in_code", problem) for name in fixed)
    return ImportResult(wanted=entry, outcome="refused", problems=(problem,), errors=errors)


def _as_override(entry: ImportEntry, stored: Schedule) -> ImportEntry:
    """Adapt an entry for a schedule defined in code, where it can only override fields.

    If the entry replaces the whole schedule, the fields that it omits get their values from code.
    """
    columns = {**(stored.code_values if entry.is_replacement else {}), **entry.columns}
    return dataclasses.replace(entry, columns=columns, is_replacement=False, starts=None)


def _describe_timing(entry: ImportEntry) -> str:
    """Describe a rejected entry's cron expression, or return it verbatim if it is invalid."""
    rule, zone_name = entry.columns.get("cron", ""), entry.columns.get("timezone")
    if not isinstance(rule, str):
        return ""
    rule = rule[:MAX_TEXT].encode(errors="replace").decode()
    is_complete = rule and isinstance(zone_name, str)
    return Schedule(cron=rule, timezone=str(zone_name)).in_words() if is_complete else rule


def _fill(
    row: Schedule, entry: ImportEntry, stored: Schedule | None, lookups: _Lookups
) -> list[FieldError]:
    """Assign the entry's values to the schedule, and return the errors in reading them."""
    values, problems = _convert_values(entry, row)
    given = {"kind": COLUMNS["kind"].get_default(), **values} if entry.is_replacement else values
    values |= normalization.implied_limit(given, vars(stored) if stored else None)
    if entry.is_replacement:
        # Reset the omitted fields to their defaults, except a stored schedule's interval_anchor.
        # Resetting that would restart the interval.
        kept = {"interval_anchor"} if stored else set()
        missing = COLUMNS.keys() - values.keys() - kept - {"name"}
        values |= {name: COLUMNS[name].get_default() for name in missing}
    problems += _fill_calendar(row, entry, values.pop("calendar", None), lookups)
    for name, value in values.items():
        setattr(row, name, value)
    return problems + _restore_secrets(row, stored, is_given="arguments" in values)


def _fill_checked(
    row: Schedule, entry: ImportEntry, stored: Schedule | None, lookups: _Lookups
) -> bool:
    """Assign the values that a dry run has validated. Return False if they are stale."""
    calendar = field_value(COLUMNS["calendar"], entry.columns.get("calendar"))
    problems = _fill_calendar(row, entry, calendar, lookups)
    return not problems and entry.checked is not None and entry.checked.fill(row, stored)


def _fill_calendar(
    row: Schedule, entry: ImportEntry, given: str | None, lookups: _Lookups
) -> list[FieldError]:
    if given:
        name, row.calendar = lookups.calendar(given)
        if row.calendar is None and name not in lookups.coming_calendars:
            message = _("%r does not exist. Create it in the admin first.") % name
            return [FieldError("calendar", "does_not_exist", message)]
    elif row.calendar_id and ("calendar" in entry.columns or entry.is_replacement):
        row.calendar = None
    return []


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
    known = [*COLUMNS, "paused", "starts"] if entry.is_replacement else COLUMNS
    unknown = [name for name in entry.columns if name not in known]
    problems = [
        FieldError(name[:60], "unknown_field", message)
        for name, message in zip(unknown, unknown_keys(unknown, known), strict=False)
    ]
    values: dict[str, Any] = {}
    schedule_zone: tzinfo = UTC
    # An invalid time zone is reported below, when its column is converted.
    with contextlib.suppress(ValueError, TimetableError):
        default = COLUMNS["timezone"].get_default() if entry.is_replacement else row.timezone
        given = entry.columns.get("timezone", default)
        schedule_zone = zone(field_value(COLUMNS["timezone"], given))
    for name in filter(entry.columns.__contains__, COLUMNS):
        if name == "name" and entry.is_exported and entry.columns[name] == "":
            values[name] = ""
            continue
        try:
            values[name] = field_value(COLUMNS[name], entry.columns[name], schedule_zone)
            if name == "arguments":
                values[name] = job_arguments(stored_job(values.get("job", row.job)), values[name])
        except ValueError as error:
            problems.append(FieldError(name, "invalid", str(error)))
    if is_command(values.get("job")):
        try:
            values["arguments"] = command_arguments(values["job"], values.get("arguments"))
        except ValueError as error:
            problems.append(FieldError("job", "invalid", str(error)))
        values["job"] = stored_job(values["job"])
    return values, problems


def _verbatim_fields(row: Schedule, entry: ImportEntry, stored: Schedule | None) -> Iterator[str]:
    # Yield the fields that validation must skip. It would fill in an empty interval_anchor, which
    # would move the runs of an existing schedule.
    is_interval = stored is not None and stored.kind == Schedule.Kind.INTERVAL
    is_kept = is_interval and "interval_anchor" not in entry.columns
    if row.interval_anchor is None and (is_kept or entry.is_exported):
        yield "interval_anchor"
    # Application code can store any key that fits the column, and can omit the name. Do not
    # validate either in an exported entry, so that such a schedule can be imported again.
    if entry.is_exported and len(row.key) <= (Schedule._meta.get_field("key").max_length or 0):
        yield "key"
    if entry.is_exported and not row.name:
        yield "name"


def _field_errors(error: ValidationError, *, keep_codes: bool = False) -> tuple[FieldError, ...]:
    found = []
    for field, errors in error.update_error_dict({}).items():
        code = errors[0].code or ""
        if not keep_codes:
            code = "required" if code in ("blank", "null") else "invalid"
        found.append(FieldError(field, code, " ".join(ValidationError(errors).messages)))
    return tuple(found)
