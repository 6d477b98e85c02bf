"""Write and read the JSON or YAML export document, with its calendars.

Default values are omitted, and importing an unmodified export changes nothing. Schedules defined in
code are not exported.
"""

import contextlib
import copy
import dataclasses
import functools
import itertools
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from django.core.exceptions import ValidationError
from django.db import models
from django.db.models import QuerySet
from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic
from distcron_app.errors import TimetableError
from distcron_app.jobs.option_names import suggest_option
from distcron_app.lifecycle import audit
from distcron_app.models import OVERRIDABLE_FIELDS, Calendar, CalendarEntry, Schedule
from distcron_app.operations.link_plans import LOST_SUFFIX
from distcron_app.parsing.numbers import parse_boolean
from distcron_app.queries.chains.parents import hidden_parents
from distcron_app.queries.scheduling.schedules import read_chains
from distcron_app.text.formatting import field_error
from distcron_app.timetable.events import Event
from distcron_app.timetable.limits import MAX_CRON_TEXT
from distcron_app.timetable.text.warnings import cron_warnings
from distcron_app.transfer.importer import COLUMNS, ImportEntry
from distcron_app.transfer.loading import MAX_SCHEDULES, Switch, parse_document
from distcron_app.transfer.values import as_text, comparable, field_value, unknown_keys

VERSION = 1
# These fields are always exported, because their defaults are project-specific or meaningless.
_ALWAYS = ("name", "job", "timezone")
# A document with more malformed entries than this is probably the wrong file. Only its first error
# is reported, because listing them all would not help.
_MAX_MALFORMED = 100
_LISTS = ("schedules", "calendars")
_TOP_LEVEL_KEYS = ("version", "verb", *_LISTS)
# At the top level, these fields are taken to describe the file, and are ignored. Any other schedule
# field there would be meant as a default, and is rejected.
_DESCRIPTIVE_FIELDS = ("name", "kind", "notes", "owner", "tags", "runbook_url", "environments")
_MAX_IGNORED_KEYS = 10  # The number of ignored keys that the warning names.
# The kind of schedule that reads each timing column.
KIND_BY_FIELD = {
    "cron": "cron",
    "interval_seconds": "interval",
    "run_at": "once",
    "calendar_every": "calendar",
}
_MAX_REPORTED_DAYS = 10


def export_document(
    schedules: Sequence[Schedule], *, with_secrets: bool, visible: QuerySet[Schedule] | None = None
) -> dict[str, Any]:
    """Return the schedules and the calendars that they use, as JSON values.

    Chain links are listed under the parent's ``starts``. If the export leaves out the parent, as it
    does one defined in code, the link is listed under the follower's ``after`` instead. Such a link
    is omitted if its parent is not in ``visible``, the schedules that the user may see. A
    follower's former parent (``lost_parent``) is listed under ``after`` too.
    """
    ids = {schedule.pk for schedule in schedules}
    chains = read_chains(list(ids))
    incoming = itertools.chain.from_iterable(chains.started_by.values())
    outside = {link for link in incoming if link.schedule.is_in_code or link.schedule_id not in ids}
    hidden = hidden_parents(outside, visible)
    listed = {link for link in outside if link.schedule_id not in hidden}
    calendars = {
        schedule.calendar.name: schedule.calendar for schedule in schedules if schedule.calendar
    }
    rows = []
    for schedule in schedules:
        links = chains.starts.get(schedule.pk, ())
        row = _export_schedule(schedule, with_secrets=with_secrets)
        if links:
            row["starts"] = [{"event": link.event, "key": link.follower.key} for link in links]
        if links := [link for link in chains.started_by.get(schedule.pk, ()) if link in listed]:
            row["after"] = [{"event": link.event, "key": link.schedule.key} for link in links]
        elif schedule.lost_parent and not chains.started_by.get(schedule.pk):
            row["after"] = [{"event": "succeeded", "key": schedule.lost_parent + LOST_SUFFIX}]
        rows.append(row)
    return {
        "calendars": [_export_calendar(calendars[name]) for name in sorted(calendars)],
        "schedules": rows,
    }


def _export_schedule(schedule: Schedule, *, with_secrets: bool) -> dict[str, Any]:
    values = audit.snapshot(schedule)
    if not with_secrets:
        values = audit.masked(values)
    row = {"key": schedule.key}
    row |= {
        name: values[name]
        for name, column in COLUMNS.items()
        if name in _ALWAYS or values[name] != audit.json_value(column.get_default())
    }
    if schedule.state == Schedule.State.PAUSED:
        # A reason such as "off" would be imported as "not paused", so write "paused" instead.
        row["paused"] = schedule.state_reason if pause_reason(schedule.state_reason) else "paused"
    return row


