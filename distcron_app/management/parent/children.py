"""The parent's record of each process that it has started from the node's command."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from distcron_app.management.parent import system

# A node's state goes from "loading" to "ready" to "draining". A "recording" process is not a node:
# it only marks a sleeping node as stopped.
State = Literal["loading", "ready", "draining", "recording"]
# The child's part in a hot restart; without --hot-restart, it is always "current". A "candidate" is
# a new node that is loading to replace the current one, which then becomes "retired". A "probe"
# loads the project again to find out why a candidate has failed.
Part = Literal["current", "candidate", "retired", "probe"]


class ChildRecord:
    """A child process, which is killed unless it is ready or exits within ``limit_seconds``."""

    def __init__(
        self, process: system.Node, state: State, *, now: float, limit_seconds: float | None
    ) -> None:
        self.process = process
        self.state = state
        self.part: Part = "current"
        self.started_at = now
        self.deadline = None if limit_seconds is None else now + limit_seconds
        # The fields that the child has reported. A deploy changes the node but not its parent, so
        # any field may be missing or unknown.
        self.report: dict[str, Any] = {}
        self._taken: dict[str, Any] = {}
        self.load_seconds: float | None = None
        self.has_timed_out = False

    @property
    def has_loaded(self) -> bool:
        return self.load_seconds is not None

    def poll(self, now: float) -> None:
        """Read the child's latest report, and kill the child if it has missed its deadline."""
        self.report = self.process.report()
        if self.report.get("ready") and not self.has_loaded:
            self.load_seconds, self.deadline = now - self.started_at, None
            if self.state == "loading":
                self.state = "ready"
        if self.process.code is None and self.deadline is not None and now >= self.deadline:
            self.has_timed_out = True
            self.process.kill_group()

    def take_new(self, field: str) -> Any:
        """Return a field of the report if it has changed since the last call, or else None."""
        before, self._taken[field] = self._taken.get(field), self.report.get(field)
        return None if self._taken[field] == before else self._taken[field]

    def drain(self) -> None:
        """Send SIGTERM, unless the node is already draining: a second would cut off its jobs."""
        if self.state in ("loading", "ready"):
            self.interrupt(signal.SIGTERM)

    def interrupt(self, signum: int) -> None:
        """Send a stop signal, even if it is not the first."""
        if self.state != "recording":
            self.state = "draining"
        self.process.send(signum)
