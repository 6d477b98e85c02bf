"""Run the node as a child, forward signals to it, and restart it when its code changes."""

from __future__ import annotations

import math
import queue
import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from distcron_app.clock import Clock
from distcron_app.management.parent import system
from distcron_app.platforms.origin import Invocation

if TYPE_CHECKING:
    from distcron_app.management.parent.sources import SourceWatcher

_POLL_SECONDS = 0.5


class Parent:
    """The parent of one node at a time. ``SiteParent`` adds a server."""

    def __init__(self, node_command: Invocation, sources: SourceWatcher | None) -> None:
        self._node_command = node_command
        self._sources = sources
        self._clock = Clock()
        # Unlike an Event, it is safe to use in a signal handler.
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._node: system.Node | None = None
        self._node_code = 0
        self._start_at = self._clock.monotonic()
        self._is_node_draining = False
        self._is_stopping = False

    def run(self) -> int:
        """Run until the children have stopped for good, and return the exit code."""
        with system.handling(self._handlers()):
            while self._step():
                system.wait(self._wakeups, _POLL_SECONDS)
        return self._exit_code()

    @property
    def _is_node_ready(self) -> bool:
        return bool(self._node and self._node.report().get("ready"))

    def _handlers(self) -> dict[str, Callable[[int, Any], None]]:
        # Handlers forward at once: a node that was also signalled directly would take a late
        # copy for a second request.
        return {
            "SIGTERM": self._on_stop_signal,
            "SIGINT": self._on_stop_signal,
            "SIGUSR1": self._on_status_signal,
            "SIGCHLD": lambda _signum, _frame: self._wakeups.put(None),
        }

    def _step(self) -> bool:
        """Look after the children once, and return whether to continue."""
        system.reap(filter(None, [self._node]))
        return self._tend_node()

    def _tend_node(self) -> bool:
        """Start, stop or restart the node. Return False once it has stopped with the parent."""
        if self._node and self._node.code is not None:
            self._node_code, node = self._node.code, self._node
            self._node = None
            self._collect(node)
            node.close()
        if self._is_stopping:
            self._drain_node()
            return self._node is not None
        if self._sources and self._sources.report_change():
            self._drain_node()
            self._start_at = self._clock.monotonic()
        if not self._node and self._clock.monotonic() >= self._start_at:
            self._start_node()
        return True

    def _collect(self, node: system.Node) -> None:
        """Read the report of a node that has exited."""
        if not (self._is_stopping or self._is_node_draining):
            self._on_node_exit(self._node_code, node.report())

    def _start_node(self) -> None:
        if self._sources:
            self._sources.reset()
        self._start_at = math.inf
        self._is_node_draining = False
        self._node = system.Node(self._next_command())

    def _next_command(self) -> Invocation:
        return self._node_command

    def _drain_node(self) -> None:
        if self._node and not self._is_node_draining:
            self._is_node_draining = True
            self._node.send(signal.SIGTERM)

    def _on_node_exit(self, code: int, report: dict[str, Any]) -> None:
        """React to an exit that the parent did not ask for."""
        if code and self._sources:
            self._sources.report_failure(code)
        else:
            self._is_stopping = True

    def _on_stop_signal(self, signum: int, frame: object) -> None:
        self._is_stopping = True
        self._is_node_draining = self._node is not None
        self._forward(signum, frame)

    def _on_status_signal(self, signum: int, frame: object) -> None:
        if self._is_node_ready:  # it would kill a node that is still loading
            self._forward(signum, frame)

    def _forward(self, signum: int, frame: object) -> None:
        if self._node:
            self._node.send(signum)

    def _exit_code(self) -> int:
        return self._node_code
