"""The parent's loop, its signals and the server of ``--with``.

The server's exit stops the node, but never the reverse.
"""

import contextlib
import math
import os
import queue
import signal
from collections.abc import Callable
from types import ModuleType
from typing import Any, Literal

from distcron_app.clock import Clock
from distcron_app.management.parent import system
from distcron_app.management.parent.alarm import NodeAlarm
from distcron_app.management.parent.children import DRAINED_CODES
from distcron_app.management.parent.nodes import NodeSupervisor
from distcron_app.management.parent.plan import ParentLog, Plan
from distcron_app.management.parent.service import ServiceRelay
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.stop_signals import EXIT_INTERRUPTED, STOP_SIGNALS, StopCounter
from distcron_app.workers.processes import adopt_orphans
lazy from distcron_app.management.parent.sources import SourceWatcher

_POLL_SECONDS = 0.5
# A SIGHUP this close to the terminal's disappearance means that the terminal has closed. The signal
# can come a little before or after.
_HANGUP_SECONDS = 3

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


class Parent:
    """Supervises the nodes and any web server. ``sources`` is the watcher of ``--reload``."""

    def __init__(
        self,
        plan: Plan,
        sources: SourceWatcher | None = None,
        *,
        system: ModuleType = system,
        clock: Clock | None = None,
    ) -> None:
        clock = clock or Clock()
        self._plan = plan
        self._system = system
        # A SimpleQueue is safe to use in a signal handler, unlike a threading.Event.
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._stops = StopCounter(clock)
        self._terminal = _Terminal(system, clock)
        self._alarm = NodeAlarm(plan.alarm, clock, plan.log) if plan.alarm else None
        restart_alarm = plan.hot_restart.alarm if plan.hot_restart else None
        self._restart_alarm = NodeAlarm(restart_alarm, clock, plan.log) if restart_alarm else None
        self._alarms = [alarm for alarm in (self._alarm, self._restart_alarm) if alarm]
        self._nodes = NodeSupervisor(
            plan,
            clock,
            spawn=system.Node,
            sources=sources,
            alarm=self._alarm,
            restart_alarm=self._restart_alarm,
        )
        server = plan.server
        environment = server.environment if server else dict(os.environ)
        self._service = ServiceRelay(environment if plan.is_service else {}, clock)
        if server:
            server = server._replace(environment=environment | self._service.variables)
        self._server = ServerSupervisor(server, clock, spawn=system.Server, log=plan.log)

    def run(self) -> int:
        """Run until the children have stopped for good, and return the exit code."""
        with contextlib.ExitStack() as stack:
            if self._plan.is_service:
                adopt_orphans()
                stack.enter_context(self._system.terminal_restored())
            stack.enter_context(self._system.handling(self.handlers()))
            while self.step():
                self._system.wait(self._wakeups, _POLL_SECONDS)
        for alarm in self._alarms:
            alarm.close()
        return self.exit_code()

    def handlers(self) -> dict[str, Callable[[int, Any], None]]:
        # The handlers forward signals at once. A node that was also signalled directly would
        # mistake a late copy for a second stop request.
        common = {"SIGCHLD": lambda *_signal: self._wakeups.put(None)}
        if not self._plan.is_service:
            stop = dict.fromkeys(
                ("SIGTERM", "SIGINT"), lambda signum, _frame: self._nodes.interrupt(signum)
            )
            return {**stop, "SIGUSR1": self._on_status_signal, **common}
        return {
            **dict.fromkeys(("SIGTERM", "SIGINT", "SIGQUIT"), self._on_stop_signal),
            **dict.fromkeys(("SIGUSR1", "SIGTTIN", "SIGTTOU", "SIGWINCH"), self._on_server_signal),
            "SIGHUP": self._on_hangup,
            "SIGUSR2": lambda *_signal: self._plan.log("warning", "upgrade_refused"),
            **common,
        }

    def step(self) -> bool:
        """Poll the children once, and return whether to continue."""
        nodes, server = self._nodes, self._server
        self._reap()
        self._stop_if_terminal_closed()
        server.poll(is_stopping=nodes.is_stopping)
        if server.state == "ended":
            nodes.stop()
        is_running = nodes.poll()
        if nodes.is_stopping:
            server.poll_stop(has_node=nodes.has_node)
            self._limit_outage()
        else:
            self._poll_alarms()
        self._service.poll(
            server.process.process.pid if server.process else None,
            is_ready=None if self._plan.server else nodes.policy.has_worked,
            is_stopping=nodes.is_stopping,
        )
        return is_running or server.process is not None

    def exit_code(self) -> int:
        if self._stops.count > 1:
            return EXIT_INTERRUPTED
        if not (self._stops.count or self._plan.server):
            return self._nodes.code
        if not self._stops.count or self._server.code not in STOPPED_CODES:
            return self._server.code
        # A stop was requested, so a node's exit code outside DRAINED_CODES counts as success. It
        # means that a node that was still starting died of the signal, or that a node failed with
        # no job running.
        return self._nodes.code if self._nodes.code in DRAINED_CODES else 0

    def _limit_outage(self) -> None:
        """Keep a server that has exited from staying down for the long default drain period."""
        seconds = self._plan.short_drain_seconds
        is_long = seconds < self._plan.drain_seconds and self._stops.count < 2
        if is_long and self._nodes.has_node and not self._server.cover_drain(seconds):
            self._nodes.interrupt(signal.SIGTERM)

    def _poll_alarms(self) -> None:
        nodes = self._nodes
        if self._alarm:
            self._alarm.poll(has_node=nodes.current is not None, is_node_ready=nodes.is_working)
        if self._restart_alarm and nodes.replacer:
            is_replaced = nodes.is_working and not nodes.replacer.has_failed
            self._restart_alarm.poll(has_node=is_replaced, is_node_ready=is_replaced)

    def _reap(self) -> None:
        nodes = [child.process for child in self._nodes.children]
        senders = [alarm.sender for alarm in self._alarms]
        self._system.reap(filter(None, [*nodes, self._server.process, *senders]))

    def _stop_if_terminal_closed(self) -> None:
        if not self._nodes.is_stopping and self._terminal.has_closed():
            self._on_stop_signal(signal.SIGTERM, None)

    def _on_stop_signal(self, signum: int, frame: object) -> None:
        if not self._stops.add_signal():
            return
        self._wakeups.put(None)
        if self._stops.count == 1:
            self._server.stop_within(self._plan.drain_seconds)
            self._nodes.stop()
            return
        self._nodes.interrupt(signal.SIGTERM)
        if self._server.process:
            self._server.process.kill_group()

    def _on_hangup(self, signum: int, frame: object) -> None:
        self._terminal.note_hangup()
        self._stop_if_terminal_closed()
        if self._nodes.replacer:
            self._nodes.replacer.note_hangup()
            self._wakeups.put(None)
        if self._server.process and not self._nodes.is_stopping:
            self._server.process.send(signum)

    def _on_server_signal(self, signum: int, frame: object) -> None:
        server = self._server.process
        is_sent = server is not None and server.send_if_handled(signum)
        if signum == signal.SIGUSR1:
            self._on_status_signal(signum, frame)
        elif not is_sent and signum != signal.SIGWINCH:
            self._plan.log("warning", "signal_unhandled", signal=signal.Signals(signum).name)

    def _on_status_signal(self, signum: int, frame: object) -> None:
        if self._nodes.is_asleep:
            self._plan.log("info", "node_asleep")
        for child in self._nodes.children:
            # Signal only ready nodes, because SIGUSR1 would kill one that is still loading.
            if child.process.report().get("ready"):
                child.process.send(signum)


class _Terminal:
    """Distinguishes the SIGHUP of a closing terminal from a request to reload."""

    def __init__(self, system: ModuleType, clock: Clock) -> None:
        self._system = system
        self._clock = clock
        self._is_under_nohup = system.is_under_nohup()
        self._seen_at = -math.inf
        self._hangup_at = math.inf

    def note_hangup(self) -> None:
        self._hangup_at = self._clock.monotonic()

    def has_closed(self) -> bool:
        if self._is_under_nohup:
            return False
        if self._system.has_terminal():
            self._seen_at = self._clock.monotonic()
            return False
        return abs(self._hangup_at - self._seen_at) < _HANGUP_SECONDS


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
