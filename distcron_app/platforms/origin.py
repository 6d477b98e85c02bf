"""How this process was started, before ``manage.py`` and the settings changed its state.

A new node or worker loads the project again, so it must start from the same state. Otherwise, it
would lack a variable that the settings remove after reading it, or apply a change twice.
"""

import functools
import importlib
import logging
import os
import sys
from pathlib import Path
from typing import NamedTuple


class Invocation(NamedTuple):
    """A process to start. Without ``directory``, it inherits the working directory."""

    arguments: list[str]
    environment: dict[str, str]
    directory: str | None = None


def original_invocation() -> Invocation:
    """Return the command that started this process, with its environment and directory.

    New processes reuse this command, because projects put set-up code in ``manage.py``.
    """
    arguments = [sys.executable, *sys.orig_argv[1:]]
    return Invocation(arguments, dict(original_environment()), _original_directory())


def python_command(module: str, function: str, prelude: str = "") -> list[str]:
    """Return a command line that calls a function with this process's import path."""
    path = [str(entry) for entry in sys.path]
    code = f"from {module} import {function}; {function}()"
    return [sys.executable, "-c", f"import sys; sys.path[:] = {path!r}\n{prelude}{code}"]


@functools.cache
def original_environment() -> dict[str, str]:
    """Return the variables that this process started with, or else the current ones."""
    if sys.platform == "win32":
        # nt.environ keeps the original values, because on Windows os.environ is a copy of it.
        variables: dict[str, str] = importlib.import_module("nt").environ
        return {name.upper(): value for name, value in variables.items()}
    if sys.platform == "linux":
        try:
            return _parse_environment(Path("/proc/self/environ").read_bytes())
        except (OSError, ValueError) as error:
            logging.getLogger("distcron").warning("original_environment_unknown cause=%s", error)
    return dict(os.environ)


def take_variable(name: str) -> str:
    """Return a variable that is meant only for this process, and hide it from new ones."""
    value = os.environ.pop(name, "")
    if value:
        original_environment().pop(name, None)
    return value


def _parse_environment(block: bytes) -> dict[str, str]:
    variables: dict[str, str] = {}
    for entry in block.split(b"\0")[:-1]:
        if not entry:
            raise ValueError("a process title has overwritten it; set SPT_NOENV=1")
        name, equals, value = os.fsdecode(entry).partition("=")
        if name and equals:
            variables.setdefault(name, value)
    return variables


def _original_directory() -> str | None:
    """Return the directory that this process started in, if it is known and has been left.

    No system records that directory, but it can be derived from the paths that Python made absolute
    at start-up.
    """
    main = sys.modules["__main__"]
    directory = ""
    # With "python -m", the starting directory is first on the import path.
    if main.__spec__ and main.__spec__.name != "__main__":
        if not (sys.flags.safe_path or any(map(_is_current, sys.path))):
            directory = str(sys.path[0])
    else:
        path = getattr(main, "__file__", "")
        for script in (sys.argv[0], os.path.normpath(sys.argv[0])):
            if path.endswith(os.sep + script):
                directory = path.removesuffix(script)
                break
    return directory if os.path.isdir(directory) and not _is_current(directory) else None


def _is_current(directory: str) -> bool:
    try:
        return os.path.samefile(directory, os.curdir)
    except OSError:
        return False
