"""Keep a node running beside a server. The server's exit stops the node, but never the reverse.

With ``--sleep``, there may be no server. The command then ends with the node.
"""

from __future__ import annotations

import dataclasses
import math
import os
import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from distcron_app.management.parent import system
from distcron_app.management.parent.alarm import AlarmPlan, NodeAlarm
from distcron_app.management.parent.log import ParentLog
from distcron_app.management.parent.loop import Parent
from distcron_app.management.parent.service import ServiceRelay
from distcron_app.platforms.origin import Invocation
from distcron_app.scheduler.workers.processes import adopt_orphans
from distcron_app.stop_signals import (
    EXIT_DRAIN_TIMEOUT,
    EXIT_INTERRUPTED,
    STOP_SIGNALS,
    StopCounter,
)

if TYPE_CHECKING:
    from distcron_app.management.parent.sources import SourceWatcher

_EXIT_ERROR = 1
_EXIT_USAGE = 2
# A node has these exit codes only if it was told to stop.
_DRAINED_CODES = (0, EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED)
# uvicorn raises the stop signal again after its graceful shutdown, and uWSGI without a master
# process exits with 30.
_STOPPED_CODES = (0, 30, *(128 + signum for signum in STOP_SIGNALS))
_FIRST_DELAY_SECONDS = 1
_MAX_DELAY_SECONDS = 30
# A node that has lived this long resets the backoff.
_STABLE_SECONDS = 60
# A terminal that closes sends SIGHUP a little before or after it disappears.
_HANGUP_SECONDS = 3
# Longer than the 30 s that gunicorn gives its workers by default.
_SLOW_STOP_SECONDS = 35


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """Everything that the parent takes from the project and the command line."""

    node: Invocation
    server: Invocation | None
    drain_seconds: float
    log: ParentLog
    alarm: AlarmPlan | None = None
    sleeps: bool = False


class SiteParent(Parent):
    """The parent of ``runscheduler --with``."""

    def __init__(self, site: Site, sources: SourceWatcher | None = None) -> None:
        super().__init__(site.node, sources)
        self._site = site
        self._log = site.log
        self._alarm = NodeAlarm(site.alarm, self._clock, site.log) if site.alarm else None
        environment = site.server.environment if site.server else dict(os.environ)
        self._service = ServiceRelay(environment, self._clock)
        self._server: system.Server | None = None
        self._server_code = 0
        self._stops = StopCounter()
        self._drain_ends_at = math.inf
        self._server_stopped_at: float | None = None
        self._delay_seconds = _FIRST_DELAY_SECONDS
        self._node_started_at = 0.0
        self._is_under_nohup = system.is_under_nohup()
        self._terminal_seen_at = -math.inf
        self._hangup_at = math.inf
        self._was_node_ready = False

    def run(self) -> int:
        adopt_orphans()
        with system.terminal_restored():
            code = super().run()
        if self._alarm:
            self._alarm.close()
        return code

    def _handlers(self) -> dict[str, Callable[[int, Any], None]]:
        return {
            **super()._handlers(),
            "SIGQUIT": self._on_stop_signal,
            "SIGHUP": self._on_hangup,
            "SIGUSR2": self._on_upgrade_signal,
            **dict.fromkeys(("SIGUSR1", "SIGTTIN", "SIGTTOU", "SIGWINCH"), self._on_server_signal),
        }

    def _step(self) -> bool:
        sender = self._alarm.sender if self._alarm else None
        system.reap(filter(None, [self._node, self._server, sender]))
        self._stop_if_terminal_closed()
        if self._server:
            self._tend_server(self._server)
        if self._site.server and not (self._server or self._is_stopping):
            self._start_server(self._site.server)
        has_node = self._tend_node()
        self._was_node_ready |= self._is_node_working
        if self._server and self._is_stopping:
            self._stop_server(self._server)
        if self._alarm and not self._is_stopping:
            self._alarm.poll(has_node=self._node is not None, is_node_ready=self._is_node_working)
        server_pid = self._server.process.pid if self._server else None
        is_ready = None if self._site.server else self._was_node_ready
        self._service.poll(server_pid, is_ready=is_ready, is_stopping=self._is_stopping)
        return has_node or self._server is not None

    @property
    def _is_node_working(self) -> bool:
        return self._is_node_ready

    def _stop_if_terminal_closed(self) -> None:
        if self._is_under_nohup or self._is_stopping:
            return
        if system.has_terminal():
            self._terminal_seen_at = self._clock.monotonic()
        elif abs(self._hangup_at - self._terminal_seen_at) < _HANGUP_SECONDS:
            self._on_stop_signal(signal.SIGTERM, None)

    def _tend_server(self, server: system.Server) -> None:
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

    def _stop_server(self, server: system.Server) -> None:
        """Keep the site up while the node drains. A slow server is reported, but not killed."""
        now = self._clock.monotonic()
        if self._server_stopped_at is None:
            if self._node is None or now >= self._drain_ends_at:
                self._server_stopped_at = now
                server.stop()
        elif server.code is None and now - self._server_stopped_at >= _SLOW_STOP_SECONDS:
            self._server_stopped_at = math.inf
            self._log("warning", "server_not_stopping", seconds=_SLOW_STOP_SECONDS)

    def _start_server(self, server: Invocation) -> None:
        server = server._replace(environment=server.environment | self._service.variables)
        try:
            self._server = system.Server(server)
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
            if self._alarm:
                self._alarm.note_failure(error=str(error), code=None)

    def _on_node_exit(self, code: int, report: dict[str, Any]) -> None:
        has_worked = self._was_node_ready or report.get("ready")
        if not self._site.server and (code in _DRAINED_CODES or not has_worked):
            self._is_stopping = True
            return
        self._node_code = 0  # Only the last drain counts for the command's exit code.
        if code in _DRAINED_CODES:
            self._sources = None
            self._log("warning", "node_stopped", code=code)
            if self._alarm:
                self._alarm.note_drain()
        elif self._sources and code == _EXIT_ERROR and not report.get("ready"):
            self._sources.report_failure(code)  # an error in the code, which only an edit cures
        else:
            self._log("error", "node_restarting", code=code, seconds=self._plan_restart())
            if self._alarm:
                self._alarm.note_failure(error=report.get("error", ""), code=code)

    def _reset_backoff(self) -> None:
        self._delay_seconds = _FIRST_DELAY_SECONDS

    def _plan_restart(self) -> int:
        """Set the time of the next start, and return the seconds until then."""
        now = self._clock.monotonic()
        if now - self._node_started_at >= _STABLE_SECONDS:
            self._reset_backoff()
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
            self._drain_ends_at = self._clock.monotonic() + self._site.drain_seconds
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

    def _on_server_signal(self, signum: int, frame: object) -> None:
        is_sent = self._server is not None and self._server.send_if_handled(signum)
        if signum == signal.SIGUSR1:
            self._on_status_signal(signum, frame)
        elif not is_sent and signum != signal.SIGWINCH:
            self._log("warning", "signal_unhandled", signal=signal.Signals(signum).name)

    def _on_upgrade_signal(self, signum: int, frame: object) -> None:
        self._log("warning", "upgrade_refused")

    def _exit_code(self) -> int:
        if self._stops.count > 1:
            return EXIT_INTERRUPTED
        if not (self._stops.count or self._site.server):
            return self._node_code
        if not self._stops.count or self._server_code not in _STOPPED_CODES:
            return self._server_code
        # A node that was still starting has died of the signal, or has failed with no job running.
        return self._node_code if self._node_code in _DRAINED_CODES else 0
