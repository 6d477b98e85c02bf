"""Recognize a SIGTERM that was sent to every process of a node, as Heroku and systemd do.

The processes receive the signal in any order. A worker whose program has died of it therefore waits
a moment to learn whether the node has received it too.
"""

import signal
import subprocess
import threading

from distcron_app.workers.attempts.error_text import members

# How long a worker waits for the node to report SIGTERM, after the job's program died of it.
SPREAD_SECONDS = 3.0
# The exit codes of a program that SIGTERM has ended. A shell, or a program's own handler, exits
# with 128 plus the signal's number.
_EXIT_CODES = (-signal.SIGTERM, 128 + signal.SIGTERM)
_MAX_CAUSES = 10

_node_signalled = threading.Event()
_is_worker = False


def listen() -> None:
    """Mark this process as a node's worker. In other processes, ``has_reached_node()`` is false."""
    global _is_worker
    _is_worker = True


def announce() -> None:
    """Record that the node has received a stop signal."""
    _node_signalled.set()


def has_reached_node(within_seconds: float = 0.0) -> bool:
    """Return whether the node has received a stop signal, waiting up to ``within_seconds``."""
    return _is_worker and _node_signalled.wait(within_seconds)


def ended_program(error: BaseException) -> bool:
    """Return whether the error, or one that led to it, says that a program died of SIGTERM.

    In a group, every error must say so.
    """
    return all(map(_is_from_sigterm, members(error)))


def _is_from_sigterm(error: BaseException | None) -> bool:
    for _depth in range(_MAX_CAUSES):
        if error is None:
            break
        error = members(error)[0]
        if isinstance(error, subprocess.CalledProcessError) and error.returncode in _EXIT_CODES:
            return True
        if isinstance(error, SystemExit) and error.code in _EXIT_CODES:
            return True
        error = error.__cause__ or error.__context__
    return False
