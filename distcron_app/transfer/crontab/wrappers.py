"""Programs that only start another command, such as ``nice``, ``flock`` and ``poetry run``.

``flock`` and ``timeout`` become schedule options, with notes on what cannot be kept.
"""

import dataclasses
import math
import posixpath
import re
import signal
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from django.utils.text import slugify
from django.utils.translation import gettext as _

from distcron_app.jobs.commands.shell_environment import SHELLS
from distcron_app.models import Schedule
from distcron_app.transfer.crontab.shell_syntax import UNKNOWN

LOCK_PROGRAMS = ("flock", "setlock")
_DURATION = re.compile(r"\+?((?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?|inf|infinity)([smhd]?)", re.ASCII)
_UNIT_SECONDS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400}
# A longer wait for a lock counts as unlimited, and a schedule can have no longer grace period.
_MAX_SECONDS, _MAX_GRACE_SECONDS = 31_536_000, 3600


@dataclasses.dataclass(frozen=True, slots=True)
class _Syntax:
    """The options that take a value, and the number of operands before the wrapped command.

    ``long_names`` pairs the long options whose meaning matters with their short forms. They can
    be abbreviated.
    """

    value_options: str = ""
    operands: int = 0
    subcommands: str = ""
    takes_script: bool = False
    long_names: str = ""


_CONTAINER = _Syntax(
    "-f --file -p --project-name --project-directory --profile --env-file -e --env -u --user "
    "-w --workdir -v --volume --name --network --link",
    operands=1,
    subcommands="compose container exec run",
)
_RUNNER = _Syntax(
    "-C --directory --project -p --python -n --name --prefix -e --env --env-file -f --file",
    subcommands="run",
)
_WRAPPERS = {
    **dict.fromkeys(SHELLS, _Syntax("-o", takes_script=True)),
    **dict.fromkeys(("exec", "nohup", "setsid", "chronic", "cronic", "run-one"), _Syntax()),
    **dict.fromkeys(("ddtrace-run", "opentelemetry-instrument", "with-contenv"), _Syntax()),
    **dict.fromkeys(("envdir", "gosu", "su-exec", "setuidgid", "setlock"), _Syntax(operands=1)),
    **dict.fromkeys(("poetry", "pipenv", "uv", "pdm", "hatch", "rye", "conda"), _RUNNER),
    **dict.fromkeys(("dotenv", "honcho", "foreman"), _RUNNER),
    **dict.fromkeys(("docker", "docker-compose", "podman", "podman-compose"), _CONTAINER),
    "cronitor": _Syntax(operands=1, subcommands="exec"),
    "env": _Syntax("-u --unset -C --chdir"),
    "flock": _Syntax(
        "-w -E",
        operands=1,
        takes_script=True,
        long_names="--wait=-w --timeout=-w --conflict-exit-code=-E --nonblock=-n --nonblocking=-n "
        "--nb=-n --shared=-s --exclusive=-x --unlock=-u",
    ),
    "ionice": _Syntax("-c --class -n --classdata"),
    "newrelic-admin": _Syntax(subcommands="run-program"),
    "nice": _Syntax("-n --adjustment"),
    "pyenv": _Syntax(subcommands="exec"),
    "runuser": _Syntax("-s --shell -g --group", operands=1, takes_script=True),
    "stdbuf": _Syntax("-i -o -e"),
    "su": _Syntax("-s --shell -g --group", operands=1, takes_script=True),
    "sudo": _Syntax("-u --user -g --group"),
    "systemd-cat": _Syntax("-t --identifier -p --priority"),
    "time": _Syntax("-f --format -o --output"),
    "timeout": _Syntax(
        "-s -k", operands=1, long_names="--signal=-s --kill-after=-k --preserve-status=-p"
    ),
}
WRAPPER_PROGRAMS = frozenset(_WRAPPERS)


@dataclasses.dataclass(slots=True)
class Wrapped:
    """A wrapper's own arguments, and the ``command`` or the ``-c`` script that it starts."""

    program: str
    # The value of each option, or "", in the order of their last use.
    options: dict[str, str] = dataclasses.field(default_factory=dict)
    operands: list[str] = dataclasses.field(default_factory=list)
    command: Sequence[str] = ()
    script: str = ""

    def last_of(self, *names: str) -> str:
        """Return the one of these options that was given last, or ""."""
        return next((name for name in reversed(self.options) if name in names), "")


