"""Read a job's parameters from its signature, annotations and docstring."""

import contextlib
import dataclasses
import datetime
import decimal
import enum
import inspect
import pathlib
import re
import types
import typing
import uuid
from annotationlib import Format, get_annotations
from collections.abc import Callable
from typing import Any

from distcron_app.jobs.context import JobContext
from distcron_app.jobs.conversion import Parameter, ValueType, to_json

_ARGS_HEADING = re.compile("^(?:Args|Arguments|Parameters):$")
_ARGS_ENTRY = re.compile(r"^\*{0,2}(\w+)(?:\s*\([^)]*\))?:\s*(.*)$")


_PLAIN_KINDS: dict[Any, str] = {
    str: "str",
    int: "int",
    float: "float",
    bool: "bool",
    decimal.Decimal: "Decimal",
    datetime.date: "date",
    datetime.datetime: "datetime",
    pathlib.Path: "Path",
    list: "list",
    dict: "object",
}
_OPTIONAL_KINDS: dict[Any, str] = {
    uuid.UUID: "UUID",
    datetime.time: "time",
    datetime.timedelta: "timedelta",
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Signature:
    """A job's parameters, with the context parameter and ``**kwargs`` listed separately."""

    parameters: tuple[Parameter, ...]
    context_parameter: str | None
    accepts_extra: bool


def read_signature(
    function: Callable[..., object], label: str, *, convert: bool = False
) -> Signature:
    """Inspect a job function. Raise TypeError if it cannot be called with keyword arguments.

    ``convert`` is the option of that name in ``@job``.
    """
    parameters: list[Parameter] = []
    context_parameter = None
    accepts_extra = False
    hints, help_texts = _hints(function), _parameter_help(function)
    for position, raw in enumerate(call_signature(function).parameters.values()):
        hint = hints.get(raw.name, inspect.Parameter.empty)
        if raw.kind is raw.POSITIONAL_ONLY:
            raise TypeError(
                f"Job {label!r}: parameter {raw.name!r} is positional-only, but arguments are "
                "passed by name. Remove the '/' from the signature."
            )
        if raw.kind is raw.VAR_KEYWORD:
            accepts_extra = True
        elif raw.kind is raw.VAR_POSITIONAL:
            continue  # Ignore *args, because arguments are passed only by name.
        elif _is_context(raw, hint, position):
            if context_parameter is not None:
                raise TypeError(
                    f"Job {label!r}: {context_parameter!r} and {raw.name!r} both ask for the "
                    "context. Keep one."
                )
            context_parameter = raw.name
        else:
            parameters.append(
                _parameter(raw, _value_type(hint, convert), help_texts.get(raw.name, ""))
            )
    return Signature(
        parameters=tuple(parameters),
        context_parameter=context_parameter,
        accepts_extra=accepts_extra,
    )


def call_signature(function: Callable[..., object], **options: Any) -> inspect.Signature:
    """Return the signature, even if an annotation has a name imported under TYPE_CHECKING."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF, **options)
    return inspect.signature(function, **options)


def _annotations(owner: object) -> dict[str, Any]:
    # Python 3.14 evaluates annotations when they are read. Fall back to strings if one of them has
    # an undefined name, or a lazy import that fails, as a circular one does.
    try:
        return get_annotations(owner)
    except Exception:  # noqa: BLE001 - an annotation is any expression
        return get_annotations(owner, format=Format.STRING)
    return getattr(owner, "__annotations__", {})


def _hints(function: Callable[..., object]) -> dict[str, Any]:
    with contextlib.suppress(Exception):  # An annotation is any expression.
        return typing.get_type_hints(function)
    # Resolve each annotation separately, so that a name imported under TYPE_CHECKING does not
    # invalidate the other annotations.
    names = getattr(inspect.unwrap(function), "__globals__", {})
    hints: dict[str, Any] = {}
    for name, annotation in _annotations(function).items():
        holder = types.SimpleNamespace(__annotations__={name: annotation})
        try:
            hints.update(typing.get_type_hints(holder, globalns=names))
        except Exception:  # noqa: BLE001
            hints[name] = annotation
    return hints


def _is_context(raw: inspect.Parameter, hint: object, position: int) -> bool:
    if isinstance(hint, str):
        return hint.split("|")[0].strip().rpartition(".")[2] == JobContext.__name__
    if hint is JobContext or JobContext in typing.get_args(hint):
        return True
    return position == 0 and raw.name == "ctx" and hint is raw.empty


def _parameter(raw: inspect.Parameter, value_type: ValueType, help_text: str) -> Parameter:
    is_required = raw.default is raw.empty
    if not is_required and raw.default is None:
        value_type = dataclasses.replace(value_type, is_nullable=True)
    return Parameter(
        name=raw.name,
        type=value_type,
        is_required=is_required,
        default=None if is_required else raw.default,
        help=help_text,
    )


def _value_type(hint: Any, convert: bool, parents: tuple[object, ...] = ()) -> ValueType:
    """Return the type for an annotation. ``parents`` are the enclosing record types."""
    if isinstance(hint, type) and hint in _PLAIN_KINDS:
        return ValueType(kind=_PLAIN_KINDS[hint])
    if convert and isinstance(hint, type) and hint in _OPTIONAL_KINDS:
        return ValueType(kind=_OPTIONAL_KINDS[hint])
    if typing.is_typeddict(hint) or (isinstance(hint, type) and dataclasses.is_dataclass(hint)):
        # Recursive types fall back to plain JSON.
        return ValueType() if hint in parents else _record(hint, convert, (*parents, hint))
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        return ValueType(kind="choice", choices=tuple((to_json(member), member) for member in hint))
    origin, inner = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return _value_type(inner[0], convert, parents)
    if origin is typing.Literal:
        choices = tuple((to_json(value), value) for value in inner if value is not None)
        return ValueType(kind="choice", choices=choices, is_nullable=None in inner)
    if origin is list:
        return ValueType(kind="list", item=_value_type(inner[0], convert, parents))
    if origin is dict:
        item = _value_type(inner[-1], convert, parents) if convert and inner else None
        return ValueType(kind="object", item=item)
    if origin in (typing.Union, types.UnionType) and type(None) in inner and len(inner) == 2:
        other = inner[0] if inner[1] is type(None) else inner[1]
        return dataclasses.replace(_value_type(other, convert, parents), is_nullable=True)
    return ValueType()


def _record(hint: Any, convert: bool, parents: tuple[object, ...]) -> ValueType:
    """Return the type of a dataclass or a TypedDict."""
    hints, help_texts = _hints(hint), _parameter_help(hint)
    defaults: dict[str, object] = {}
    if typing.is_typeddict(hint):
        names = list(hints)
        defaults = dict.fromkeys(name for name in names if _is_optional_key(hint, name))
    else:
        fields = [field for field in dataclasses.fields(hint) if field.init]
        names = [field.name for field in fields]
        for field in fields:
            if field.default is not dataclasses.MISSING:
                defaults[field.name] = field.default
            elif field.default_factory is not dataclasses.MISSING:
                defaults[field.name] = field.default_factory()
    parameters = (
        Parameter(
            name=name,
            type=_value_type(hints.get(name), convert, parents),
            is_required=name not in defaults,
            default=defaults.get(name),
            help=help_texts.get(name, ""),
        )
        for name in names
    )
    factory = dict if typing.is_typeddict(hint) else hint
    return ValueType(kind="record", fields=tuple(parameters), factory=factory)


def _is_optional_key(hint: Any, name: str) -> bool:
    # Check the annotation's text too, because __required_keys__ ignores NotRequired in string
    # annotations.
    annotation = _annotations(hint)[name]
    text = annotation if isinstance(annotation, str) else getattr(annotation, "__forward_arg__", "")
    return name not in hint.__required_keys__ or text.rpartition("[")[0].endswith("NotRequired")


def _parameter_help(function: Callable[..., object]) -> dict[str, str]:
    """Return help texts by parameter name from the docstring's ``Args:`` section."""
    lines = iter((inspect.getdoc(function) or "").splitlines())
    if not any(_ARGS_HEADING.match(line) for line in lines):
        return {}
    help_texts: dict[str, str] = {}
    name, entry_indent = "", 0
    for line in lines:
        indent, text = len(line) - len(line.lstrip()), line.strip()
        if not text:
            continue
        if indent == 0:
            break
        entry = _ARGS_ENTRY.match(text)
        if entry and (not name or indent <= entry_indent):
            name, entry_indent = entry[1], indent
            help_texts[name] = entry[2]
        elif name:
            help_texts[name] = f"{help_texts[name]} {text}".strip()
    return help_texts
