"""Run a server beside the node. The server's exit stops the node, but never the reverse."""

from __future__ import annotations

import math
import signal
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from distcron_app.management.parent import system
from distcron_app.management.parent.log import ParentLog
from distcron_app.management.parent.loop import Parent
from distcron_app.scheduler.workers.processes import adopt_orphans
from distcron_app.stop_signals import (
    EXIT_DRAIN_TIMEOUT,
    EXIT_INTERRUPTED,
    STOP_SIGNALS,
    StopCounter,
)

if TYPE_CHECKING:
    from distcron_app.management.parent.sources import SourceWatcher

_EXIT_USAGE = 2
# A node has these exit codes only if it was told to stop.
_DRAINED_CODES = (0, EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED)
# uvicorn raises the stop signal again after its graceful shutdown.
_STOPPED_CODES = (0, *(128 + signum for signum in STOP_SIGNALS))
_FIRST_DELAY_SECONDS = 1
_MAX_DELAY_SECONDS = 30
# A node that has lived this long resets the backoff.
_STABLE_SECONDS = 60
# A terminal that closes sends SIGHUP a little before or after it disappears.
_HANGUP_SECONDS = 3


class SiteParent(Parent):
    """The parent of ``runscheduler --with``."""

    def __init__(
        self,
        node_command: Sequence[str],
        server_command: Sequence[str],
        *,
        log: ParentLog,
        sources: SourceWatcher | None = None,
    ) -> None:
        super().__init__(node_command, sources)
        self._server_command = server_command
        self._log = log
        self._server: system.Server | None = None
        self._server_code = 0
        self._stops = StopCounter()
        self._delay_seconds = _FIRST_DELAY_SECONDS
        self._node_started_at = 0.0
        self._is_under_nohup = system.is_under_nohup()
        self._terminal_seen_at = -math.inf
        self._hangup_at = math.inf

    def run(self) -> int:
        adopt_orphans()
        with system.terminal_restored():
            return super().run()

    def _handlers(self) -> dict[str, Callable[[int, Any], None]]:
        return {**super()._handlers(), "SIGHUP": self._on_hangup}

    def _step(self) -> bool:
        system.reap(filter(None, [self._node, self._server]))
        self._stop_if_terminal_closed()
        if self._server:
            self._tend_server(self._server)
        if not (self._server or self._is_stopping):
            self._start_server()
        return self._tend_node() or self._server is not None

    def _stop_if_terminal_closed(self) -> None:
        if self._is_under_nohup or self._is_stopping:
            return
        if system.has_terminal():
            self._terminal_seen_at = self._clock.monotonic()
        elif abs(self._hangup_at - self._terminal_seen_at) < _HANGUP_SECONDS:
            self._on_stop_signal(signal.SIGTERM, None)

    def _tend_server(self, server: system.Server) -> None:
        if self._is_stopping:
            server.stop()
        if server.code is None:
            return
        if not server.has_died_of_hangup:
            self._server_code = server.code
            if not self._is_stopping:
                self._is_stopping = True
                self._log("error" if server.code else "warning", "server_exited", code=server.code)
        if server.clean_up():
            self._server = None
            if not self._is_stopping:
                self._log("warning", "server_restarting")

    def _start_server(self) -> None:
        try:
            self._server = system.Server(self._server_command)
        except OSError as error:
            self._log("error", "server_not_started", cause=str(error))
            self._server_code = _EXIT_USAGE
            self._is_stopping = True

    def _start_node(self) -> None:
        self._node_started_at = self._clock.monotonic()
        try:
            super()._start_node()
        except OSError as error:  # The host may be out of memory or processes.
            self._log("error", "node_not_started", cause=str(error), seconds=self._plan_restart())

    def _on_node_exit(self, code: int) -> None:
        self._node_code = 0  # Only the last drain counts for the command's exit code.
        if code in _DRAINED_CODES:
            self._sources = None
            self._log("warning", "node_stopped", code=code)
        else:
            self._log("error", "node_restarting", code=code, seconds=self._plan_restart())

    def _plan_restart(self) -> int:
        """Set the time of the next start, and return the seconds until then."""
        now = self._clock.monotonic()
        if now - self._node_started_at >= _STABLE_SECONDS:
            self._delay_seconds = _FIRST_DELAY_SECONDS
        seconds = self._delay_seconds
        self._delay_seconds = min(2 * seconds, _MAX_DELAY_SECONDS)
        self._start_at = now + seconds
        return seconds

    def _on_stop_signal(self, signum: int, frame: object) -> None:
        if not self._stops.add_signal():
            return
        self._is_stopping = True
        self._wakeups.put(None)
        if self._stops.count == 1:
            self._drain_node()
            return
        self._forward(signal.SIGTERM, frame)
        if self._server:
            self._server.kill_group()

    def _on_hangup(self, signum: int, frame: object) -> None:
        self._hangup_at = self._clock.monotonic()
        self._stop_if_terminal_closed()
        if self._server and not self._is_stopping:
            self._server.send(signum)

    def _exit_code(self) -> int:
        if self._stops.count > 1:
            return EXIT_INTERRUPTED
        if not self._stops.count or self._server_code not in _STOPPED_CODES:
            return self._server_code
        # A node that was still starting has died of the signal, or has failed with no job running.
        return self._node_code if self._node_code in _DRAINED_CODES else 0
