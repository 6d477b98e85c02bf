"""Manage schedules from application code.

    from distcron_app import cron, schedules

    schedules.create_or_update("digest-42", send_digest, cron("0 8 * * *"), arguments={"pk": 42})

Each change is audited, and joins the caller's transaction on the database that has distcron's
tables, which a router may have moved out of ``default``. Invalid input raises Django's
ValidationError with errors by field, changes nothing and leaves the transaction usable. An unknown
key raises ``Schedule.DoesNotExist``.

With ``user``, that user's permissions are checked, and a missing one raises PermissionDenied.
``actor`` is the name in the audit log: by default the user's, or "application".
"""

import contextlib
import dataclasses
import uuid
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import date, datetime, timedelta, tzinfo
from typing import Any, Literal, Unpack, get_args

from django.apps import apps
from django.core.exceptions import ValidationError
from django.db import DatabaseError, OperationalError
from django.utils import timezone
from django.utils.functional import Promise
from django.utils.translation import gettext as _
lazy from django.contrib.auth.models import AbstractBaseUser

from distcron_app.database.bulk import batches
from distcron_app.database.connection import atomic, reserve_write
from distcron_app.database.error_kinds import lock_advice
from distcron_app.database.instants import database_now
from distcron_app.errors import InvalidArguments, InvalidBackfill, UnknownJob
from distcron_app.jobs.arguments import json_problem
from distcron_app.jobs.commands.command_names import command_label, is_command, parse_command
from distcron_app.jobs.conversion import short_repr, to_json
from distcron_app.jobs.definitions import Definition, ScheduleOptions, default_key, option_values
from distcron_app.jobs.references import JobReference, name_to_save
from distcron_app.jobs.registry import NAME_LENGTH
from distcron_app.models import Run, Schedule
from distcron_app.models.relations import called_by_project
from distcron_app.models.schedule_validation import TaskRefused
from distcron_app.models.zones import zone_or_default
from distcron_app.transfer.applying import Changes, InvalidEntries, apply_entries

# These are lazy because projects import this module in models.py, and so in every process.
lazy from distcron_app.models import schedule_batches
lazy from distcron_app.operations import actions
lazy from distcron_app.operations.actor import Authorship, identify
lazy from distcron_app.parsing import datetimes, instants
lazy from distcron_app.queries.scheduling import related_rows, schedule_lookup
lazy from distcron_app.queries.scheduling.cron_preview import Preview, preview
lazy from distcron_app.transfer import upserts
lazy from distcron_app.transfer.documents import pause_reason
lazy from distcron_app.transfer.importer import ImportEntry
lazy from distcron_app.transfer.upserts import Mode, SaveResult
lazy from distcron_app.transfer.values import as_text

__all__ = [
    "Changes",
    "Entry",
    "InvalidEntries",
    "Preview",
    "apply",
    "create_or_update",
    "delete",
    "get",
    "pause",
    "preview",
    "resume",
    "run_now",
    "run_once",
    "update",
]

Missed = Literal["from_now", "misfire", "latest", "all"]
# Caches job names by the id() of a job reference, which may be unhashable. Each entry also holds
# the reference, so that its id cannot be reused.
type _JobNames = dict[int, tuple[JobReference, str]]


@dataclasses.dataclass(init=False, slots=True)
class Entry:
    """One schedule for ``apply()``, with the arguments of ``create_or_update()``."""

    key: str
    job: JobReference
    when: Definition | None
    options: ScheduleOptions

    def __init__(
        self,
        key: str,
        job: JobReference,
        when: Definition | None,
        **options: Unpack[ScheduleOptions],
    ) -> None:
        self.key, self.job, self.when, self.options = key, job, when, options


def get(key: str) -> Schedule:
    """Return the schedule with exactly this key."""
    key = _clean("key", key, as_text)
    with _startup_advice():
        schedule = schedule_lookup.find_schedule(key)
    # Compare the key again, because MySQL ignores case.
    if schedule is None or schedule.key != key:
        raise Schedule.DoesNotExist(_("Schedule %r does not exist.") % key)
    return schedule


