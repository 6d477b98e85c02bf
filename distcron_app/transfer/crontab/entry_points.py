"""Recognize the programs that run this project's management commands."""

from __future__ import annotations

import posixpath
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from django.conf import settings
from django.core.management import get_commands

from distcron_app.transfer.crontab.shell_syntax import UNKNOWN

_PYTHON = re.compile(r"(python|pypy)[\d.]*|\0")
_SCRIPTS = frozenset({"manage.py", "django-admin", "django-admin.py"})
_MODULES = frozenset({"django", "manage"})
_SCRIPT_BYTES = 65_536


def manage_call(words: Sequence[str]) -> Sequence[str]:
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


def may_call_manage(words: Sequence[str]) -> bool:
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
