"""Translate a crontab command into jobs: management commands, a program or a shell script."""

import dataclasses
import posixpath
import re
import shlex
import shutil
import string
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.management import get_commands
from django.utils.translation import gettext as _

from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.commands.shell_environment import HOME
from distcron_app.timetable.crontab import CrontabLine
from distcron_app.transfer.crontab.shell_syntax import (
    MAX_WORD_LENGTH,
    UNKNOWN,
    BeyondLimit,
    NeedsShell,
    ShellSyntaxError,
    SimpleCommand,
    expand,
    simple_commands,
    tokenize,
)
from distcron_app.transfer.crontab.wrappers import LOCK_PROGRAMS, Wrapped, unwrap

CRON_PATH = "/usr/bin:/bin"
ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=", re.ASCII)
SHELL_WORDS = frozenset(
    {"if", "then", "elif", "else", "fi", "for", "while", "until", "do", "done", "case", "esac"}
    | {"cd", "pushd", "popd", "export", "source", ".", "set", "unset", "umask", "ulimit", "exec"}
    | {"eval", "exit", "read", "trap", "wait", "command", "test", "[", "[[", "{", "}", "!", ":"}
    | {"workon", "deactivate"}
)
# Bounds on the work for one line. A longer command is left to a shell.
_MAX_WORDS = 500
_MAX_LENGTH = 2 * MAX_WORD_LENGTH
_MAX_STEPS = 20
_MAX_WRAPPERS = 40
# These variables configure cron, not the command.
_CRON_VARIABLES = frozenset({"SHELL", "MAILTO", "MAILFROM", "CRON_TZ", "RANDOM_DELAY"})
# These variables only serve to find and start the project, which a node has already done.
_STARTUP_VARIABLES = frozenset({"PATH", "HOME", "VIRTUAL_ENV", "PYTHONUNBUFFERED"})
_LOG_FILTERS = frozenset({"logger", "tee", "ts", "cat", "systemd-cat", "cronolog", "rotatelogs"})
_LOG_FILE = re.compile(r"^/dev/|^/proc/|(?<![a-z])log|\.(out|err)$", re.IGNORECASE)
_DATA_FILE = re.compile(r"\.(jsonl?|csv|tsv|xml|sql|html?|ya?ml|gz|dump|ics|pdf|prom)$")
_PYTHON = re.compile(r"(python|pypy)[\d.]*|\0")
_SCRIPTS = frozenset({"manage.py", "django-admin", "django-admin.py"})
_MODULES = frozenset({"django", "manage"})
_SCRIPT_BYTES = 65_536


class ProgramNotFound(NeedsShell):
    """The program has no absolute path and is not on the crontab's PATH."""


@dataclasses.dataclass(frozen=True, slots=True)
class Step:
    """One job of a line. ``operator`` (``&&``, ``||`` or ``;``) joins it to the previous one.

    ``wrappers`` are the calls of ``flock`` and ``timeout`` around it, outermost first.
    """

    job: str
    arguments: dict[str, Any]
    operator: str = ";"
    wrappers: Sequence[Wrapped] = ()
    policies: Mapping[str, Any] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True, slots=True)
class Translation:
    """One way to run a line, with notes on how it differs from cron."""

    steps: Sequence[Step]
    notes: Sequence[str] = ()
    manage_path: str = ""


def as_management_commands(line: CrontabLine) -> Translation | None:
    """Return the ``manage.py`` calls of a line, or None if the line does not start with one.

    Raise NeedsShell if the line starts with such a call, but would behave differently without a
    shell.
    """
    reader = _ManagementReader(line)
    try:
        reader.read(line.command, ";", ())
    except ShellSyntaxError:
        return None
    except NeedsShell:
        if reader.manage_path:
            raise
        return None
    if not reader.steps:
        return None
    if line.given is not None:
        raise NeedsShell("%")
    return Translation(reader.steps, reader.all_notes(), reader.manage_path)


