"""Convert job arguments between JSON and the Python types of their annotations.

=====================  =======================================  ====================
annotation             JSON form                                value the job gets
=====================  =======================================  ====================
str, bool              the same                                 the same
int                    whole number (true is not one)           int
float                  number                                   float
Decimal                "12.50" or a number                      Decimal
date                   "2026-01-31"                             date
datetime               "2026-01-31T08:00:00+07:00"              aware datetime
Path                   "exports/daily.csv"                      Path
UUID (*)               "5f0c…"                                  UUID
time (*)               "08:30:00"                               time
timedelta (*)          "P1DT02H00M00S", or seconds              timedelta
Enum                   the member's value, or its name where    the member
                       the value is not a string or number
Literal                one of the values                        the value
list[X]                list of X                                list
dict                   object                                   dict
dataclass              object with its fields                   an instance of it
TypedDict              object with its keys                     dict
X | None               X or null                                X or None
anything else, none    any JSON                                 the JSON value
=====================  =======================================  ====================

(*) Only with ``@job(convert=True)``, which also converts the values of ``dict[str, X]``. Otherwise
these count as "anything else", and the job receives them as text.
"""

import contextlib
import dataclasses
import datetime
import decimal
import enum
import itertools
import json
import pathlib
import reprlib
import uuid
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from django.utils.dateparse import parse_duration
from django.utils.duration import duration_iso_string
from django.utils.functional import Promise
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.jobs.secrets.secret_patterns import is_secret_name

_SHORT = reprlib.Repr(maxstring=60, maxother=60, maxlong=60)

# The kinds whose values are entered as plain text rather than as JSON.
TEXT_KINDS = ("str", "Path", "Decimal", "date", "datetime", "UUID", "time", "timedelta")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ValueType:
    """The type of an argument. ``choices`` holds (JSON value, Python value) pairs.

    A record (dataclass or TypedDict) is built by passing its ``fields`` to ``factory``. A type with
    a ``problem`` refuses its values with that message. Where a type contains itself, it is entered
    as JSON, and ``recursive`` returns the type that converts it. A tuple of a fixed length is also
    entered as JSON, and has the type of each item in ``positions``.
    """

    kind: str = "json"
    is_nullable: bool = False
    choices: tuple[tuple[object, object], ...] = ()
    item: ValueType | None = None
    positions: tuple[ValueType, ...] = ()
    fields: tuple[Parameter, ...] = ()
    factory: Callable[..., object] = dict
    problem: Promise | str | None = None
    recursive: Callable[[], ValueType] | None = None

    def convert(self, value: object) -> Any:
        """Convert a JSON value to Python. Raise ValueError with a message for the user."""
        if value is None and self.is_nullable:
            return None
        if self.problem is not None:
            raise ValueError(str(self.problem))
        if self.recursive is not None:
            return self.recursive().convert(value)
        return _CONVERTERS["list" if self.positions else self.kind](value, self)

    def item_types(self) -> Iterator[ValueType]:
        """Yield the type of each item of a list, without end."""
        return itertools.chain(self.positions, itertools.repeat(self.item or ValueType()))

    def problems(self, path: str) -> Iterator[tuple[str, object]]:
        """Yield the path and the message of each part of this type that refuses its values."""
        if self.problem is not None:
            yield path, self.problem
        for item in filter(None, (self.item, *self.positions)):
            yield from item.problems(path)
        for field in self.fields:
            yield from field.type.problems(f"{path}.{field.name}")

    def without_factories(self) -> ValueType:
        """Return this type with dictionaries for its records, whose classes are the project's."""
        item = self.item and self.item.without_factories()
        fields = tuple(each.without_factories() for each in self.fields)
        positions = tuple(each.without_factories() for each in self.positions)
        return dataclasses.replace(
            self, item=item, positions=positions, fields=fields, factory=dict, recursive=None
        )


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Parameter:
    """A job parameter or record field. ``default`` is ignored if ``is_required``."""

    name: str
    type: ValueType
    is_required: bool
    default: object = None
    help: str = ""
    # True or False if @job(secret=..., not_secret=...) lists the parameter. With None, the
    # parameter is secret if its name looks like that of a secret.
    declared_secret: bool | None = None

    @property
    def is_secret(self) -> bool:
        """Whether values must be masked."""
        return is_secret_name(self.name) if self.declared_secret is None else self.declared_secret

    def without_factories(self) -> Parameter:
        return dataclasses.replace(self, type=self.type.without_factories())


def to_json(value: object, *, field_values: bool = True) -> Any:
    """Convert a Python value to JSON: the inverse of ``ValueType.convert``.

    Without ``field_values``, a UUID, time, timedelta or lazy text is returned unchanged.
    """

    def inner(item: object) -> Any:
        return to_json(item, field_values=field_values)

    if isinstance(value, enum.Enum):
        return value.value if isinstance(value.value, str | int | float) else value.name
    if isinstance(value, datetime.date):
        return value.isoformat()
    if isinstance(value, decimal.Decimal | pathlib.PurePath):
        return str(value)
    if isinstance(value, list | tuple):
        return list(map(inner, value))
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {
            field.name: inner(getattr(value, field.name))
            for field in dataclasses.fields(value)
            if field.init
        }
    if isinstance(value, Mapping):
        return {
            (_field_text(key) if field_values else key): inner(item) for key, item in value.items()
        }
    return _field_text(value) if field_values else value


def _field_text(value: object) -> object:
    """Return a UUID, lazy string, time or timedelta as text, and other values unchanged.

    The format is that of Django's JSON encoder, but keeps all microseconds.
    """
    if isinstance(value, uuid.UUID | Promise):
        return str(value)
    if isinstance(value, datetime.time):
        return value.isoformat()
    return duration_iso_string(value) if isinstance(value, datetime.timedelta) else value


