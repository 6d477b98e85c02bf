"""Convert the values of a document or of ``--set`` to the types of the model's fields."""

import re
from collections.abc import Collection, Mapping
from datetime import UTC, date, time, tzinfo
from typing import Any

from django.db import models
from django.utils.translation import gettext as _

from distcron_app.conf.environments import join_environments
from distcron_app.database.connection import connection
from distcron_app.database.exact_json import UNSTORABLE
from distcron_app.database.instants import InstantField
from distcron_app.errors import TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.conversion import Parameter, ValueType, short_repr
from distcron_app.jobs.option_names import suggest_option
from distcron_app.models.schedule_validation import choice_values
from distcron_app.parsing.dates import parse_date
from distcron_app.parsing.datetimes import parse_instant, parse_time
from distcron_app.parsing.durations import parse_seconds
from distcron_app.parsing.numbers import parse_boolean, parse_integer
from distcron_app.timetable.zones import parse_zone
from distcron_app.transfer.loading import Fraction, Switch

# Text fields that hold several items, and what separates them.
_SEPARATORS = {
    **dict.fromkeys(("tags", "notify", "notify_on"), " "),
    **dict.fromkeys(("cron", "retry_on", "give_up_on"), "\n"),
    "backoff_delays": ", ",
    "weekdays": ",",
}
_UNIT_SECONDS = {"seconds": 1, "minutes": 60, "days": 86_400}
# In a duration field, an integer above this is passed to the duration parser, which checks its
# range. SQLite could store such a number, but it may overflow when it is used as a duration.
_MAX_INTEGER = 2**32
_MAX_REPORTED_KEYS = 10


def field_value(field: models.Field[Any, Any], value: Any, zone: tzinfo = UTC) -> Any:
    """Return the value for a field, reading a time without an offset in ``zone``.

    Raise ValueError with the reason. Nothing is rounded or truncated.
    """
    if isinstance(value, Fraction):
        value = value.text
    is_text = isinstance(field, models.CharField | models.TextField)
    if value is None or (isinstance(value, str) and not (value if is_text else value.strip())):
        return _empty_value(field)
    if field.name == "timezone":
        try:
            return parse_zone(as_text(value))
        except TimetableError as error:
            raise ValueError(str(error.message)) from None
    if is_text or field.is_relation:
        return _text_value(field, value)
    if isinstance(field, InstantField):
        instant = parse_instant(value, zone)
        # Reject the first and last possible dates, which cannot be converted to every time zone.
        if field.name == "run_at" and instant.date() in (date.min, date.max):
            raise ValueError(_("%r is out of range. Check the year.") % instant.isoformat())
        return instant
    if isinstance(field, models.DateField):
        return parse_date(value)
    if isinstance(field, models.TimeField):
        # Read bare digits such as "09" and "2030" as a time, since in a time field they cannot be
        # an amount or a year.
        is_basic = isinstance(value, str) and re.fullmatch(r"(?:[0-5][0-9]){1,3}", value)
        return parse_time(f"T{value}" if is_basic and value < "24" else value)
    if isinstance(field, models.BooleanField):
        return parse_boolean(value)
    return _integer_value(field, value) if isinstance(field, models.IntegerField) else value


def as_text(value: object) -> str:
    """Return text, or a number as it was written. Raise ValueError for anything else."""
    if isinstance(value, bool) or not isinstance(value, str | int | Fraction):
        raise ValueError(_("Expected text, got %s. Put it in quotes.") % short_repr(value))
    text = value.text if isinstance(value, Fraction) else str(value)
    if UNSTORABLE.search(text):
        raise ValueError(_("The text contains NUL or an unpaired surrogate."))
    return text


def comparable(name: str) -> str:
    """Return a key or another unique name in the form that the database compares.

    MySQL ignores case by default, so the name is case-folded there.
    """
    return name.casefold() if connection.vendor == "mysql" else name


def unknown_keys(given: Collection[str], known: Collection[str]) -> list[str]:
    """Return a message for each unknown key, up to a limit."""
    messages = []
    for key in [key for key in given if key not in known][:_MAX_REPORTED_KEYS]:
        name = key[:60] if key.isprintable() and key == key.strip() else ascii(key[:60])
        if nearest := suggest_option(key[:60], known):
            message = _("%(name)s: unknown field. Did you mean %(nearest)s?")
            messages.append(message % {"name": name, "nearest": nearest})
        else:
            messages.append(_("%s: unknown field.") % name)
    return messages


def job_arguments(job: str, arguments: Any) -> Any:
    """Convert YAML values that could be text, numbers or booleans to the job's types.

    Raise ValueError if the job's signature does not decide between them.
    """
    parameters = registry.get(job).parameters if job in registry.names() else ()
    return _resolve(arguments, ValueType(fields=parameters))


def _resolve(value: Any, expected: ValueType) -> Any:
    if expected.recursive is not None:
        expected = expected.recursive()
    if isinstance(value, Mapping):
        types = {parameter.name: _type_of(parameter) for parameter in expected.fields}
        return {
            key: _resolve(item, types.get(key, expected.item or ValueType()))
            for key, item in value.items()
        }
    if isinstance(value, list):
        return list(map(_resolve, value, expected.item_types(), strict=False))
    if isinstance(value, Fraction):
        return value.text if expected.kind in ("str", "Path", "Decimal") else float(value)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, Switch):
        meaning = parse_boolean(value)
        if expected.kind == "json":
            message = _('%(word)s can be text or a boolean. Write "%(word)s" or %(boolean)s.')
            raise ValueError(message % {"word": value, "boolean": str(meaning).lower()})
        return meaning if expected.kind == "bool" else str(value)
    return str(value) if type(value) is int and expected.kind == "str" else value


def _type_of(parameter: Parameter) -> ValueType:
    if parameter.type.kind == "json" and isinstance(parameter.default, bool):
        return ValueType(kind="bool")
    return parameter.type


def _empty_value(field: models.Field[Any, Any]) -> Any:
    if field.null:
        return None
    if isinstance(field, models.JSONField):
        return {}
    if field.blank and field.empty_strings_allowed:
        return ""
    raise ValueError(_("The value is empty."))


def _text_value(field: models.Field[Any, Any], value: object) -> str:
    if isinstance(value, list) and field.name == "environments":
        return join_environments(map(as_text, value))
    if isinstance(value, list) and field.name in _SEPARATORS:
        return _SEPARATORS[field.name].join(map(as_text, value))
    text = as_text(value)
    if not field.choices:
        return text.strip() if field.name in ("key", "job", "queue") else text
    choices = choice_values(field)
    choice = re.sub("[ -]", "_", text.strip().lower())
    if choice not in choices:
        message = _("%(value).60r is not a valid choice. Choose one of %(allowed)s.")
        raise ValueError(message % {"value": text, "allowed": ", ".join(choices)})
    return choice


def _integer_value(field: models.Field[Any, Any], value: object) -> int:
    unit = _UNIT_SECONDS.get(field.name.rpartition("_")[2])
    if unit is None or (isinstance(value, int) and value <= _MAX_INTEGER):
        return parse_integer(value)
    count, rest = divmod(parse_seconds(value, unit=unit), unit)
    if rest:
        raise ValueError(_("%r is not a whole number.") % value)
    return count