def as_program(line: CrontabLine) -> Translation:
    """Translate a line that runs one program without a shell, or raise NeedsShell.

    The line must have the form ``[cd DIRECTORY &&] [NAME=value] program arguments``.
    """
    if line.given is not None:
        raise NeedsShell("%")
    if "BASH_ENV" in line.variables and line.variables.get("SHELL", "").endswith("bash"):
        raise NeedsShell("BASH_ENV")
    state = _ShellState(line)
    *leading, last = commands = simple_commands(line.command)
    for command in commands:
        if command.redirects:
            raise NeedsShell(command.redirects[0][0])
    for command, following in zip(leading, commands[1:], strict=True):
        if command.words[0] != "cd" or following.operator not in ("&&", ";"):
            raise NeedsShell(following.operator)
        state.change_directory(state.expand(command.words))
    return Translation([state.program(last, ";")])


def as_shell_script(line: CrontabLine) -> Translation:
    """Return the line as a script for the crontab's shell."""
    tokens, notes = list(tokenize(line.command)), []
    if tokens[-1].text == "&":
        tokens.pop()
    script = line.command[: tokens[-1].end]
    if any(token.text == "&" for token in tokens):
        script = f"trap wait EXIT; {script}"
        notes.append(_("The run waits for background commands, but stops any that detach."))
    if line.given is not None:
        script = f"printf '%s\\n' {shlex.join(line.given)} | ( {script} )"
        notes.append(_("The text after the percent sign is the command's input, as in cron."))
    state = _ShellState(line)
    argv = [line.variables.get("SHELL") or "/bin/sh", "-c", script]
    arguments = {"argv": argv, "env": state.environment, "cwd": state.directory}
    return Translation([Step(job=SHELL_COMMAND, arguments=arguments)], notes)


def find_program(name: str, variables: Mapping[str, str]) -> str | None:
    """Return the absolute path of a program on the crontab's PATH, on this host."""
    path = shutil.which(name, path=variables.get("PATH") or CRON_PATH)
    return path if path and posixpath.isabs(path) else None


class _ShellState:
    """The variables and working directory of the shell that cron would start."""

    def __init__(self, line: CrontabLine) -> None:
        self.variables = {"PATH": CRON_PATH, **line.variables}
        self.directory = line.variables.get("HOME") or HOME
        self._words = self._length = 0

    @property
    def environment(self) -> dict[str, str]:
        return {name: text for name, text in self.variables.items() if name not in _CRON_VARIABLES}

    def expand(self, words: Iterable[str]) -> list[str]:
        fields: list[str] = []
        is_prefix = True
        for word in words:
            is_prefix = is_prefix and (word == "export" or bool(ASSIGNMENT.match(word)))
            expanded = expand(word, self.variables, split=not is_prefix)
            self._words += len(expanded)
            self._length += sum(map(len, expanded))
            if self._words > _MAX_WORDS:
                raise BeyondLimit(_("The line has more than %d words.") % _MAX_WORDS)
            if self._length > _MAX_LENGTH:
                raise BeyondLimit(_("The line expands to more than %d characters.") % _MAX_LENGTH)
            fields += expanded
        return fields

    def change_directory(self, words: Sequence[str]) -> None:
        target = posixpath.join(self.directory, words[-1]) if len(words) > 1 else HOME
        self.directory = posixpath.normpath(target)

    def unknown_word(self, command: SimpleCommand) -> str:
        """Return the last word whose value is only known at run time, as it was written."""
        words = reversed(command.words)
        return next((w for w in words if UNKNOWN in "".join(expand(w, self.variables))), "$")

    def program(self, command: SimpleCommand, operator: str) -> Step:
        assigned, words = _split_assignments(self.expand(command.words))
        env, directory = self.environment | assigned, self.directory
        if any(UNKNOWN in text for text in (*words, *env.values())):
            raise NeedsShell(self.unknown_word(command))
        if not words or words[0] in SHELL_WORDS - {"test"}:
            raise NeedsShell(" ".join(words[:1]) or "=")
        if UNKNOWN in directory or not (directory == HOME or posixpath.isabs(directory)):
            raise NeedsShell("cd")
        if "/" in words[0]:
            path = posixpath.join(directory, words[0].removeprefix("./"))
        else:
            path = find_program(words[0], env) or ""
        if not posixpath.isabs(path):
            raise ProgramNotFound(words[0])
        arguments = {"argv": [path, *words[1:]], "env": env, "cwd": directory}
        return Step(job=SHELL_COMMAND, arguments=arguments, operator=operator)


