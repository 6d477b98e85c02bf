"""Checks on operating system processes."""

import contextlib
import subprocess
from pathlib import Path


def state_of(pid):
    """Return the letter that ``ps`` shows, such as S for a process that waits for input."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


def is_running(pid):
    try:
        return state_of(pid) not in "ZX"  # X while its parent reaps it
    except OSError:
        return False


def working_in(directory):
    """Return the processes that work in or below a test's directory, orphans included."""
    found = set()
    for link in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (link / "cwd").readlink().is_relative_to(directory):
                found.add(int(link.name))
    return found


# Runs a command as in a container. Its only child is process 1, whose exit code it passes on.
AS_PROCESS_1 = ("unshare", "--map-current-user", "--pid", "--mount-proc", "--kill-child")


def may_unshare() -> bool:
    return subprocess.run([*AS_PROCESS_1, "true"], capture_output=True).returncode == 0