def create_or_update(
    key: str,
    job: JobReference,
    when: Definition | None,
    *,
    reason: str = "",
    actor: str = "",
    user: AbstractBaseUser | None = None,
    **options: Unpack[ScheduleOptions],
) -> Schedule:
    """Create the schedule, or update the one with this key.

    ``when`` is a ``cron()``, ``every()`` or ``once()`` definition, or None for a schedule that only
    runs manually. Omitted options keep their values, and a paused schedule stays paused. A call
    that changes nothing writes nothing.
    """
    fields = _fields(Entry(key, job, when, **options), {})
    schedule = _save(key, fields, _author(reason, actor, user)).schedule
    _warn_if_state_is_kept({schedule.key: fields.get("paused")})
    return schedule


def apply(
    entries: Iterable[Entry],
    *,
    remove_others: str | None = None,
    dry_run: bool = False,
    reason: str = "",
    actor: str = "",
    user: AbstractBaseUser | None = None,
) -> Changes:
    """Create or update many schedules in one transaction, each as ``create_or_update()`` does.

    ``remove_others`` is a key prefix: schedules that have it and are not among the entries are
    deleted, unless they are defined in code, protected or newer than the call. A dry run returns
    the changes without making them. Raise InvalidEntries, with all errors by key, and change
    nothing.
    """
    if remove_others is not None and not (isinstance(remove_others, str) and remove_others):
        message = _('Expected a key prefix such as "digest-", got %s.')
        raise _error("remove_others", message % short_repr(remove_others))
    prefix = remove_others and _clean("remove_others", remove_others, as_text)
    with _errors_by_field():
        author = identify(**_author(reason, actor, user))
    job_names: _JobNames = {}
    paused: dict[str, object] = {}

    def read(entry: Entry) -> tuple[str, ImportEntry | ValidationError]:
        key, values = _read(entry, job_names)
        paused[key] = entry.options.get("paused")
        return key, values

    with _startup_advice(), called_by_project():
        changes = apply_entries(map(read, entries), author, prefix=prefix, dry_run=dry_run)
    _warn_if_state_is_kept(paused)
    return changes


def update(
    key: str,
    when: Definition | None = None,
    *,
    version: int | None = None,
    reason: str = "",
    actor: str = "",
    user: AbstractBaseUser | None = None,
    **options: Unpack[ScheduleOptions],
) -> Schedule:
    """Change the given options of an existing schedule, and its timing if ``when`` is given.

    With ``version``, raise StaleVersion if the schedule has been edited since it had that version.
    """
    fields = {**({} if when is None else _timing(when, key)), **options}
    schedule = _save(key, fields, _author(reason, actor, user), "update", version).schedule
    _warn_if_state_is_kept({schedule.key: fields.get("paused")})
    return schedule


def run_once(
    job: JobReference,
    at: datetime | timedelta,
    *,
    key: str | None = None,
    reason: str = "",
    actor: str = "",
    user: AbstractBaseUser | None = None,
    **options: Unpack[ScheduleOptions],
) -> Schedule:
    """Schedule one run, at a time or after a delay.

    Another call with the same ``key`` moves the run; without a key, each call adds one. A time
    that is too far in the past to run is an error of the field ``run_at``. Unless ``overlap`` is
    given, the run waits for an active run of the same key, so a job can schedule its next step.
    """
    with _errors_by_field():
        name = name_to_save(job)
    if key is None:
        label = _clean("job", name, _without_options)
        key = f"{default_key(label)[:67]}-{uuid.uuid4().hex}"
        options.setdefault("name", label[:NAME_LENGTH])

    def save() -> Schedule:
        run_at = _clean("run_at", at, _after_delay)
        fields = {**options, "job": name, "kind": "once", "run_at": run_at}
        saved = _save(key, fields, _author(reason, actor, user))
        is_new_time = saved.created or "run_at" in saved.changed
        if is_new_time and saved.schedule.state == Schedule.State.EXHAUSTED:
            message = _(
                "The job would never run: %s is in the past or outside the schedule's limits."
            )
            raise _error("run_at", message % run_at, "never_runs")
        return saved.schedule

    with _startup_advice():
        schedule = schedule_batches.in_transaction(save)
    _warn_if_state_is_kept({schedule.key: options.get("paused")})
    return schedule