class _ManagementReader:
    """Collect the management commands of a line, and notes about the parts that are dropped."""

    def __init__(self, line: CrontabLine) -> None:
        self.steps: list[Step] = []
        self.manage_path = ""
        self._state = _ShellState(line)
        self._notes: list[str] = []
        self._dropped: list[str] = []
        self._logs: list[str] = []
        self._assigned: dict[str, str] = {}
        self._wrappers = 0
        self._has_sourced = False
        # The operators of the commands that were dropped since the last step, and the names of
        # those that affect the control flow.
        self._skipped: set[str] = set()

    def read(self, script: str, operator: str, wrappers: Sequence[Wrapped]) -> None:
        commands = simple_commands(script)
        if self.steps and operator != ";" and any(c.operator != operator for c in commands[1:]):
            raise NeedsShell(operator)
        commands[0].operator = operator
        for command in commands:
            count = len(self.steps)
            words = self._state.expand(command.words)
            if command.operator in ("|", "|&"):
                self._drop_log_filter(words)
            elif self._drop_setup(words, command):
                self._skipped.add(command.operator)
            else:
                self._read_call(words, command, wrappers)
            self._drop_redirects(command, is_step=len(self.steps) > count)

    def all_notes(self) -> list[str]:
        notes = list(self._notes)
        variables = self._state.environment | self._assigned
        notes += _settings_notes(variables.pop("DJANGO_SETTINGS_MODULE", None))
        if names := sorted(variables.keys() - _STARTUP_VARIABLES):
            message = _("Variables not carried over: %s. Set them on the nodes if they are needed.")
            notes.append(message % ", ".join(names))
        if self._dropped:
            message = _("Runs in the node's environment and directory, without: %s.")
            notes.append(message % ", ".join(dict.fromkeys(self._dropped)))
        if self._logs:
            message = _("Output is stored with the run instead of going to %s.")
            notes.append(message % ", ".join(dict.fromkeys(self._logs)))
        return [note.replace(UNKNOWN, "…") for note in dict.fromkeys(notes)]

    def _drop_setup(self, words: Sequence[str], command: SimpleCommand) -> bool:
        """Drop a command that only prepares the shell or logs a line; return whether it did."""
        assigned, words = _split_assignments(words)
        name = posixpath.basename(words[0]) if words else "export"
        if name == "export":
            exported, others = _split_assignments(words[1:])
            self._state.variables |= assigned | exported
            self._dropped += ["export"] if others else []
            return True
        if name in ("cd", "pushd"):
            self._state.change_directory(words)
        elif name in ("source", ".", "workon") or (name == "conda" and "activate" in words):
            self._has_sourced = self._has_sourced or "activate" not in " ".join(words)
        elif name in ("sleep", "set", "exit"):
            # Between two steps, or as "set -e" before them, these commands decide when the next
            # step runs. Record them, so that _add() can require a shell.
            if name != "set" or any(re.match(r"-\w*e|errexit", word) for word in words[1:]):
                self._skipped.add(name)
            if name == "exit" and not self.steps and command.operator != "||":
                raise NeedsShell(name)
        elif name not in ("echo", "date", "true", ":", "umask", "ulimit", "popd", "deactivate"):
            return False
        self._dropped.append(" ".join(command.words[len(assigned) :][:2]))
        return True

    def _read_call(
        self, words: Sequence[str], command: SimpleCommand, wrappers: Sequence[Wrapped]
    ) -> None:
        assigned, words = _split_assignments(words)
        self._assigned |= assigned
        if call := _manage_call(words):
            self.manage_path = posixpath.normpath(posixpath.join(self._state.directory, call[0]))
            arguments = self._arguments(call[1:], command)
            self._add(Step(MANAGEMENT_COMMAND, arguments, command.operator, wrappers))
        elif _may_call_manage(words) and (wrapped := unwrap(words)):
            wrappers = (*wrappers, *self._keep_wrapper(wrapped))
            if wrapped.script:
                self.read(wrapped.script, command.operator, wrappers)
            else:
                self._read_call(wrapped.command, command, wrappers)
        elif self.steps and not self._has_sourced and command.words[0] not in SHELL_WORDS:
            step = self._state.program(command, command.operator)
            self._add(dataclasses.replace(step, wrappers=wrappers))
        else:
            raise NeedsShell(" ".join(words[:1]))

    def _add(self, step: Step) -> None:
        if len(self.steps) == _MAX_STEPS:
            raise BeyondLimit(_("The line has more than %d commands.") % _MAX_STEPS)
        if not self.steps and step.operator == "||":
            raise NeedsShell(step.operator)
        if self.steps and self._skipped - {"&&"}:
            if self._skipped - {"&&", "||", ";"} or step.operator == "||":
                raise NeedsShell(max(self._skipped, key=len))
            # A dropped command lies between the previous step and this one, and is joined by ";" or
            # "||". This step then runs whatever the previous one's outcome, as b does in "a; cd x
            # && b" and in "a || true && b".
            step = dataclasses.replace(step, operator=";")
        self._skipped &= {"set"}
        self.steps.append(step)

    def _arguments(self, words: Sequence[str], command: SimpleCommand) -> dict[str, Any]:
        kept = []
        remaining = iter(words)
        for word in remaining:
            option, _equals, value = word.partition("=")
            if option == "--settings":
                self._notes += _settings_notes(value or next(remaining, ""))
            elif option in ("--pythonpath", "--configuration"):
                self._dropped.append(f"{option}={value or next(remaining, '')}")
            elif option == "--force-color":
                self._dropped.append(option)
            elif UNKNOWN in word:
                raise NeedsShell(self._state.unknown_word(command))
            else:
                kept.append(word)
        if not kept or not re.fullmatch(r"\w[\w-]*", kept[0]):
            raise NeedsShell(" ".join(["manage.py", *kept[:1]]))
        if kept[0] not in get_commands():
            message = _("This project has no management command %r, so its runs will fail.")
            self._notes.append(message % kept[0])
        return {"command": kept[0]} | ({"args": kept[1:]} if kept[1:] else {})

    def _keep_wrapper(self, wrapped: Wrapped) -> list[Wrapped]:
        """Return the wrapper if it becomes schedule options, and otherwise note it as dropped."""
        self._wrappers += 1
        if self._wrappers > _MAX_WRAPPERS:
            raise BeyondLimit(_("The line has more than %d wrapper programs.") % _MAX_WRAPPERS)
        if wrapped.program in (*LOCK_PROGRAMS, "timeout"):
            return [_with_full_path(wrapped, self._state.directory)]
        self._dropped.append(wrapped.program)
        return []

    def _drop_log_filter(self, words: Sequence[str]) -> None:
        name = posixpath.basename(words[0]) if words else ""
        if not self.steps or name not in _LOG_FILTERS or any(map(_DATA_FILE.search, words)):
            raise NeedsShell(f"| {name}")
        # The exit status of a pipeline is that of its last command, so the next step runs whatever
        # the outcome of this one, as after ";".
        self._skipped.add(";")
        self._logs.append(name)

    def _drop_redirects(self, command: SimpleCommand, *, is_step: bool) -> None:
        """Drop redirections to a log. Raise NeedsShell for input, or for output to a data file."""
        has_errors = any(
            operator[0] == "&" or operator in ("2>&", ">&") for operator, _word in command.redirects
        )
        is_dump = is_step and self.steps[-1].arguments.get("command") == "dumpdata"
        for operator, word in command.redirects:
            target = "".join(expand(word, self._state.variables, split=False))
            if target == "/dev/null" or (operator.endswith("&") and target in ("1", "2", "-")):
                continue
            is_log = has_errors or ">>" in operator or any(map(_LOG_FILE.search, (target, word)))
            is_data = is_dump or _DATA_FILE.search(target) or not is_log
            if "<" in operator or (is_data and not operator.startswith("2")):
                raise NeedsShell(f"{operator} {word}")
            self._logs.append(word)


