"""The parent's record of the server of ``--with``."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Literal

from distcron_app.clock import Clock
from distcron_app.management.parent.plan import ParentLog
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.stop_signals import STOP_SIGNALS

if TYPE_CHECKING:
    from distcron_app.management.parent import system

# The server's exit codes that mean a clean stop. uvicorn raises the stop signal again after its
# graceful shutdown, and uWSGI without a master process exits with 30.
STOPPED_CODES = (0, 30, *(128 + signum for signum in STOP_SIGNALS))
_EXIT_USAGE = 2
# A server that crashes after running for this long is restarted beside the node. Ending the command
# instead would stop all scheduling until the node's longest job had finished.
_STABLE_SECONDS = 60
# A server that takes this long to stop is reported. It is longer than the 30 s that gunicorn gives
# its workers by default.
_SLOW_STOP_SECONDS = 35
# A node without long jobs exits within this time, and the process manager then restarts everything.
_COVER_AFTER_SECONDS = 5


class ServerSupervisor:
    """Starts and stops the server. Does nothing without a ``command``.

    At the deadline set by ``stop_within()``, a server that is still serving is asked to stop. If it
    was asked already, a warning is logged, but it is not killed.
    """

    def __init__(
        self,
        command: Invocation | None,
        clock: Clock,
        *,
        spawn: Callable[[Invocation], system.Server],
        log: ParentLog,
    ) -> None:
        self._command = command
        self._clock = clock
        self._spawn = spawn
        self._log = log
        self._deadline: float | None = None
        self._is_wanted = command is not None
        self._is_covering = False
        self._down_at: float | None = None
        self._stable_at = math.inf
        self.state: Literal["serving", "stopping", "ended"] = "serving"
        self.process: system.Server | None = None
        self.code = 0

    def poll(self, *, is_stopping: bool) -> None:
        """Start the server, and restart it after SIGHUP or a crash. Other exits end the command."""
        if self.process and self.process.code is not None:
            self._on_exit(self.process, self.process.code, is_stopping=is_stopping)
        if self._command and self.state == "serving" and not (self.process or is_stopping):
            self._start(self._command)

    def stop_within(self, seconds: float) -> None:
        self._deadline = self._clock.monotonic() + seconds

    def poll_stop(self, *, has_node: bool) -> None:
        """Keep the site up while a node drains, and then stop it."""
        if not self.process:
            return
        is_late = self._deadline is not None and self._clock.monotonic() >= self._deadline
        if self.state == "serving" and (is_late or not has_node):
            self.state, self._is_wanted = "stopping", False
            self.stop_within(_SLOW_STOP_SECONDS)
            self.process.stop()
        elif self.state == "stopping" and is_late and self.process.code is None:
            self._deadline = None
            self._log("warning", "server_not_stopping", seconds=_SLOW_STOP_SECONDS)

    def cover_drain(self, patience_seconds: float) -> bool:
        """Start the server one more time if it is down during a drain.

        Return False, once, if it has exited again and has been down for ``patience_seconds``.
        """
        if self.process or not (self._command and self._is_wanted):
            return True
        now = self._clock.monotonic()
        if self._down_at is None:
            self._down_at = now
        if not self._is_covering and now >= self._down_at + _COVER_AFTER_SECONDS:
            self._log("warning", "server_covering")
            self.state, self._is_covering, self._down_at = "serving", True, None
            self._start(self._command)
        elif now >= self._down_at + patience_seconds:
            self._log("error", "server_down")
            self._is_wanted = False
        return self._is_wanted

    def _on_exit(self, process: system.Server, code: int, *, is_stopping: bool) -> None:
        has_crashed = code not in STOPPED_CODES and self._clock.monotonic() >= self._stable_at
        if not (process.has_died_of_hangup or (has_crashed and not is_stopping)):
            # Keep the first exit code, by which a process manager decides whether to restart.
            self.state, self.code = "ended", self.code if self._is_covering else code
            if not is_stopping:
                self._log("error" if code else "warning", "server_exited", code=code)
        if process.clean_up():
            self.process = None
            if self.state == "serving" and not is_stopping:
                self._log("warning", "server_restarting", code=code)

    def _start(self, command: Invocation) -> None:
        try:
            self.process = self._spawn(command)
            self._stable_at = self._clock.monotonic() + _STABLE_SECONDS
        except OSError as error:
            self._log("error", "server_not_started", cause=str(error))
            self.state, self.code = "ended", _EXIT_USAGE
