"""The parent of ``runscheduler --sleep``, which waits in place of its node."""

from __future__ import annotations

import contextlib
import math

from distcron_app.management.parent import lifeline, system
from distcron_app.management.parent.site_loop import Site, SiteParent
from distcron_app.management.parent.sleeper import Sleeper
from distcron_app.platforms.origin import Invocation

# For loading the project and one write. Without that write, the node is reported when it is due.
_STOP_SECONDS = 15.0


class SleepParent(SiteParent):
    """Starts the node again when it is needed. A node that fails is restarted as under --with."""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self._sleeper: Sleeper | None = None
        self._load_seconds: float | None = None
        self._stop_ends_at = math.inf

    @property
    def _is_node_working(self) -> bool:
        return self._is_node_ready or self._is_asleep

    @property
    def _is_asleep(self) -> bool:
        return self._sleeper is not None and not self._sleeper.is_woken

    def _tend_node(self) -> bool:
        if self._is_node_ready:
            self._on_node_ready()
        if self._sleeper and not self._is_stopping:
            self._sleeper.touch_alive_file()
            if self._sleeper.take_wakeup():
                self._start_at = self._clock.monotonic()
        has_node = super()._tend_node()
        if self._node and self._clock.monotonic() >= self._stop_ends_at:
            self._node.kill_group()
        if self._sleeper and not has_node:
            return self._record_stop(self._sleeper)
        return has_node

    def _on_node_ready(self) -> None:
        """From now on, the node has its own row and its own pipe."""
        if self._load_seconds is None:
            self._load_seconds = self._clock.monotonic() - self._node_started_at
        self._forget_sleeper()

    def _collect(self, node: system.Node) -> None:
        report = node.report()
        if self._stop_ends_at < math.inf:
            self._node_code = 0
            return
        if report.get("ready"):
            self._on_node_ready()
        if "sleep" in report and (pipe := node.take_pipe()) is not None:
            load_seconds = self._load_seconds or 0.0
            self._sleeper = Sleeper(report["sleep"], pipe, self._clock, load_seconds=load_seconds)
            self._reset_backoff()
            self._node_code = 0
            return
        if self._node_code == 0 and not self._is_node_draining:  # It was drained while it slept.
            self._forget_sleeper()
        super()._collect(node)

    def _next_command(self) -> Invocation:
        self._load_seconds = None
        if self._sleeper is None:
            return self._node_command
        return self._command_with(lifeline.SLEEPER_VARIABLE, self._sleeper.node_id)

    def _record_stop(self, sleeper: Sleeper) -> bool:
        """Start the process that marks the node as stopped, and return whether it is running."""
        self._forget_sleeper()
        self._log("info", "sleep_ended")
        now = self._clock.monotonic()
        # No job is running, so the server need not wait. This process must not be signalled.
        self._drain_ends_at, self._is_node_draining = now, True
        if self._stops.count < 2:
            self._stop_ends_at = now + _STOP_SECONDS
            with contextlib.suppress(OSError):
                self._node = system.Node(
                    self._command_with(lifeline.STOP_VARIABLE, sleeper.node_id)
                )
        return self._node is not None

    def _command_with(self, name: str, value: str) -> Invocation:
        command = self._node_command
        return command._replace(environment={**command.environment, name: value})

    def _forget_sleeper(self) -> None:
        if self._sleeper:
            self._sleeper.close()
            self._sleeper = None

    def _on_status_signal(self, signum: int, frame: object) -> None:
        if self._is_asleep:
            self._log("info", "node_asleep")
        super()._on_status_signal(signum, frame)