def own_locks(step: Step) -> list[Wrapped]:
    """Return the lock files that a program or a shell script still takes when its step runs."""
    words = list(step.arguments.get("argv", ()))
    if not any(name in word for word in words for name in LOCK_PROGRAMS):
        return []
    # The command may be inside a quoted script, so split at quotes and operators too.
    variables = step.arguments["env"]
    text = string.Template(" ".join(words)).safe_substitute(variables)
    words = re.findall(r"[^\s'\";&|()]+", text)[:_MAX_WORDS]
    starts = [i for i, word in enumerate(words) if posixpath.basename(word) in LOCK_PROGRAMS]
    found = (unwrap(words[start:]) for start in starts)
    return [_with_full_path(each, step.arguments["cwd"]) for each in found if each]


def _with_full_path(wrapped: Wrapped, directory: str) -> Wrapped:
    if wrapped.program not in LOCK_PROGRAMS:
        return wrapped
    paths = [posixpath.normpath(posixpath.join(directory, file)) for file in wrapped.operands]
    return dataclasses.replace(wrapped, operands=paths)


def _split_assignments(words: Sequence[str]) -> tuple[dict[str, str], Sequence[str]]:
    count = next((i for i, word in enumerate(words) if not ASSIGNMENT.match(word)), len(words))
    return dict(word.split("=", 1) for word in words[:count]), words[count:]


