"""Programs that only start another command, such as ``nice``, ``flock`` and ``poetry run``."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Iterator, Sequence

from distcron_app.jobs.commands.shell_environment import SHELLS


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
        if syntax.takes_script and (word == "--command" or _is_flag(word, "c")):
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


def _is_flag(word: str, letter: str) -> bool:
    return word.startswith("-") and word[1:].isalpha() and letter in word
