"""Report a node's liveness to systemd or to a container probe.

systemd provides ``NOTIFY_SOCKET`` for a unit with ``Type=notify``, which ``WatchdogSec=`` also
uses. A probe checks the age of the file named by ``DISTCRON_ALIVE_FILE``.
"""

import contextlib
import math
import os
import socket
from pathlib import Path

from distcron_app.clock import Clock
lazy from distcron_app.scheduler.logging.console import EventLog

NOTIFY_VARIABLE = "NOTIFY_SOCKET"
ALIVE_FILE_VARIABLE = "DISTCRON_ALIVE_FILE"
_INTERVAL_SECONDS = 1.0


def notify(address: str, *lines: str) -> None:
    """Send one message to systemd's socket, if there is one. Never blocks or raises."""
    if not address:
        return
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.setblocking(False)
        # "@" stands for the null byte that starts the name of an abstract socket.
        name = f"\0{address[1:]}" if address.startswith("@") else address
        channel.sendto("\n".join(lines).encode(), name)


class LivenessNotifier:
    """Reports liveness through systemd's socket and the alive file. Never raises.

    Each is used only if its environment variable is set.
    """

    def __init__(self, clock: Clock, log: EventLog) -> None:
        self._address = os.environ.get(NOTIFY_VARIABLE, "")
        self._file = os.environ.get(ALIVE_FILE_VARIABLE, "")
        self._clock = clock
        self._log = log
        self._alive_at = -math.inf
        self._is_unwritable = False

    def ready(self) -> None:
        notify(self._address, "READY=1")

    def alive(self, status: str) -> None:
        """Reset systemd's watchdog and set the text of ``systemctl status``. Rate-limited."""
        now = self._clock.monotonic()
        if (self._address or self._file) and now - self._alive_at >= _INTERVAL_SECONDS:
            self._alive_at = now
            notify(self._address, "WATCHDOG=1", f"STATUS={status}")
            self._touch()

    def stopping(self) -> None:
        notify(self._address, "STOPPING=1")

    def _touch(self) -> None:
        if not self._file:
            return
        try:
            Path(self._file).touch()
        except OSError as error:
            if not self._is_unwritable:
                self._log("alive_file_unwritable", path=self._file, cause=error.strerror)
            self._is_unwritable = True
        else:
            self._is_unwritable = False
