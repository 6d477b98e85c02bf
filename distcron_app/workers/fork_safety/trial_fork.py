"""Find out how the project's libraries behave in a fork, in a child that is thrown away (Linux)."""

import os
import signal
import threading
from collections.abc import Callable

from distcron_app.clock import Clock
from distcron_app.workers import processes

# A trial is killed after this time, because it may wait for a lock that a library held at the fork
# and that nothing releases in the child.
_TRIAL_SECONDS = 5.0


def holds_in_fork(condition: Callable[[], bool]) -> bool:
    """Return whether ``condition`` returns True in a fork, without crashing or hanging."""
    pid = processes.fork()
    if pid == 0:
        try:
            os._exit(0 if condition() else 1)
        finally:
            os._exit(1)
    clock = Clock()
    deadline = clock.monotonic() + _TRIAL_SECONDS
    try:
        while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
            if clock.monotonic() > deadline:
                os.kill(pid, signal.SIGKILL)
            clock.wait(threading.Event(), 0.001)
    except ChildProcessError:  # The project ignores SIGCHLD, so the exit code is lost.
        return False
    return ended[1] == 0