def editable_text(schedule: Schedule) -> str:
    """Return a schedule as YAML, with defaults as comments and secrets masked.

    Without PyYAML, return JSON. A schedule defined in code has only its overridable fields, with
    the values from code as comments.
    """
    if schedule.is_in_code:
        values = {name: getattr(schedule, name) for name in OVERRIDABLE_FIELDS}
        in_code = audit.masked(schedule.overridden or {}, schedule.job)
        return _commented(audit.masked(values, schedule.job), in_code)
    (row,) = export_document([schedule], with_secrets=False)["schedules"]
    # Leave out the keys that cannot be changed in the editor.
    row = {name: value for name, value in row.items() if name not in ("key", "paused", "after")}
    defaults = {name: column.get_default() for name, column in COLUMNS.items() if name not in row}
    return _commented(row, defaults)


def _commented(row: Mapping[str, Any], others: Mapping[str, Any]) -> str:
    try:
        text = to_yaml(row)
    except ImportError:
        return json.dumps(row, indent=2, ensure_ascii=False) + "\n"
    return text + "\n" + "".join(_comment(name, value) for name, value in others.items())


def _comment(name: str, value: Any) -> str:
    column = COLUMNS[name]
    default = json.dumps(audit.json_value(value), ensure_ascii=False)
    choices = ", ".join(str(value) for value, _label in column.flatchoices)
    return f"#{name}: {default}" + (f"  # {choices}" if choices else "") + "\n"


def parse_edited(schedule: Schedule, text: str) -> ImportEntry:
    """Parse the edited result of ``editable_text()``. Raise ValueError if it is malformed."""
    row = parse_document(text)
    if row is None and schedule.is_in_code:
        row = {}  # Deleting every line resets the overrides.
    if not isinstance(row, Mapping):
        raise ValueError(_("write one field per line, for example: cron: 30 2 * * *"))
    entry = _read_entry(1, {"key": schedule.key, **row})
    # An import is cautious about removing links that a file's author may not know of.
    # link_keys=None turns that off: the edited text started out with the stored links, so every
    # missing link was removed on purpose.
    return dataclasses.replace(entry, key=schedule.key, version=schedule.version, link_keys=None)


def _export_calendar(calendar: Calendar) -> dict[str, Any]:
    return {
        "name": calendar.name,
        "timezone": calendar.timezone,
        "weekdays": calendar.weekdays,
        "days": [
            {"first": str(entry.first), "last": str(entry.last), "summary": entry.summary}
            for entry in calendar.entries.all()
        ],
    }


def to_yaml(document: Mapping[str, Any], *, unicode: bool = True) -> str:
    """Return the document as YAML. Raise ImportError where PyYAML is not installed."""
    import yaml

    class Dumper(yaml.SafeDumper):
        """A subclass, so that the representer does not affect the project's own YAML."""

    def represent_text(dumper: Dumper, text: str) -> yaml.ScalarNode:
        # Use double quotes, which escape these line breaks. Unescaped, they would be folded into
        # spaces when the YAML is read.
        style = '"' if any(each in text for each in "\x85\u2028\u2029") else None
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)

    Dumper.add_representer(str, represent_text)
    text: str = yaml.dump(
        document, Dumper=Dumper, sort_keys=False, allow_unicode=unicode, width=100
    )
    return text


def read_document(document: Any) -> list[ImportEntry]:
    """Return the schedules of a document. Raise ValueError if its outline is invalid."""
    if not isinstance(document, Mapping) or not {"schedules", "calendars"} & document.keys():
        raise ValueError(
            _(
                'the "schedules" list is missing. For an example, run: '
                "python manage.py schedulerctl export"
            )
        )
    if document.get("version", VERSION) not in (VERSION, str(VERSION)):
        message = _("unsupported version %(given).40r. This release reads version %(known)d.")
        raise ValueError(message % {"given": document["version"], "known": VERSION})
    _check_top_level(document)
    rows = _list(document, "schedules")
    if len(rows) > MAX_SCHEDULES:
        raise ValueError(_("The document has more than %d schedules. Split it.") % MAX_SCHEDULES)
    entries, malformed = [], []
    # Cache the warnings for this document only, because they are in the active language.
    warnings = functools.cache(cron_warnings)
    for number, row in enumerate(rows, 1):
        entry = _read_entry(number, row, warnings)
        # An entry counts as exported if it and its document have the keys of an export.
        if not entry.problem and {"version", "calendars"} <= {*document} and {*_ALWAYS} <= {*row}:
            entry = _as_exported(entry, row)
        entries.append(entry)
        if entry.problem:
            malformed.append(f"{entry.origin}: {entry.problem}")
        if len(malformed) > _MAX_MALFORMED:
            raise ValueError(malformed[0])
    return entries


