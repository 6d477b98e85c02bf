"""Stop signals that arrive while a node is starting, and so has nothing to drain.

The kernel discards a signal for process 1 unless it has a handler, and platforms send only one.
"""

from __future__ import annotations

import os
import signal
import threading
from typing import NoReturn

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def exit_now(*_signal: object) -> NoReturn:
    """Exit as a drained node does. An exception could be caught by the code that is loading."""
    os._exit(0)


def exit_on_stop_signals(*, only_if_discarded: bool = False) -> None:
    """Exit on SIGTERM and SIGINT, until the node installs its own handlers.

    Pass ``only_if_discarded`` if the process may have other work than running the node.
    """
    if threading.current_thread() is not threading.main_thread():
        return
    for signum in STOP_SIGNALS:
        is_discarded = os.getpid() == 1 and signal.getsignal(signum) == signal.SIG_DFL
        if is_discarded or not only_if_discarded:
            signal.signal(signum, exit_now)
