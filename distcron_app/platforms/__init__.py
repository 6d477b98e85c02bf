"""Operating system support: the differences between POSIX systems and Windows.

``native`` starts, stops and watches processes, reads their pipes and wakes the loop. ``files``
provides the calls for lock files. Each refers to either a POSIX or a Windows module. Both define
the same names, which the POSIX module documents. A node's workers and its parent process have
their own Windows modules, which build on these.

Every module of the app must be importable on every system. This package does not import Django on
POSIX, because the fork server and the parent process of ``--with`` use it.
"""

import os
import signal
from collections.abc import Callable
from typing import TYPE_CHECKING

IS_POSIX = hasattr(os, "fork")

if TYPE_CHECKING or IS_POSIX:
    from distcron_app.platforms import posix, posix_files

    native, files = posix, posix_files
else:
    from distcron_app.platforms import windows, windows_files

    native, files = windows, windows_files

# Windows has no SIGKILL. There, this number stands for terminating a process.
SIGKILL = 9
# The environment for child processes. Without it, Python buffers its output to a pipe, so the
# output would arrive late, and be lost if the run is stopped.
UNBUFFERED = {"PYTHONUNBUFFERED": "1"}


def signals_named(*names: str) -> set[signal.Signals]:
    """Return those of the signals that this system has."""
    return {each for each in signal.Signals if each.name in names}


def after_fork(callback: Callable[[], object], **other_hooks: Callable[[], object]) -> None:
    """Call ``callback`` in the child process after every fork, on systems that can fork."""
    if IS_POSIX:
        os.register_at_fork(after_in_child=callback, **other_hooks)


def user_id() -> int:
    """Return the numeric id of the current user, or 0 on Windows, which has no such ids."""
    return os.getuid() if IS_POSIX else 0
