"""Signal handling of workers, and its reset in the processes that jobs fork."""

import contextlib
import signal
import threading
from collections.abc import Callable
from types import FrameType

from distcron_app.platforms import after_fork, native, signals_named


def stop_signals() -> set[signal.Signals]:
    """Return the signals that process managers and terminals use to stop a process."""
    return signals_named("SIGTERM", "SIGINT", "SIGHUP")


def do_nothing(signum: int, frame: FrameType | None) -> None:
    """Ignore a signal. Unlike SIG_IGN, this is not inherited by the programs a job starts."""


def ignore_stop_signals() -> None:
    """Leave draining to the node, even if a process manager signals every process."""
    for signum in stop_signals():
        signal.signal(signum, do_nothing)


def blocked() -> contextlib.AbstractContextManager[None]:
    """Block signals, so that threads started inside the ``with`` block never receive them."""
    return native.signals_blocked(stop_signals() | signals_named("SIGALRM"))


def reset_after_fork(clean_up: Callable[[], None]) -> None:
    """Restore the default handlers in forks of this process, then call ``clean_up`` there.

    Handlers that a job has installed are kept. The signals are blocked during the fork: a
    SIGTERM from ``Pool.terminate()`` could otherwise reach the inherited handler and be lost.
    """
    ours = {signum: signal.getsignal(signum) for signum in stop_signals()}
    saved = threading.local()

    def block() -> None:
        saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, ours)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

    def reset() -> None:
        signal.set_wakeup_fd(-1)
        for signum, handler in ours.items():
            if signal.getsignal(signum) is handler:
                default = signal.default_int_handler if signum == signal.SIGINT else signal.SIG_DFL
                signal.signal(signum, default)
        unblock()
        clean_up()

    after_fork(reset, before=block, after_in_parent=unblock)