def _as_exported(entry: ImportEntry, row: Mapping[str, Any]) -> ImportEntry:
    """Keep an exported entry's text verbatim.

    In a handwritten file, the same text would be trimmed, or read as a boolean.
    """
    paused, notes, reason = entry.paused, entry.notes, row.get("paused")
    is_text = isinstance(reason, str) and not isinstance(reason, Switch)
    if is_text and str(reason).strip().lower() not in ("", "false"):
        paused = str(reason)
        if not entry.paused:
            message = _("paused: %r is read as a reason. For an active schedule, write false.")
            notes += (message % reason,)
    links = zip(entry.starts or (), row.get("starts") or (), strict=True)
    return dataclasses.replace(
        entry,
        key=as_text(row["key"]),
        columns={**entry.columns, "name": ""} if row["name"] == "" else entry.columns,
        starts=[(event, as_text(link["key"])) for (event, _trimmed), link in links],
        paused=paused,
        notes=notes,
        is_exported=True,
    )


def top_level_warnings(document: Mapping[str, Any]) -> list[str]:
    """Return a warning if a document has descriptive keys, which an import ignores."""
    keys = [f"{key!r:.60}" for key in _other_keys(document)]
    if len(keys) > _MAX_IGNORED_KEYS:
        keys[_MAX_IGNORED_KEYS:] = ["…"]
    message = _("Ignored top-level keys: %s. Start a key with x- to hide this warning.")
    return [message % ", ".join(keys)] if keys else []


def _other_keys(document: Mapping[str, Any]) -> list[str]:
    known = {*_TOP_LEVEL_KEYS, *getattr(document, "templates", ())}
    return [key for key in document if key not in known and not key.startswith("x-")]


def _check_top_level(document: Mapping[str, Any]) -> None:
    keys = _other_keys(document)
    if misplaced := [key for key in keys if key in COLUMNS and key not in _DESCRIPTIVE_FIELDS]:
        message = _("%s cannot be set at the top level. Set it in each schedule.")
        raise ValueError(message % misplaced[0])
    if misspelt := [key for key in keys if _is_misspelt_list(document, key)]:
        raise ValueError(" ".join(unknown_keys(misspelt, _TOP_LEVEL_KEYS)))


def _is_misspelt_list(document: Mapping[str, Any], key: str) -> bool:
    rows = document[key] if isinstance(document[key], list) else ()
    has_schedules = any(isinstance(row, Mapping) and {"key", "job"} & row.keys() for row in rows)
    return bool(
        suggest_option(key[:60], _LISTS) or (has_schedules and not document.get("schedules"))
    )


def _read_entry(
    number: int, row: Any, warnings: Callable[[str], list[str]] = cron_warnings
) -> ImportEntry:
    origin = _("schedule %d") % number
    if not isinstance(row, Mapping):
        problem = _("Expected keys and values, such as %s.") % "key: nightly"
        return ImportEntry(key="", origin=origin, problem=problem)
    columns = dict(row)
    parts: dict[str, Any] = {"key": ""}
    readers = {"key": _key, "paused": pause_reason, "starts": read_links, "after": read_links}
    for name, read in readers.items():
        try:
            parts[name] = read(columns.pop(name, None))
        except ValueError as error:
            return ImportEntry(
                key=parts["key"], origin=origin, problem=field_error(Schedule, name, error)
            )
    if columns.get("name", parts["key"]) in ("", None):
        columns["name"] = parts["key"]
    timing = [name for name in KIND_BY_FIELD if columns.get(name)]
    if len(timing) == 1:
        columns.setdefault("kind", KIND_BY_FIELD[timing[0]])
    elif parts["after"] and not KIND_BY_FIELD.keys() & columns.keys():
        columns.setdefault("kind", Schedule.Kind.MANUAL.value)
    parts["link_keys"] = {"starts", "after"}.intersection(row)
    kind = str(columns.get("kind", "cron")).strip().lower()
    notes = tuple(
        _("%(name)s has no effect, because kind is %(kind).20r.") % {"name": name, "kind": kind}
        for name in timing
        if KIND_BY_FIELD[name] != kind
    )
    if kind == "cron" and isinstance(columns.get("cron"), str):
        # Ignore an invalid expression here. It is reported when the schedule is validated.
        with contextlib.suppress(TimetableError):
            notes += tuple(warnings(columns["cron"][:MAX_CRON_TEXT]))
    return ImportEntry(origin=origin, columns=columns, is_replacement=True, notes=notes, **parts)


def _key(value: object) -> str:
    if value is None:
        raise ValueError(_("A key is required."))
    return as_text(value).strip()


def pause_reason(value: object) -> str:
    """Convert the value of a "paused" key to a pause reason, or "" for an active schedule.

    The value may be a boolean or the reason itself.
    """
    with contextlib.suppress(ValueError):
        return _("paused") if parse_boolean(value) else ""
    return "" if value is None else as_text(value)


