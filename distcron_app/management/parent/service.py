"""Relay the server's messages to systemd, which listens only to the process that it started.

The node sends none, so that its failure or its drain cannot make systemd restart the site.
"""

import contextlib
import os
import socket
import struct
import sys

from distcron_app.clock import Clock
from distcron_app.scheduler.liveness.systemd import NOTIFY_VARIABLE, notify

# The environment variables in which systemd names the pid of the process that it started. A program
# may ignore systemd's sockets or watchdog unless that pid is its own, so the parent replaces it
# with the server's pid.
PID_VARIABLES = ("LISTEN_PID", "WATCHDOG_PID", "SYSTEMD_EXEC_PID")
SERVER_ONLY_VARIABLES = (
    *(NOTIFY_VARIABLE, "WATCHDOG_USEC", "WATCHDOG_PID"),
    *("LISTEN_FDS", "LISTEN_FDNAMES", "LISTEN_PID"),
)
# The server counts as ready after this time, because most servers never report it. gunicorn and
# uWSGI report it sooner.
_SILENT_SECONDS = 5.0
# Messages that are not relayed. MAINPID and STOPPING are dropped because the parent remains the
# main process, and may start the server again. BARRIER is dropped because lines are relayed
# together, and systemd discards a message that combines BARRIER with other lines. Its sender only
# waits for the message to be received, which has happened here.
_DROPPED = ("MAINPID", "STOPPING=", "BARRIER=")
_CREDENTIALS = struct.Struct("iII")


class ServiceRelay:
    """Relays the server's systemd messages, and sends those that the server does not.

    It does nothing unless ``environment`` names systemd's socket. Give ``variables`` to the server.
    """

    def __init__(self, environment: dict[str, str], clock: Clock) -> None:
        self._address = environment.get(NOTIFY_VARIABLE, "")
        self._clock = clock
        self._ready_at = clock.monotonic() + _SILENT_SECONDS
        self._sent: set[str] = set()
        self._socket: socket.socket | None = None
        self.variables: dict[str, str] = {}
        if self._address and sys.platform == "linux":
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            self._socket.bind("")  # the kernel chooses an abstract name
            self.variables[NOTIFY_VARIABLE] = "@" + self._socket.getsockname()[1:].decode()

    def poll(
        self, server_pid: int | None, *, is_stopping: bool, is_ready: bool | None = None
    ) -> None:
        """Relay the server's messages to systemd. Call this at least once a second.

        Pass ``is_ready`` if there is no server to report readiness.
        """
        lines = self._receive(server_pid)
        self._sent.update(lines)
        if "WATCHDOG=1" not in self._sent:
            lines.append("WATCHDOG=1")
        if is_ready is None:
            is_ready = self._clock.monotonic() >= self._ready_at
        if is_stopping or is_ready:
            state = "STOPPING=1" if is_stopping else "READY=1"
            if state not in self._sent:
                self._sent.add(state)
                lines.append(state)
        if lines:
            notify(self._address, *lines)

    def _receive(self, server_pid: int | None) -> list[str]:
        lines: list[str] = []
        with contextlib.suppress(BlockingIOError, ProcessLookupError, PermissionError):
            while self._socket:
                size = socket.CMSG_SPACE(_CREDENTIALS.size)
                data, ancillary, _flags, _address = self._socket.recvmsg(4096, size)
                sender, _user, _group = _CREDENTIALS.unpack(ancillary[0][2])
                # Accept only the server's session, because any process on the host can write to an
                # abstract socket.
                if os.getsid(sender) == server_pid:
                    lines += data.decode(errors="replace").splitlines()
        return [line for line in lines if not line.startswith(_DROPPED)]