def run_now(
    key: str,
    *,
    arguments: Mapping[str, Any] | None = None,
    queue_if_busy: bool = False,
    reason: str = "",
    actor: str = "",
    user: AbstractBaseUser | None = None,
) -> Run:
    """Queue a manual run, even if the schedule is paused, and return it without waiting.

    ``arguments`` replace the schedule's for this run. Raise ScheduleBusy if a run is already queued
    or active, unless ``queue_if_busy`` is set.
    """
    # Do not use _operation() here. The action opens its own transaction, and nesting it in another
    # would cost each request two more statements.
    with _errors_by_field():
        reserve_write()
        return actions.RUN_NOW.perform(
            get(key),
            arguments=_clean("arguments", arguments, to_json),
            behind=queue_if_busy,
            **_author(reason, actor, user),
        )


def pause(
    key: str,
    *,
    reason: str,
    until: datetime | date | timedelta | None = None,
    actor: str = "",
    user: AbstractBaseUser | None = None,
) -> Schedule:
    """Pause the schedule, optionally until a time or for a duration. Active runs continue.

    A date ends the pause before that day's first run, in the schedule's time zone. A schedule that
    is already paused keeps its reason and end time.
    """
    with _operation():
        end = None if until is None else _clean("until", until, _instant)
        schedule = get(key)
        if end and not isinstance(until, datetime | timedelta):
            end = instants.end_before_day(until, zone_or_default(schedule.timezone)) or end
        actions.PAUSE.perform([schedule], until=end, **_author(reason, actor, user))
        return get(key)


def resume(
    key: str,
    *,
    missed: Missed | None = None,
    reason: str = "",
    actor: str = "",
    user: AbstractBaseUser | None = None,
) -> Schedule:
    """Resume the schedule if it is paused. ``missed`` overrides its ``on_resume`` option."""
    if missed not in (None, *get_args(Missed)):
        message = _("%(value).60r is not a valid choice. Choose one of %(allowed)s.")
        raise _error("missed", message % {"value": missed, "allowed": ", ".join(get_args(Missed))})
    with _operation():
        author = _author(reason, actor, user)
        result = actions.RESUME.perform([get(key)], missed=missed or "", **author)
        upserts.log_duplicates(result.changed)
        return get(key)


def delete(key: str, *, reason: str, actor: str = "", user: AbstractBaseUser | None = None) -> bool:
    """Delete the schedule and keep its run history. Return False if there was no such schedule."""
    with called_by_project(), _operation():
        try:
            found = [get(key)]
        except Schedule.DoesNotExist:
            found = []
        result = actions.DELETE.perform(found, **_author(reason, actor, user))
    for schedule, message in result.protected:
        raise related_rows.Protected(message, related_rows.protecting_objects(schedule))
    if result.unchanged:
        message = _("This schedule is defined in code, in %s. Remove it there.")
        raise _error("key", message % result.unchanged[0].place_in_code, "defined_in_code")
    return bool(result.changed)


@contextlib.contextmanager
def _operation() -> Iterator[None]:
    """Make the block atomic, and report its input errors by field."""
    with _errors_by_field(), atomic():
        yield


@contextlib.contextmanager
def _startup_advice() -> Iterator[None]:
    """Add advice to a database error that is raised during ``django.setup()``.

    The advice is a note rather than a new exception, because callers may catch the error's type.
    """
    try:
        yield
    except DatabaseError as error:
        if not apps.ready and not hasattr(error, "__notes__"):
            note = _(
                "distcron_app.schedules was called while Django was starting, for example in "
                "AppConfig.ready(). That code also runs before migrate can create the tables. Use "
                "@job(schedule=...) instead, or run this after migrate: "
                "python manage.py schedulerctl add KEY JOB CRON --if-missing"
            )
            error.add_note(note)
        raise


@contextlib.contextmanager
def _errors_by_field() -> Iterator[None]:
    try:
        with _startup_advice():
            yield
    except actions.InvalidInput as error:
        raise _error(error.field, error.problem) from None
    except TaskRefused as error:
        raise _error("key", str(error)) from None
    except UnknownJob as error:
        raise _error("job", str(error)) from None
    except InvalidArguments as error:
        raise _error("arguments", str(error)) from None
    except InvalidBackfill as error:
        raise _error("missed", str(error)) from None
    except OperationalError as error:
        advice = lock_advice(error)
        if advice and advice not in getattr(error, "__notes__", ()):
            error.add_note(advice)
        raise


def _save(
    key: str,
    options: Mapping[str, Any],
    author: Authorship,
    mode: Mode = "upsert",
    version: int | None = None,
) -> SaveResult:
    with _errors_by_field():
        return upserts.upsert_schedule(key, _plain(options), mode=mode, version=version, **author)


