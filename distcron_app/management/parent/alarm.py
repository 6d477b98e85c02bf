"""Decide when to report a node that cannot start. ``alert_sender`` does the reporting."""

import dataclasses
import json
import math
import os
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from distcron_app.clock import Clock, backoff_seconds
from distcron_app.management.parent import posix
from distcron_app.platforms.origin import Invocation

_FAILING_SECONDS = 60
# How long a node must stay ready to count as recovered, since it may crash right after starting.
_RECOVERED_SECONDS = 10
# The process that sends alerts is run again after a delay that doubles between these limits, to
# send reminders and to retry failed deliveries.
_DELAY_SECONDS = (30, 300)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class AlarmPlan:
    """How to start the process that sends a node's alerts (``sender``).

    ``request`` has what that process needs to know if the project no longer loads. ``state_file``
    is the descriptor of a file that is empty unless a recipient has an open alert.
    """

    sender: Invocation
    request: dict[str, Any]
    state_file: int
    failing_seconds: float = _FAILING_SECONDS


class NodeAlarm:
    """Starts the process that sends alerts while a node keeps failing, and when it recovers."""

    def __init__(self, plan: AlarmPlan, clock: Clock, log: Callable[..., None]) -> None:
        self._plan = plan
        self._clock = clock
        self._log = log
        self._failure: dict[str, Any] | None = None
        self._ready_at = math.inf
        self._has_recovered = False
        self._send_at = math.inf
        self._send_count = 0
        self.sender: posix.Child | None = None
        # The alert recipients that the last working node reported. The process that sends alerts
        # falls back on them if it cannot read the schedules.
        self.audiences: list[object] = []
        os.set_inheritable(plan.state_file, False)

    def use_project(self, node: Invocation, project: dict[str, Any]) -> None:
        """Send future alerts from the new release, because a deploy may delete the old one.

        ``node`` is the node's command in that release, and ``project`` is the result of
        ``alert_sender.describe_project()``.
        """
        request = {**self._plan.request, **project, "command": node.arguments}
        sender = node._replace(arguments=project["sender"])
        self._plan = dataclasses.replace(self._plan, sender=sender, request=request)

    def note_failure(self, *, error: str, code: int | None, loading_seconds: float = 0.0) -> None:
        """Record that a node has failed. The failure is dated from when it began to load."""
        if not self._failure:
            since = self._clock.now() - timedelta(seconds=loading_seconds)
            self._failure = {"since": since.isoformat()}
            self._plan_sending(self._plan.failing_seconds - loading_seconds)
        self._failure |= {"error": error, "code": code}
        self._has_recovered = False
        self._ready_at = math.inf

    def note_drain(self) -> None:
        """Stop reporting a failure, because someone has stopped the node on purpose."""
        if self._failure:
            self._send_at = self._ready_at = math.inf

    def poll(self, *, has_node: bool, is_node_ready: bool) -> None:
        now = self._clock.monotonic()
        if is_node_ready:
            self._ready_at = min(self._ready_at, now)
        if now - self._ready_at >= _RECOVERED_SECONDS and not self._has_recovered:
            # Plan a recovery notice even if this process saw no failure. The usual fix is a deploy,
            # which restarts runscheduler, so an earlier parent process may have sent the failure
            # alert.
            self._failure, self._has_recovered = None, True
            self._plan_sending(0)
        if now < self._send_at or (self.sender and self.sender.code is None):
            return
        if self._failure and has_node:
            return  # Postpone the failure alert, because the node that is starting may succeed.
        if not (self._failure or os.fstat(self._plan.state_file).st_size):
            self._send_at = math.inf
            return
        self._send_at = now + backoff_seconds(self._send_count, *_DELAY_SECONDS)
        self._send_count += 1
        try:
            self._start_sender()
        except OSError as error:
            self._log("error", "alert_not_sent", recipient="NOTIFY", cause=str(error))

    def close(self) -> None:
        if self.sender and self.sender.code is None:
            self.sender.kill_group()

    def _plan_sending(self, seconds: float) -> None:
        self._send_at = self._clock.monotonic() + seconds
        self._send_count = 0

    def _start_sender(self) -> None:
        plan = self._plan
        request = {**plan.request, "failure": self._failure, "state_file": plan.state_file}
        request["audiences"] = self.audiences
        with posix.scratch_file(json.dumps(request).encode()) as file:
            self.sender = posix.Child(
                plan.sender.arguments,
                env=plan.sender.environment,
                cwd=plan.sender.directory,
                stdin=file,
                pass_fds=[plan.state_file],
            )