def _settings_notes(module: str | None) -> list[str]:
    if not module or module == settings.SETTINGS_MODULE:
        return []
    return [_("Runs with the node's settings, not with %s.") % module]


def _manage_call(words: Sequence[str]) -> Sequence[str]:
    """Return the words from ``manage.py`` on, or nothing if they start another program.

    A script or module with a name other than Django's usual ones is only recognized if one of the
    project's management commands follows it.
    """
    is_module = False
    if words and _PYTHON.fullmatch(posixpath.basename(words[0])):
        words = words[1:]
        while words and words[0].startswith("-") and words[0] != "-c" and not is_module:
            is_module = words[0] == "-m"
            words = words[2:] if words[0] in ("-W", "-X") else words[1:]
    name = posixpath.basename(words[0]).lstrip(UNKNOWN) if words else ""
    if name in (_MODULES if is_module else _SCRIPTS):
        return words
    if len(words) < 2 or words[1] not in get_commands():
        return ()
    script = f"{name}.py" if is_module else name
    return words if name in _own_names() or _is_manage_script(script) else ()


def _may_call_manage(words: Sequence[str]) -> bool:
    """Return whether a wrapper's words are worth searching for a management command."""
    text = " ".join(words)
    is_named = any(hint in text for hint in ("manage", "django", "$"))
    return is_named or not get_commands().keys().isdisjoint(re.findall(r"[\w-]+", text))


def _own_names() -> set[str]:
    """Return the project's package, and the module or script that started this process."""
    package = (settings.SETTINGS_MODULE or "").partition(".")[0]
    main = getattr(sys.modules["__main__"], "__spec__", None)
    started = main.name.removesuffix(".__main__") if main else Path(sys.argv[0]).name
    return {package, f"{package}.manage", started} - {"", "-c"}


def _is_manage_script(name: str) -> bool:
    """Return whether the project's directory has a script of this name that starts Django."""
    for directory in (Path(sys.argv[0]).parent, getattr(settings, "BASE_DIR", ".")):
        path = Path(str(directory), name)
        try:
            if path.is_file():
                with path.open("rb") as script:
                    return b"execute_from_command_line" in script.read(_SCRIPT_BYTES)
        except OSError:
            continue
    return False
