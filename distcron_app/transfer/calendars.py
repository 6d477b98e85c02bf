"""The calendars of a document: validate them, create new ones and compare existing ones."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from django.core.exceptions import ValidationError
from django.db import models
from django.utils.translation import gettext as _

from distcron_app.db import atomic
from distcron_app.formatting import field_error
from distcron_app.models import Calendar, CalendarEntry
from distcron_app.timetable.events import Event
from distcron_app.transfer.values import comparable, field_value, unknown_keys

_MAX_REPORTED_DAYS = 10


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
        differences.append(f"timezone: {stored.timezone} → {given.timezone}")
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
