"""Form inputs generated from a job's signature, and their conversion to JSON.

A dataclass or TypedDict gets one input per field, named like ``target.host``.

The JSON field is the source of truth: the inputs display it, and ``merge_inputs`` writes their
changes back. Three hidden inputs record the job that the inputs were built for, the JSON they
display, and the values entered for previously selected jobs.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, tzinfo
from typing import Any

from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.exact_json import same_value
from distcron_app.errors import UnknownJob
from distcron_app.forms import commands
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import (
    SIZE_LIMIT_BYTES,
    has_too_many_values,
    is_too_deep,
    parse_json,
)
from distcron_app.jobs.commands.command_names import (
    join_args,
    line_problem,
    shell_warning,
    split_args,
)
from distcron_app.jobs.commands.command_parser import describe_command
from distcron_app.jobs.conversion import TEXT_KINDS, Parameter, ValueType, to_json
from distcron_app.jobs.registry import Job
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK, allowed_tasks
from distcron_app.parsing.arguments import ambiguity, parse_argument
from distcron_app.parsing.instants import read_instant
from distcron_app.parsing.numbers import AmbiguousNumber

_BUILT_FOR, _DISPLAYED, _KEPT = "arguments_of", "arguments_shown", "arguments_kept"
# A hidden input that marks a form on which saving has been attempted. Missing required arguments
# are only reported once it is present.
_CHECKED = "arguments_checked"
# If merge_inputs() cannot apply the inputs, it stores the error message in the form data under this
# key, for refuse_conflicts() to raise. It is not a rendered input.
_REFUSAL = "arguments_refusal"
# The name of an argument's input is this prefix plus the parameter's name.
_INPUT_PREFIX = "argument."
_COMMAND_LINE = f"{_INPUT_PREFIX}args"
_YES = "true"
# The most lines that are parsed for a list argument. A longer list would exceed the size limit,
# because each item takes at least a digit and a comma.
_MAX_ITEMS = SIZE_LIMIT_BYTES // 2
# JSON that is longer than this is not parsed to fill the argument inputs. The limit leaves room for
# the largest valid arguments with their indentation.
_MAX_DISPLAYED_LENGTH = 30 * SIZE_LIMIT_BYTES
_KINDS = {
    "int": gettext_lazy("whole number"),
    "float": gettext_lazy("number"),
    "Decimal": gettext_lazy("decimal number"),
    "date": gettext_lazy("date"),
    "datetime": gettext_lazy("date and time, in the schedule's time zone"),
    "UUID": "UUID",
    "time": gettext_lazy("time of day"),
    "timedelta": gettext_lazy("duration, such as 90m or 2h"),
    "Path": gettext_lazy("path"),
    "list": gettext_lazy("one per line"),
    "object": gettext_lazy("JSON object"),
    "record": gettext_lazy("JSON object"),
}
_MULTILINE_KINDS = ("list", "object", "record", "json")
_MISSING = sentinel("_MISSING")


@dataclass(frozen=True, slots=True, kw_only=True)
class ArgumentInput:
    """The input for one argument. ``control`` is "text", "date", "area", "choice" or "check"."""

    name: str
    label: str
    control: str
    text: str
    kind: str
    help: str
    problem: str
    options: Sequence[tuple[str, str]] = ()
    default: str = ""
    is_required: bool = False
    is_secret: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ArgumentsPanel:
    """The visible and hidden inputs for a job's arguments.

    ``needs_json`` is set if the JSON holds something that no input displays.
    """

    job: Job | None
    summary: str
    inputs: list[ArgumentInput]
    hidden: dict[str, str]
    needs_json: bool


def format_json(arguments: object) -> str:
    """Return arguments as indented JSON.

    Very deeply nested arguments are not indented, because that would multiply their size.
    """
    return json.dumps(arguments, ensure_ascii=False, indent=None if is_too_deep(arguments) else 2)


def merge_inputs(data: QueryDict, zone: tzinfo) -> None:
    """Write the values of the argument inputs into ``data["arguments"]``.

    If the user edited the JSON too, both edits apply. If they conflict, the error is stored in
    ``data`` for ``refuse_conflicts()`` to raise. If another job was selected, that job gets the
    arguments that it accepts. The rest are kept in a hidden input, in case the user switches back.
    """
    edited = _parse_object(data.get("arguments") or "{}")
    shown = _parse_object(data.get(_DISPLAYED, ""))
    if _BUILT_FOR not in data or edited is None or shown is None:
        return
    if not same_value(edited, shown):
        if data[_BUILT_FOR] == data.get("job"):
            _merge_with_json(data, shown, edited, zone)
        return
    before, selected = _find_job(data[_BUILT_FOR]), _find_job(data.get("job"))
    try:
        arguments = _read_panel(edited, data, zone)
    except AmbiguousNumber as error:
        arguments, data[_REFUSAL] = edited, str(error)
    if selected is not None and selected is not before:
        known = set() if before is None else {each.name for each in before.parameters}
        kept = _parse_object(data.get(_KEPT, "")) or {}
        merged = {name: kept[name] for name in kept if name not in known} | arguments
        data[_KEPT] = json.dumps(merged)
        arguments = {
            each.name: merged[each.name] for each in selected.parameters if each.name in merged
        }
    if command := commands.command_name(data.get("job", "")):
        arguments["command"] = command
    data["arguments"] = format_json(arguments)


def refuse_conflicts(data: Mapping[str, Any]) -> None:
    """After ``merge_inputs()``, raise ValidationError if it could not apply an input."""
    if message := data.get(_REFUSAL):
        raise ValidationError(message, code="conflict")


def options_warning(data: Mapping[str, Any]) -> str:
    """Return a warning if the posted options of a command have shell syntax.

    Stored options cause no warning, because their input shows them in single quotes.
    """
    choice = data.get(_BUILT_FOR, "")
    is_in_use = commands.command_name(choice) and data.get("job", choice) == choice
    return shell_warning(data.get(_COMMAND_LINE, "")) if is_in_use else ""


def build_panel(data: Mapping[str, Any], *, is_checked: bool = False) -> ArgumentsPanel:
    """Return the inputs for the selected job, filled from the JSON in ``data``.

    If the JSON is invalid, or the inputs could not be merged into it, the inputs keep what was
    typed. Missing arguments are reported only after a save attempt.
    """
    text = data.get("arguments") or "{}"
    entered = None if _REFUSAL in data else _parse_object(text)
    if entered is None:
        text = data.get(_DISPLAYED) or "{}"
    arguments = _parse_object(text) or {}
    choice = data.get("job") or ""
    job = _find_job(choice)
    names = {each.name for each in job.parameters} if job else set()
    is_checked = is_checked or _CHECKED in data
    hidden = {_BUILT_FOR: choice if job else "", _DISPLAYED: text, _KEPT: data.get(_KEPT, "")}
    if command := commands.command_name(choice):
        summary, usage = describe_command(command)
        inputs = [_command_line_input(arguments.get("args"), usage)]
    else:
        # Look up the job's summary in the translations, because the project's catalogue may have
        # it.
        summary = _(job.summary) if job and job.summary else ""
        inputs = [*_inputs(job.parameters, arguments, is_checked)] if job else []
    is_oversized = len(data.get("arguments") or "") > _MAX_DISPLAYED_LENGTH
    if entered is None and data.get(_BUILT_FOR) == choice and not is_oversized:
        inputs = [replace(each, text=_posted_text(each, data), problem="") for each in inputs]
    if choice == CELERY_TASK:
        inputs[0] = _task_input(inputs[0])
    return ArgumentsPanel(
        job=job,
        summary=summary,
        inputs=inputs,
        hidden=hidden | ({_CHECKED: "1"} if is_checked else {}),
        needs_json=entered is None
        or not entered.keys() <= names
        or bool(job and job.accepts_extra),
    )


def _merge_with_json(
    data: QueryDict, shown: dict[str, Any], edited: dict[str, Any], zone: tzinfo
) -> None:
    panel = build_panel({"job": data[_BUILT_FOR], "arguments": data[_DISPLAYED]})
    if any(each.name not in data for each in panel.inputs if each.control != "check"):
        # A script has posted only the JSON. Skip the merge, which would read a missing checkbox as
        # unchecked.
        return
    rendered = {each.name: each.text for each in panel.inputs}
    posted = {each.name: _posted_text(each, data) for each in panel.inputs}
    untouched = _read_panel(shown, panel.hidden | rendered, zone)
    try:
        typed = _read_panel(shown, panel.hidden | posted, zone)
        if (merged := merge_edits(shown, untouched, typed, edited)) is not edited:
            data["arguments"] = format_json(merged)
    except AmbiguousNumber as error:
        data[_REFUSAL] = str(error)
    except Conflict as conflict:
        message = _("“%s” has one value in its field and another in the JSON. Make them agree.")
        data[_REFUSAL] = message % conflict


def _posted_text(shown: ArgumentInput, data: Mapping[str, Any]) -> str:
    # A missing checkbox is unchecked. Any other missing input keeps its displayed value.
    return str(data.get(shown.name, "false" if shown.control == "check" else shown.text))


def _read_panel(shown: dict[str, Any], data: Mapping[str, Any], zone: tzinfo) -> dict[str, Any]:
    """Return a copy of the arguments ``shown``, updated from the posted inputs in ``data``."""
    arguments = dict(shown)
    if commands.command_name(data[_BUILT_FOR]):
        _read_command_line(arguments, data)
    elif job := _find_job(data[_BUILT_FOR]):
        _read_inputs(job.parameters, arguments, data, zone)
    return arguments


def _task_input(text_input: ArgumentInput) -> ArgumentInput:
    """Turn the input for a Celery task's name into a select of the allowed tasks.

    The current value remains a choice even if it is not allowed, so that validation can explain
    why.
    """
    names = dict.fromkeys([*allowed_tasks(), text_input.text])
    return replace(text_input, control="choice", options=[(name, name) for name in names if name])


def _command_line_input(args: Any, usage: str) -> ArgumentInput:
    line = join_args(args)
    return ArgumentInput(
        name=_COMMAND_LINE,
        label="args",
        control="area",
        text=line,
        kind=_("as on the command line, for example --verbosity 2"),
        help=_("Usage: %s") % usage if usage else "",
        problem=line_problem(line),
    )


def _read_command_line(arguments: dict[str, Any], data: Mapping[str, Any]) -> None:
    """Update ``arguments["args"]`` if the input for a command's options has changed.

    A line that cannot be split into arguments is stored as text, so that validation rejects it.
    """
    line = data.get(_COMMAND_LINE, "").replace("\r\n", "\n")
    if line.splitlines() == join_args(arguments.get("args")).splitlines():
        return
    if line.strip():
        arguments["args"] = split_args(line) or line
    else:
        arguments.pop("args", None)


def _find_job(name: Any) -> Job | None:
    try:
        return registry.get(commands.job_name(str(name or "")))
    except UnknownJob:
        return None


def _parse_object(text: str) -> dict[str, Any] | None:
    if len(text) > _MAX_DISPLAYED_LENGTH:
        return None
    try:
        value = parse_json(text)
    except ValueError, RecursionError:
        return None
    return value if isinstance(value, dict) else None


def _read_inputs(
    parameters: Iterable[Parameter],
    arguments: dict[str, Any],
    data: Mapping[str, Any],
    zone: tzinfo,
    prefix: str = _INPUT_PREFIX,
) -> dict[str, Any]:
    """Return the arguments updated from their inputs. Unchanged inputs have no effect."""
    for parameter in parameters:
        name, control = parameter.name, _control(parameter, arguments)
        if control == "record":
            before = arguments.get(name) or {}
            fields = _fields(parameter, arguments)
            inner = _read_inputs(fields, dict(before), data, zone, f"{prefix}{name}.")
            if inner or parameter.is_required:
                arguments[name] = inner
            elif before:
                del arguments[name]
            continue
        entered = data.get(prefix + name, "" if control != "check" else "false")
        entered = entered.replace("\r\n", "\n")
        shown = _input_text(parameter, arguments)
        if entered == shown and not _is_unset_checkbox(parameter, arguments):
            continue
        _refuse_ambiguous(prefix + name, parameter.type, entered, shown)
        if entered:
            arguments[name] = _parse_value(parameter.type, entered, zone)
        else:
            arguments.pop(name, None)
    return arguments


def _refuse_ambiguous(name: str, type_: ValueType, entered: str, shown: str) -> None:
    """Raise AmbiguousNumber if a newly typed number's separator could be read in two ways.

    A point or comma may be a decimal mark or may group thousands. ``entered`` is the posted text,
    and ``shown`` the text that the form displayed. Unchanged lines are exempt, because the form
    always uses a point as the decimal mark.
    """
    kind = (type_.item or ValueType()).kind if type_.kind == "list" else type_.kind
    displayed = set(shown.splitlines())
    for line in entered.splitlines()[:_MAX_ITEMS]:
        if line.strip() not in displayed and (problem := ambiguity(kind, line)):
            raise AmbiguousNumber(f"{name.removeprefix(_INPUT_PREFIX)}: {problem}")


def _is_unset_checkbox(parameter: Parameter, arguments: Mapping[str, Any]) -> bool:
    """Return whether the parameter is a required checkbox that has no value yet.

    Leaving such a box unchecked must store False, although the input has not changed.
    """
    is_missing = parameter.is_required and parameter.name not in arguments
    return is_missing and _control(parameter, arguments) == "check"


def _fields(parameter: Parameter, arguments: Mapping[str, Any]) -> Iterator[Parameter]:
    """Yield the fields of a dataclass or TypedDict parameter.

    If the parameter is optional and has no value, none of its fields is required.
    """
    is_present = parameter.is_required or bool(arguments.get(parameter.name))
    for field in parameter.type.fields:
        yield replace(field, is_required=field.is_required and is_present)


def _inputs(
    parameters: Iterable[Parameter],
    arguments: Mapping[str, Any],
    is_checked: bool,
    prefix: str = "",
) -> Iterator[ArgumentInput]:
    for parameter in parameters:
        if _control(parameter, arguments) == "record":
            inner = arguments.get(parameter.name) or {}
            fields = _fields(parameter, arguments)
            yield from _inputs(fields, inner, is_checked, f"{prefix}{parameter.name}.")
        else:
            yield _input(parameter, arguments, is_checked, prefix)


def _input(
    parameter: Parameter, arguments: Mapping[str, Any], is_checked: bool, prefix: str
) -> ArgumentInput:
    return ArgumentInput(
        name=_INPUT_PREFIX + prefix + parameter.name,
        label=prefix + parameter.name,
        control=_control(parameter, arguments),
        text=_input_text(parameter, arguments),
        kind=str(_KINDS.get(parameter.type.kind, "")),
        options=_options(parameter.type),
        help=_(parameter.help) if parameter.help else "",
        default=_default(parameter),
        is_required=parameter.is_required,
        is_secret=parameter.is_secret,
        problem=_problem(parameter, arguments, is_checked),
    )


def _default(parameter: Parameter) -> str:
    """Return the default value for display."""
    value = to_json(parameter.default)
    if parameter.is_required or value in (None, ""):
        return ""
    if parameter.is_secret:
        return MASK
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)


def _problem(parameter: Parameter, arguments: Mapping[str, Any], is_checked: bool) -> str:
    if parameter.name not in arguments:
        return _("is required.") if parameter.is_required and is_checked else ""
    value = arguments[parameter.name]
    try:
        parameter.type.convert(value)
    except ValueError as error:
        return "" if value == MASK else str(error)
    return ""


def _control(parameter: Parameter, arguments: Mapping[str, Any]) -> str:
    """Return the kind of input, such as "text" or "check", that can show the current value.

    A browser drops a value that does not fit its control, so such a value gets a text input.
    "record" means a dataclass or TypedDict that gets one input per field.
    """
    kind, value = parameter.type.kind, arguments.get(parameter.name)
    if kind == "record" and _shows_fields(parameter, arguments):
        return "record"
    if kind == "bool" and not parameter.type.is_nullable:
        return "check" if value is None or isinstance(value, bool) else "text"
    if kind in ("bool", "choice"):
        texts = [text for text, _label in _options(parameter.type)]
        return (
            "choice" if value is None or _format_value(parameter.type, value) in texts else "text"
        )
    if kind in _MULTILINE_KINDS or (isinstance(value, str) and "\n" in value):
        return "area"
    return "date" if kind == "date" and (value is None or _is_date(value)) else "text"


def _shows_fields(parameter: Parameter, arguments: Mapping[str, Any]) -> bool:
    """Return whether a dataclass or TypedDict parameter can be shown as one input per field.

    It cannot if its value has unknown keys, or if it is omitted and has a default other than None.
    """
    if parameter.name not in arguments:
        return parameter.is_required or parameter.default is None
    value = arguments[parameter.name]
    return isinstance(value, dict) and value.keys() <= {each.name for each in parameter.type.fields}


def _is_date(value: object) -> bool:
    try:
        return isinstance(value, str) and date.fromisoformat(value).isoformat() == value
    except ValueError:
        return False


def _options(type_: ValueType) -> list[tuple[str, str]]:
    if type_.kind == "bool":
        return [(_YES, _("yes")), ("false", _("no"))]
    return [(json.dumps(form), str(form)) for form, _member in type_.choices]


def _input_text(parameter: Parameter, arguments: Mapping[str, Any]) -> str:
    """Return the text of the input, which is empty if the default applies."""
    if parameter.name in arguments:
        return _format_value(parameter.type, arguments[parameter.name])
    if _control(parameter, arguments) == "check":
        return _format_value(parameter.type, bool(parameter.default))
    return ""


def _format_value(type_: ValueType, value: Any) -> str:
    if value is None:
        return ""
    if type_.kind == "list" and isinstance(value, list) and type_.item is not None:
        lines = [_format_value(type_.item, item) for item in value]
        if all(line and "\n" not in line for line in lines) and lines:
            return "\n".join(lines)
    if isinstance(value, str) and type_.kind != "choice" and not _reads_as_json(type_, value):
        return value
    return json.dumps(value, ensure_ascii=False)


def _reads_as_json(type_: ValueType, text: str) -> bool:
    """Return whether a string value, shown without quotes, would be read back as JSON.

    For example, the string "5" would become a number, so its input must show it in quotes.
    """
    if type_.kind in TEXT_KINDS or has_too_many_values(text):
        return False
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return False
    return True


def _parse_value(type_: ValueType, text: str, zone: tzinfo) -> Any:
    """Parse the text of an input. Invalid text is returned unchanged, to fail validation."""
    if type_.kind == "datetime":
        try:
            return read_instant(text, zone).astimezone(zone).isoformat()
        except ValueError, OverflowError:
            return text
    if (scalar := parse_argument(type_.kind, text, zone)) is not None:
        return scalar
    if type_.kind in TEXT_KINDS or text == MASK or has_too_many_values(text):
        return text
    try:
        value = json.loads(text)
    except ValueError, RecursionError:
        value = text
    if type_.kind == "list" and not isinstance(value, list):
        lines = list(filter(None, map(str.strip, text.splitlines())))
        if len(lines) > _MAX_ITEMS:
            return text
        return [_parse_value(type_.item or ValueType(), line, zone) for line in lines]
    return value


class Conflict(Exception):
    """The two edits gave a value different contents. The message is its dotted path."""


def merge_edits(shown: Any, untouched: Any, typed: Any, edited: Any, *path: str) -> Any:
    """Merge the edits made in the argument inputs with those made in the JSON.

    The JSON went from ``shown`` to ``edited``, and the inputs from ``untouched`` to ``typed``. The
    two starting points differ if, for example, a required checkbox has no value yet. Raise Conflict
    if both changed the same value differently. ``path`` locates that value during recursion.
    """
    if _is_same(edited, shown):
        return typed
    if _is_same(typed, untouched) or _is_same(typed, edited):
        return edited
    if not (isinstance(typed, dict) and isinstance(edited, dict)):
        raise Conflict(".".join(path))
    versions = [
        each if isinstance(each, dict) else {} for each in (shown, untouched, typed, edited)
    ]
    merged = {}
    for name in edited | typed:
        value = merge_edits(*(each.get(name, _MISSING) for each in versions), *path, name)
        if value is not _MISSING:
            merged[name] = value
    return merged


def _is_same(one: Any, other: Any) -> bool:
    if one is _MISSING or other is _MISSING:
        return one is other
    return same_value(one, other)