def unwrap(words: Sequence[str]) -> Wrapped | None:
    """Return the parts of a wrapper call, or None if the words are not one.

    >>> unwrap(["nice", "-n", "19", "backup", "-v"]).command
    ['backup', '-v']
    """
    wrapped = Wrapped(posixpath.basename(words[0]))
    syntax = _WRAPPERS.get(wrapped.program)
    if syntax is None:
        return None
    remaining = iter(words[1:])
    for word in remaining:
        is_c_flag = word.startswith("-") and word[1:].isalpha() and "c" in word
        if syntax.takes_script and (word == "--command" or is_c_flag):
            wrapped.script = next(remaining, "")
            return wrapped if wrapped.script else None
        if word.startswith("-"):
            for name, value in _read_options(word, remaining, syntax):
                wrapped.options.pop(name, None)
                wrapped.options[name] = value
        elif word in syntax.subcommands.split():
            continue
        elif len(wrapped.operands) < syntax.operands:
            wrapped.operands.append(word)
        else:
            wrapped.command = [word, *remaining]
            return wrapped
    return None


def _read_options(
    word: str, remaining: Iterator[str], syntax: _Syntax
) -> Iterator[tuple[str, str]]:
    """Yield the options in a word such as ``-xw10`` or ``--wait=10``, with their values."""
    value_options = syntax.value_options.split()
    if word.startswith("--"):
        name, equals, value = word.partition("=")
        pairs = (pair.split("=") for pair in syntax.long_names.split())
        matches = {short for long, short in pairs if long.startswith(name)}
        name = matches.pop() if len(matches) == 1 else name
        yield name, next(remaining, "") if name in value_options and not equals else value
        return
    for end, letter in enumerate(word[1:], 2):
        if f"-{letter}" in value_options:
            yield f"-{letter}", word[end:] or next(remaining, "")
            return
        yield f"-{letter}", ""


def locks_of(wrappers: Iterable[Wrapped]) -> list[Wrapped]:
    """Return the wrappers that take a lock."""
    lockers = (each for each in wrappers if each.program in LOCK_PROGRAMS and each.operands)
    return [each for each in lockers if each.last_of("-u", "-s", "-x", "-e") != "-u"]


class LockKeys:
    """The concurrency key of each lock file in a crontab, given the wrappers of each command.

    A schedule has only one key, so files that any command locks together get the same one. A file
    that has only shared locks excludes nothing, and gets none.
    """

    def __init__(self, commands: Iterable[Sequence[Wrapped]]) -> None:
        locks = [locks_of(wrappers) for wrappers in commands]
        exclusive = {lock.operands[0] for held in locks for lock in held if not _is_shared(lock)}
        self._groups: dict[str, set[str]] = {}
        for held in locks:
            files = exclusive.intersection(lock.operands[0] for lock in held)
            group = files.union(*(self._groups.get(file, ()) for file in files))
            self._groups |= dict.fromkeys(group, group)

    def files(self, locks: Iterable[Wrapped]) -> list[str]:
        """Return all the files whose key these locks have."""
        return sorted({file for lock in locks for file in self._groups.get(lock.operands[0], ())})


def policies(
    wrappers: Sequence[Wrapped], keys: LockKeys, *, earlier: Sequence[Wrapped] = ()
) -> tuple[dict[str, Any], list[str]]:
    """Return the options and the notes for a command inside ``wrappers``, outermost first.

    ``earlier`` has the wrappers of the line's previous command.
    """
    notes: list[str] = []
    continued = [each for each in wrappers if any(each is other for other in earlier)]
    if locks_of(continued):
        notes.append(
            _("The lock is released between the commands, and the later ones wait for it.")
        )
    if any(each.program == "timeout" for each in continued):
        notes.append(_("The timeout applies to each command, instead of to all of them together."))
    options = _lock_policies(wrappers, keys, notes, is_continued=bool(locks_of(continued)))
    return options | _timeout_policies(wrappers, notes), notes


