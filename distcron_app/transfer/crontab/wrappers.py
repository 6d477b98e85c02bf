"""Programs that only start another command, such as ``nice``, ``flock`` and ``poetry run``."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Sequence

from distcron_app.jobs.commands.shell_environment import SHELLS


@dataclasses.dataclass(frozen=True, slots=True)
class _Syntax:
    """The options that take a value, and the number of operands before the wrapped command."""

    value_options: str = ""
    operands: int = 0
    subcommands: str = ""
    takes_script: bool = False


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
    "flock": _Syntax("-w --wait --timeout -E --conflict-exit-code", operands=1, takes_script=True),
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
    "timeout": _Syntax("-s --signal -k --kill-after", operands=1),
}
WRAPPER_PROGRAMS = frozenset(_WRAPPERS)


@dataclasses.dataclass(slots=True)
class Wrapped:
    """A wrapper's own arguments, and the ``command`` or the ``-c`` script that it starts."""

    program: str
    options: list[str] = dataclasses.field(default_factory=list)
    operands: list[str] = dataclasses.field(default_factory=list)
    command: Sequence[str] = ()
    script: str = ""

    def has_flag(self, letter: str, *long_names: str) -> bool:
        """Return whether the option was given, alone or combined as in ``-xn``."""
        return any(_is_flag(option, letter) or option in long_names for option in self.options)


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
            wrapped.options.append(word)
            if word in syntax.value_options.split():
                next(remaining, None)
        elif word in syntax.subcommands.split():
            continue
        elif len(wrapped.operands) < syntax.operands:
            wrapped.operands.append(word)
        else:
            wrapped.command = [word, *remaining]
            return wrapped
    return None


def _is_flag(word: str, letter: str) -> bool:
    return word.startswith("-") and word[1:].isalpha() and letter in word
