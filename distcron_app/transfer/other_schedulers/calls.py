"""Translate another scheduler's function call into a job and its arguments."""

import argparse
import dataclasses
import hashlib
import inspect
import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from django.core.management import BaseCommand, CommandError, get_commands, load_command_class
from django.utils.text import slugify
from django.utils.translation import gettext as _

from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import json_problem
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.conversion import to_json
from distcron_app.runtime.private_apis import has_private

MAX_ARGUMENTS_LENGTH = 65_536
_CALL_COMMAND = "django.core.management.call_command"


class UnsupportedRow(Exception):
    """A row cannot be imported. The message says why."""


@dataclasses.dataclass(slots=True, kw_only=True)
class Draft:
    """A row of another scheduler that is being translated into a schedule."""

    pk: int
    name: str
    function: str
    is_disabled: bool
    # The database's time, read once for all rows.
    read_at: datetime
    # Whether max_runs is the number of remaining runs rather than the total.
    counts_down: bool = False
    # Whether the entry is defined in the settings.
    is_static: bool = False
    # The row's values in the source, without those that change with every run. Their digest shows
    # whether the row has changed since an import.
    definition: dict[str, Any] = dataclasses.field(default_factory=dict)
    columns: dict[str, Any] = dataclasses.field(default_factory=dict)
    # Columns for a new schedule only, so that a repeated import keeps later edits.
    initial: dict[str, Any] = dataclasses.field(default_factory=dict)
    notes: list[str] = dataclasses.field(default_factory=list)
    problem: str = ""
    # True if ``problem`` only says that the entry has no work to do, so skipping it is harmless.
    is_unneeded: bool = False

    @property
    def title(self) -> str:
        """Return the row's name, or its function if it has none."""
        return self.name or self.function

    @property
    def digest(self) -> str:
        """Return a hash of the definition. Imports store it, so keep the formula stable."""
        given = {name: value for name, value in self.definition.items() if value or value == 0}
        return hashlib.sha256(json.dumps(given, sort_keys=True).encode()).hexdigest()[:32]

    def drop(self, names: Sequence[str]) -> None:
        """Add a note that these fields of the source have no equivalent and are not imported."""
        if names:
            self.notes.append(_("Not carried over: %s.") % ", ".join(names))

    def set_queue(self, name: str) -> None:
        """Use a queue or cluster name as the schedule's queue."""
        is_slug = slugify(name) == name.lower()
        self.columns["queue"] = name if is_slug else slugify(name.replace(".", "-"))
        self.notes.append(_("A node must serve the queue %s.") % self.columns["queue"])


def check_length(field: str, text: str) -> None:
    """Refuse serialized arguments that are too long to parse safely."""
    if len(text) > MAX_ARGUMENTS_LENGTH:
        message = _("%(field)s is longer than %(limit)d characters.")
        raise UnsupportedRow(message % {"field": field, "limit": MAX_ARGUMENTS_LENGTH})


def job_columns(
    function: str, args: Sequence[Any], kwargs: Mapping[str, Any], jobs: Mapping[str, str]
) -> dict[str, Any]:
    """Return ``job`` and ``arguments`` for a call. ``jobs`` maps function names to job names."""
    if function == _CALL_COMMAND and jobs.get(function, MANAGEMENT_COMMAND) == MANAGEMENT_COMMAND:
        return {"job": MANAGEMENT_COMMAND, "arguments": _command_arguments(args, dict(kwargs))}
    job = find_job(function, jobs)
    names = [parameter.name for parameter in job.parameters]
    if len(args) > len(names):
        counts = {"job": job.name, "given": len(args), "most": len(names)}
        raise UnsupportedRow(_("%(job)s takes %(most)d arguments, got %(given)d.") % counts)
    positional = dict(zip(names, args, strict=False))
    if repeated := sorted(positional.keys() & kwargs.keys()):
        raise UnsupportedRow(_("%s is given in both args and kwargs.") % repeated[0])
    # Turn a UUID or a duration into text only if the job converts its arguments back. A function
    # that used to receive such a value must not silently get text instead.
    arguments = to_json(positional | dict(kwargs), field_values=job.convert)
    if problem := json_problem(arguments):
        raise UnsupportedRow(f"arguments: {problem}")
    return {"job": job.name, "arguments": arguments}


def has_job(function: str, jobs: Mapping[str, str]) -> bool:
    """Return whether the function is mapped to a job or registered as one."""
    names = {function, function.replace(".tasks.", ".")}
    return function in (*jobs, _CALL_COMMAND) or not names.isdisjoint(registry.names())


def with_own_job(function: str, jobs: Mapping[str, str], task: object = None) -> Mapping[str, str]:
    """Return ``jobs``, plus a mapping to the only job that wraps the function under another name.

    ``task`` is the Celery task with the function's name, if any. Nothing is imported, because the
    module of a job is already loaded.
    """
    if has_job(function, jobs):
        return jobs
    module, _dot, name = function.rpartition(".")
    target = task or getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if not callable(target):
        return jobs
    target = _innermost(target)
    names = [job.name for job in registry.all_jobs() if _innermost(job.function) is target]
    return {**jobs, function: names[0]} if len(names) == 1 else jobs


