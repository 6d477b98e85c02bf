"""The environment variables and working directory that a schedule may give to a program.

Both can select the code that runs (``LD_PRELOAD``, ``BASH_ENV``, ``PATH``, a relative path in a
script), so they need an allowlist just as the program does. If ``SHELL_COMMANDS`` lists a shell,
editors can already run anything, and nothing is restricted.
"""

import os
import re
from collections.abc import Mapping

from django.utils.translation import gettext as _

from distcron_app.conf import get_config

HOME = "~"
SHELLS = frozenset({"sh", "bash", "dash", "ash", "ksh", "zsh"})
_SYSTEM_PATH = frozenset(
    f"{prefix}/{name}" for prefix in ("", "/usr", "/usr/local") for name in ("bin", "sbin")
)
# Locale and time zone variables are always allowed, provided that the value is a name and not a
# path to a file.
_HARMLESS = re.compile(r"(LANG|LANGUAGE|LC_[A-Z]+)=\w[\w.@:-]*|TZ=\w[\w/+-]*", re.ASCII)


def is_allowed_variable(name: str, value: str) -> bool:
    """Return whether a schedule may set this variable to this value."""
    allowed, assignment = get_config().shell_environment, f"{name}={value}"
    if name in allowed or assignment in allowed or _HARMLESS.fullmatch(assignment):
        return True
    return (name == "PATH" and set(value.split(":")) <= _SYSTEM_PATH) or _is_shell_allowed()


def is_allowed_directory(directory: str) -> bool:
    """Return whether a schedule may start a program in this directory."""
    return directory in (HOME, *get_config().shell_directories) or _is_shell_allowed()


def _is_shell_allowed() -> bool:
    return any(os.path.basename(program) in SHELLS for program in get_config().shell_commands)


def environment_problems(env: Mapping[str, object] | None, cwd: str | None) -> dict[str, str]:
    """Return an error for ``env`` and ``cwd`` if they are invalid or not allowed.

    The messages are keyed by argument name, and never contain a variable's value.
    """
    problems = {}
    not_allowed = _("%(value)r is not allowed. Add it to DISTCRON[%(setting)r].")
    for name, value in (env or {}).items():
        if not name or "=" in name or not isinstance(value, str):
            problems["env"] = _('must map variable names to text, such as {"DRY_RUN": "1"}.')
        elif not is_allowed_variable(name, value):
            problems["env"] = not_allowed % {"value": name, "setting": "SHELL_ENVIRONMENT"}
    if cwd and cwd != HOME and not is_absolute(cwd):
        problems["cwd"] = _("must be an absolute path, or ~ for the home directory.")
    elif cwd and not is_allowed_directory(cwd):
        problems["cwd"] = not_allowed % {"value": cwd, "setting": "SHELL_DIRECTORIES"}
    return problems


def is_absolute(path: str) -> bool:
    """Return whether a path is absolute.

    A path that starts with "/" also counts on Windows, where a project for a Linux server may be
    used.
    """
    return path.startswith("/") or os.path.isabs(path)


def working_directory(cwd: str | None) -> str | None:
    """Return the directory in which to start a program, or None for the current one."""
    if cwd != HOME:
        return cwd or None
    home = os.path.expanduser(HOME)
    # Fall back to the current directory, because service accounts often have no home directory.
    return home if os.access(home, os.X_OK) else None