def _warn_if_state_is_kept(paused: Mapping[str, object]) -> None:
    """Warn if a ``paused`` option had no effect, because the schedule already existed.

    ``paused`` maps schedule keys to the option's value. The warning points at the application's
    call.
    """
    wanted = {
        key: bool(_clean("paused", each, pause_reason))
        for key, each in paused.items()
        if each is not None
    }
    for keys in batches(wanted):
        states = Schedule.objects.filter(key__in=keys).values_list("key", "state")
        if any(wanted.get(key) != (state == Schedule.State.PAUSED) for key, state in states):
            message = (
                "paused= only applies to a new schedule, and an existing one has kept its state. "
                "Use schedules.pause() and schedules.resume()."
            )
            warnings.warn(message, stacklevel=3)
            return


def _read(entry: object, job_names: _JobNames) -> tuple[str, ImportEntry | ValidationError]:
    """Return the key of an entry for ``apply()``, with its values or their errors."""
    if not isinstance(entry, Entry):
        raise _error("entries", _("Expected schedules.Entry(), got %s.") % short_repr(entry))
    try:
        if "starts" in entry.options:
            raise _error("starts", _("%s: unknown field.") % "starts", "unknown_field")
        read = upserts.read_entry(entry.key, _plain(_fields(entry, job_names)))
    except ValidationError as error:
        return str(entry.key), error
    return read.key, read


def _fields(entry: Entry, job_names: _JobNames) -> dict[str, Any]:
    timing = {"kind": "manual"} if entry.when is None else _timing(entry.when, entry.key)
    if id(entry.job) not in job_names:
        with _errors_by_field():
            job_names[id(entry.job)] = entry.job, name_to_save(entry.job)
    return {**timing, **entry.options, "job": job_names[id(entry.job)][1]}


def _plain(options: Mapping[str, Any]) -> Mapping[str, Any]:
    """Convert options to the plain values that an exported schedule document would have."""
    fields = {
        name: str(value) if isinstance(value, tzinfo | Promise) else value
        for name, value in option_values(options).items()
    }
    if "arguments" in fields:
        fields["arguments"] = _clean("arguments", fields["arguments"], _json_arguments)
    return fields


def _timing(when: object, key: str) -> dict[str, Any]:
    if not isinstance(when, Definition):
        raise _error("when", _("Expected cron(), every() or once(), got %s.") % short_repr(when))
    if when.after is not None:
        message = _(
            "after() works only in @job(schedule=...). Pass None, and add the schedule to the "
            "starts option of its parent."
        )
        raise _error("when", message)
    fields = dict(when.columns)
    if fields.pop("key", key) != key:
        raise _error("key", _("The definition has another key. Remove it."))
    if "calendar_start" in fields:
        start = fields.pop("calendar_start")
        if not isinstance(start, datetime) or timezone.is_aware(start):
            raise _error("when", _("Days, weeks and months require a naive datetime as start."))
        fields |= {"calendar_date": start.date(), "calendar_time": start.time()}
    return fields


def _author(reason: str, actor: str, user: AbstractBaseUser | None) -> Authorship:
    name = actor or ("application" if user is None else str(user.get_username()))
    return {
        "reason": _clean("reason", reason, as_text),
        "actor": _clean("actor", name, as_text),
        "user": user,
        "via": "code",
    }


def _without_options(name: str) -> str:
    # Drop a command's options. They may be secret, and a schedule's key and name are not masked.
    return command_label(parse_command(name)[0]) if is_command(name) else name


def _json_arguments(arguments: object) -> Any:
    data = {} if arguments is None else to_json(arguments)
    if problem := json_problem(data):
        raise ValueError(problem)
    return data


def _after_delay(at: datetime | timedelta) -> datetime:
    return database_now() + at if isinstance(at, timedelta) else at


def _instant(at: datetime | timedelta) -> datetime:
    return datetimes.parse_instant(_after_delay(at), timezone.get_default_timezone())


def _clean(field: str, value: object, convert: Callable[[Any], Any]) -> Any:
    try:
        return convert(str(value) if isinstance(value, Promise) else value)
    except (ValueError, OverflowError, RecursionError) as error:
        raise _error(field, str(error)) from None


def _error(field: str, message: str, code: str = "invalid") -> ValidationError:
    return ValidationError({field: ValidationError(message, code=code)})
