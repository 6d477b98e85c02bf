"""Choose readable, unique keys for imported schedules."""

import posixpath
import re
from collections import Counter
from collections.abc import Sequence

from django.utils.text import slugify

from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.models import Schedule
from distcron_app.transfer.crontab.commands import ASSIGNMENT, SHELL_WORDS, Step
from distcron_app.transfer.crontab.shell_syntax import ShellSyntaxError, tokenize
from distcron_app.transfer.crontab.wrappers import unwrap

_INTERPRETER = re.compile(r"(python|pypy|perl|ruby|php|node)[\d.]*|manage\.py|django-admin|\$.*")
_LEADING_WORDS = frozenset({"then", "else", "do", "{", "!"})
_MAX_WORDS = 100


class KeyAllocator:
    """Hand out keys that no stored schedule has."""

    def __init__(self) -> None:
        # Compare in lower case, because MySQL ignores the case of keys.
        self._taken = {key.lower() for key in Schedule.objects.values_list("key", flat=True)}
        self._counts: Counter[str] = Counter()

    def allocate(self, name: str) -> str:
        """Return a slug of the name, with a number appended if necessary."""
        key = base = slugify(re.sub(r"[.:]", "-", name))[:90] or "schedule"
        while key in self._taken:
            self._counts[base] += 1
            key = f"{base}-{self._counts[base] + 1}"
        self._taken.add(key)
        return key


def command_name(step: Step) -> str:
    """Return the name of the command or script that does the work, not that of its launcher."""
    if step.job == MANAGEMENT_COMMAND:
        return str(step.arguments["command"])
    argv = step.arguments["argv"]
    return _program_name(argv[:_MAX_WORDS]) or str(posixpath.basename(argv[0]))


def _program_name(words: Sequence[str]) -> str:
    name = ""
    while words:
        if words[0] in _LEADING_WORDS or words[0].startswith("-") or ASSIGNMENT.match(words[0]):
            words = words[1:]
        elif wrapped := unwrap(words):
            if wrapped.script:
                return _script_name(wrapped.script)
            words = wrapped.command
        else:
            name = posixpath.basename(words[0])
            if not _INTERPRETER.fullmatch(name) or list(words[1:2]) in (["-c"], ["-e"]):
                break
            words = words[1:]
    return "" if name in SHELL_WORDS else name


def _script_name(script: str) -> str:
    try:
        tokens = tokenize(script)[:_MAX_WORDS]
    except ShellSyntaxError:
        return ""
    commands: list[list[str]] = [[]]
    for token in tokens:
        if token.kind == "operator":
            commands.append([])
        else:
            commands[-1].append(token.text.strip("'\""))
    names = [name for name in map(_program_name, commands) if slugify(name)]
    return min(names, key=lambda name: name in ("sleep", "echo", "printf", "date"), default="")