def _innermost(function: Any) -> object:
    inner = inspect.unwrap(function)
    return getattr(inner, "__func__", inner)


def find_job(function: str, jobs: Mapping[str, str]) -> registry.Job:
    """Return the job that a function is mapped to or registered as. Raise UnsupportedRow."""
    # A Celery task's name includes its module, tasks.py, so also try the name without that part.
    name = jobs.get(function, function)
    if function not in jobs and name not in registry.names():
        short_name = name.replace(".tasks.", ".")
        name = short_name if short_name in registry.names() else name
    try:
        return registry.get(name)
    except UnknownJob as error:
        hint = _("Map it with --job %s=JOB") % function
        raise UnsupportedRow(f"{error} {hint}") from None


def _command_arguments(args: Sequence[Any], options: dict[str, Any]) -> dict[str, Any]:
    name, *rest = args or [options.pop("command_name", None)]
    if not isinstance(name, str) or name not in get_commands():
        raise UnsupportedRow(_("This project has no management command %.60r.") % (name,))
    words = [word for value in rest for word in _words(value)]
    if options:
        words = _with_options(name, words, options)
    return {"command": name} | ({"args": words} if words else {})


def _words(value: object) -> list[str]:
    return [str(item) for item in (value if isinstance(value, list | tuple) else [value])]


def _with_options(name: str, words: list[str], options: dict[str, Any]) -> list[str]:
    """Return a management command's ``words``, plus flags for ``call_command()`` options.

    The result is verified with the command's own parser. Raise UnsupportedRow if an option has no
    command-line form.
    """
    app = get_commands()[name]
    try:
        command = app if isinstance(app, BaseCommand) else load_command_class(app, name)
        parser = command.create_parser("", name)
    except Exception as error:  # noqa: BLE001 - importing the project's command can raise anything
        raise UnsupportedRow(f"{name}: {error}") from None
    message = _("The option %(option)s of %(command)s has no command-line form with this value.")
    main_words: list[str] = []
    sub_words: list[str] = []
    expected = {}
    if not has_private(parser, "_actions"):
        raise UnsupportedRow(message % {"option": ", ".join(options), "command": name})
    actions = list(_actions(parser, words))
    for option, value in options.items():
        if option == "skip_checks" and value:
            continue
        candidates = [pair for pair in actions if option in _option_names(pair[0])]
        spellings = ((action, is_sub, _spell(action, value)) for action, is_sub in candidates)
        action, is_sub, spelled = next((s for s in spellings if s[2] is not None), (None,) * 3)
        if action is None or spelled is None:
            raise UnsupportedRow(message % {"option": option, "command": name})
        (sub_words if is_sub else main_words).extend(spelled)
        expected[action.dest] = value
    has_subcommand = any(is_sub for _action, is_sub in actions)
    result = [*main_words, *words, *sub_words] if has_subcommand else [*words, *main_words]
    try:
        parsed = parser.parse_args(result)
    except (CommandError, SystemExit) as error:
        raise UnsupportedRow(f"{name}: {error}") from None
    for option, value in expected.items():
        if to_json(getattr(parsed, option, None)) != to_json(value):
            raise UnsupportedRow(message % {"option": option, "command": name})
    return result


def _actions(
    parser: argparse.ArgumentParser, words: Sequence[str]
) -> Iterator[tuple[argparse.Action, bool]]:
    """Yield each argparse action, and whether it belongs to a subcommand named in ``words``."""
    # argparse has no public list of actions, so use the private attribute, as call_command() does.
    for action in parser._actions:
        if isinstance(action.type, argparse.FileType):
            # Replace FileType, with which parsing would open the file and could truncate it.
            action.type = str
            action.default = None
        if action.nargs == argparse.PARSER and isinstance(action.choices, dict):
            for word in action.choices.keys() & set(words):
                yield from ((inner, True) for inner, _sub in _actions(action.choices[word], words))
        else:
            yield action, False


def _option_names(action: argparse.Action) -> set[str]:
    return {action.dest, min(action.option_strings, default="").lstrip("-").replace("-", "_")}


def _spell(action: argparse.Action, value: Any) -> list[str] | None:
    """Return the command-line words that give an argparse action this value, or None."""
    if value == action.default and not action.required:
        return []
    if not action.option_strings:
        return _words(value)
    flag = next((s for s in action.option_strings if s[:2] == "--"), action.option_strings[0])
    if isinstance(action, argparse.BooleanOptionalAction):
        return [flag if value else f"--no-{flag[2:]}"]
    if action.nargs == 0:
        is_count = action.const is None and type(value) is int and value < 100
        return [flag] * value if is_count else [flag] if value == action.const else None
    if action.nargs in (None, argparse.OPTIONAL):
        return [f"{flag}={word}" for word in _words(value)]
    return [flag, *_words(value)]