def read_links(value: Any) -> list[tuple[str, str]]:
    if not isinstance(value, list | None) or not all(
        isinstance(link, Mapping) and link.keys() == {"event", "key"} for link in value or ()
    ):
        raise ValueError(_("Expected a list such as [{event: succeeded, key: report}]."))
    return [(as_text(link["event"]).strip().lower(), _key(link["key"])) for link in value or ()]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class CalendarPlan:
    """A calendar read from a document. An import creates it only if it ``is_new``.

    Otherwise the stored calendar stays unchanged, and ``differences`` describes how the two differ.
    """

    calendar: Calendar
    events: Sequence[Event]
    is_new: bool
    differences: Sequence[str]


def plan_calendars(document: Mapping[str, Any]) -> list[CalendarPlan]:
    """Validate the calendars of a document. Raise ValueError for the first invalid one."""
    plans: dict[str, CalendarPlan] = {}
    for number, row in enumerate(_list(document, "calendars"), 1):
        try:
            plan = _plan(row)
        except ValueError as error:
            message = _("calendar %(number)d: %(problem)s")
            raise ValueError(message % {"number": number, "problem": error}) from None
        if plans.setdefault(comparable(plan.calendar.name), plan) is not plan:
            raise ValueError(_("The calendar %r appears twice.") % plan.calendar.name)
    return list(plans.values())


def create_calendars(plans: Sequence[CalendarPlan]) -> None:
    """Store the new calendars."""
    with atomic():
        for plan in plans:
            if plan.is_new:
                # Save a copy, because the plan is used again if the transaction is retried after a
                # deadlock.
                calendar = copy.copy(plan.calendar)
                calendar.save()
                calendar.replace_entries(plan.events)


def _plan(row: Any) -> CalendarPlan:
    if not isinstance(row, Mapping):
        raise ValueError(_("Expected keys and values, such as %s.") % "name: Holidays")
    calendar = Calendar(**_values(Calendar, row, ("name", "timezone", "weekdays", "days")))
    _validate(calendar)
    events = []
    for number, day in enumerate(_list(row, "days"), 1):
        try:
            events.append(_event(day))
        except ValueError as error:
            message = _("day %(number)d: %(problem)s")
            raise ValueError(message % {"number": number, "problem": error}) from None
    stored = Calendar.objects.filter(name=calendar.name).first()
    differences = _differences(stored, calendar, events) if stored else []
    return CalendarPlan(
        calendar=calendar, events=events, is_new=stored is None, differences=differences
    )


def _event(day: Any) -> Event:
    given = dict(day) if isinstance(day, Mapping) else {"first": day}
    given["last"] = given.get("last") or given.get("first")
    entry = CalendarEntry(**_values(CalendarEntry, given, ("first", "last", "summary")))
    _validate(entry)
    return Event(entry.first, entry.last, entry.summary)


def _list(mapping: Mapping[str, Any], key: str) -> list[Any]:
    value = mapping.get(key)
    if not isinstance(value, list | None):
        raise ValueError(_("%s must be a list. In YAML, start each item with a dash.") % key)
    return value or []


def _values(model: Any, row: Mapping[str, Any], keys: Sequence[str]) -> dict[str, Any]:
    if row.keys() - keys:
        raise ValueError(
            " ".join([*unknown_keys(row, keys), _("Allowed keys: %s.") % ", ".join(keys)])
        )
    values = {}
    for key in (key for key in keys if key in row and key != "days"):
        try:
            values[key] = field_value(model._meta.get_field(key), row[key])
        except ValueError as error:
            raise ValueError(f"{key}: {error}") from None
    return values


def _validate(instance: models.Model) -> None:
    try:
        instance.clean_fields(exclude=["calendar"])
        instance.clean()
    except ValidationError as error:
        problems = (
            field_error(instance, name, " ".join(texts))
            for name, texts in error.message_dict.items()
        )
        raise ValueError(" ".join(problems)) from None


def _differences(stored: Calendar, given: Calendar, events: Sequence[Event]) -> list[str]:
    differences = []
    if stored.timezone != given.timezone:
        differences.append(f"timezone: {stored.timezone or '–'} → {given.timezone or '–'}")
    if stored.weekday_numbers() != given.weekday_numbers():
        differences.append(f"weekdays: {stored.weekdays} → {given.weekdays}")
    in_file = {str(CalendarEntry(first=e.first, last=e.last, summary=e.summary)) for e in events}
    in_database = set(map(str, stored.entries.all()))
    for message, days in (
        (_("only in the file: %s"), sorted(in_file - in_database)),
        (_("only in the database: %s"), sorted(in_database - in_file)),
    ):
        if days:
            more = ["…"] if len(days) > _MAX_REPORTED_DAYS else []
            differences.append(message % ", ".join(days[:_MAX_REPORTED_DAYS] + more))
    return differences