def _lock_policies(
    wrappers: Sequence[Wrapped], keys: LockKeys, notes: list[str], *, is_continued: bool
) -> dict[str, Any]:
    locks = [lock for lock in locks_of(wrappers) if keys.files([lock])]
    if len(locks) < len(locks_of(wrappers)):
        notes.append(_("The shared lock is dropped, because no line locks its file exclusively."))
    if not locks:
        return {}
    files = keys.files(locks)
    key = slugify(re.sub(r"[/.]", " ", files[0]))[-80:] or "lock"
    notes.append(_("The concurrency key %s replaces the lock file for these schedules only.") % key)
    if len(files) > 1:
        notes.append(_("That key stands for all of these files: %s.") % ", ".join(files))
    if is_shared := any(map(_is_shared, locks)):
        notes.append(_("The shared lock becomes exclusive."))
    waits = [_wait_seconds(lock, wrappers, notes) for lock in locks]
    options = {
        "concurrency_key": key,
        "overlap": "queue_all",
        "max_queued": Schedule._meta.get_field("max_queued").default,
        "start_deadline_seconds": None,
    }
    if is_continued:
        return options
    if 0 not in waits:
        if sum(waits) <= _MAX_SECONDS:
            options["start_deadline_seconds"] = seconds = math.ceil(sum(waits))
            notes.append(
                _("A run that cannot start within %d s, for any reason, is skipped.") % seconds
            )
        return options
    if any(waits) or is_shared or len(files) > len(locks):
        # The key can be busy at times when flock would have gone on, so skipping would lose runs.
        notes.append(_("A run waits for other schedules with this key, instead of being skipped."))
        return options | {"overlap": "skip"}
    return options | {"overlap": "skip", "max_queued": 0}


def _is_shared(lock: Wrapped) -> bool:
    return lock.program == "flock" and lock.last_of("-s", "-x", "-e") == "-s"


def _wait_seconds(lock: Wrapped, wrappers: Sequence[Wrapped], notes: list[str]) -> float:
    """Return how long a wrapper waits for its lock. An enclosing ``timeout`` limits that too."""
    if lock.last_of("-n", "-N") == "-n":
        return 0
    outer = wrappers[: next(i for i, each in enumerate(wrappers) if each is lock)]
    limits = [_limit(each, notes) for each in outer if each.program == "timeout"]
    return min([_seconds(lock.options.get("-w", "inf"), lock, notes), *limits])


def _timeout_policies(wrappers: Sequence[Wrapped], notes: list[str]) -> dict[str, Any]:
    timeouts = [each for each in wrappers if each.program == "timeout"]
    first = min(timeouts, key=lambda each: _limit(each, notes), default=None)
    if first is None or math.isinf(limit := _limit(first, notes)):
        return {}
    options = {"run_timeout_seconds": math.ceil(limit)}
    name = first.options.get("-s", "TERM").upper().removeprefix("SIG")
    grace = min(_kill_seconds(each, notes) for each in timeouts) - limit
    if grace > _MAX_GRACE_SECONDS:
        grace = _MAX_GRACE_SECONDS if grace < math.inf else Schedule().kill_grace_seconds
        notes.append(_("A command that ignores its timeout is killed after %d s.") % grace)
    if grace and name not in ("TERM", str(signal.SIGTERM.value)):
        notes.append(_("The timeout sends SIGTERM instead of the signal %s.") % name)
    if "-p" in first.options:
        notes.append(_("A run that times out fails, in spite of --preserve-status."))
    return options | {"kill_grace_seconds": math.ceil(round(grace, 6))}


def _limit(timeout: Wrapped, notes: list[str]) -> float:
    return _seconds("".join(timeout.operands), timeout, notes) or math.inf


def _kill_seconds(timeout: Wrapped, notes: list[str]) -> float:
    """Return how long after its start ``timeout`` sends SIGKILL."""
    if timeout.options.get("-s", "").upper().removeprefix("SIG") in ("KILL", "9"):
        return _limit(timeout, notes)
    grace = _seconds(timeout.options.get("-k", "0"), timeout, notes) or math.inf
    return _limit(timeout, notes) + grace


def _seconds(text: str, wrapper: Wrapped, notes: list[str]) -> float:
    if match := _DURATION.fullmatch(text):
        return float(match[1]) * _UNIT_SECONDS[match[2]]
    message = _("%(program)s: the time %(text)r cannot be read, so that limit is dropped.")
    notes.append(message % {"program": wrapper.program, "text": text.replace(UNKNOWN, "…")[:40]})
    return math.inf