def short_repr(value: object) -> str:
    """Return a truncated ``repr`` for error messages."""
    return _SHORT.repr(value)


def _scalar(
    types: Any, message: Any, parse: Callable[[Any], object] = lambda value: value
) -> Callable[[Any, ValueType], Any]:
    """Return a converter that accepts a JSON value of these ``types`` if ``parse`` does."""

    def convert(value: object, _type: ValueType) -> object:
        # True is an int in Python, but not a number in JSON.
        if isinstance(value, types) and isinstance(value, bool) == (types is bool):
            with contextlib.suppress(ValueError, ArithmeticError):
                return parse(value)
        raise ValueError(message % short_repr(value))

    return convert


def _finite_decimal(value: float | str) -> decimal.Decimal:
    if not (number := decimal.Decimal(str(value))).is_finite():
        raise ValueError(value)
    return number


def _aware_datetime(text: str) -> datetime.datetime:
    if (parsed := datetime.datetime.fromisoformat(text)).utcoffset() is None:
        raise ValueError(text)
    return parsed


def _duration(value: float | str) -> datetime.timedelta:
    if not isinstance(value, str):
        return datetime.timedelta(seconds=float(value))
    # Reject text that Django would misread: it takes "01:30" as 90 seconds, and "P" as zero.
    is_clear = value.count(":") != 1 and any(map(str.isdigit, value))
    if not is_clear or (duration := parse_duration(value)) is None:
        raise ValueError(value)
    return duration


def _to_choice(value: object, type_: ValueType) -> object:
    for form, member in type_.choices:
        # Compare the types too, because True == 1 in Python but not in JSON.
        if type(form) is type(value) and form == value:
            return member
    allowed = ", ".join(json.dumps(form, ensure_ascii=False) for form, _member in type_.choices)
    raise ValueError(
        _("must be one of %(allowed)s, got %(value)s.")
        % {"allowed": allowed, "value": short_repr(value)}
    )


def _to_list(value: object, type_: ValueType) -> list[Any]:
    if not isinstance(value, list):
        raise ValueError(_("must be a list such as [1, 2], got %s.") % short_repr(value))
    if type_.positions and len(value) != len(type_.positions):
        message = _("must be a list of length %(length)s, got %(value)s.")
        raise ValueError(message % {"length": len(type_.positions), "value": short_repr(value)})
    converted = []
    for position, (each, item) in enumerate(zip(value, type_.item_types(), strict=False), start=1):
        try:
            converted.append(item.convert(each))
        except ValueError as error:
            message = _("item %(position)s: %(problem)s")
            raise ValueError(message % {"position": position, "problem": error}) from error
    return converted


def _to_object(value: object, type_: ValueType) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ValueError(_('must be an object such as {"size": 5}, got %s.') % short_repr(value))
    if type_.item is None:
        return value
    return {name: _entry(short_repr(name), each, type_.item) for name, each in value.items()}


def _entry(label: str, value: object, type_: ValueType) -> Any:
    try:
        return type_.convert(value)
    except ValueError as error:
        raise ValueError(f"{label}: {error}") from error


def _to_record(value: object, type_: ValueType) -> object:
    data, known = _to_object(value, type_), {each.name: each for each in type_.fields}
    converted: dict[str, Any] = {}
    for name, each in data.items():
        if name not in known:
            allowed = ", ".join(known) or _("none")
            message = _("%(name)s: unknown field. Allowed: %(allowed)s.")
            raise ValueError(message % {"name": short_repr(name), "allowed": allowed})
        converted[name] = _entry(name, each, known[name].type)
    for field in type_.fields:
        if field.is_required and field.name not in data:
            problem = _("is required.") if field.type.problem is None else field.type.problem
            raise ValueError(f"{field.name}: {problem}")
    return type_.factory(**converted)


_CONVERTERS: dict[str, Callable[[Any, ValueType], Any]] = {
    "str": _scalar(str, gettext_lazy("must be text, got %s.")),
    "int": _scalar(int, gettext_lazy("must be a whole number such as 5, got %s.")),
    "float": _scalar(int | float, gettext_lazy("must be a number such as 2.5, got %s."), float),
    "bool": _scalar(bool, gettext_lazy("must be true or false, got %s.")),
    "Decimal": _scalar(
        int | float | str,
        gettext_lazy('must be a decimal number such as "12.50", got %s.'),
        _finite_decimal,
    ),
    "date": _scalar(
        str,
        gettext_lazy('must be a date such as "2026-01-31", got %s.'),
        datetime.date.fromisoformat,
    ),
    "datetime": _scalar(
        str,
        gettext_lazy(
            'must be a date and time with an offset such as "2026-01-31T08:00:00+07:00", got %s.'
        ),
        _aware_datetime,
    ),
    "UUID": _scalar(str, gettext_lazy("must be a UUID, got %s."), uuid.UUID),
    "time": _scalar(
        str, gettext_lazy('must be a time such as "08:30", got %s.'), datetime.time.fromisoformat
    ),
    "timedelta": _scalar(
        int | float | str,
        gettext_lazy('must be a duration such as "PT1H30M" or a number of seconds, got %s.'),
        _duration,
    ),
    "Path": _scalar(str, gettext_lazy("must be text, got %s."), pathlib.Path),
    "choice": _to_choice,
    "list": _to_list,
    "object": _to_object,
    "record": _to_record,
    "json": lambda value, _type: value,
}
