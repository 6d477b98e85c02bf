"""The parent's records of its running and sleeping nodes, and when to start the next one."""

import contextlib
import math
import os
import select
import signal
from pathlib import Path
from typing import Any, Literal

from distcron_app.clock import Clock, backoff_seconds
from distcron_app.management.parent.plan import Plan
from distcron_app.platforms.stop_signals import EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED
from distcron_app.scheduler.liveness.systemd import ALIVE_FILE_VARIABLE
lazy from distcron_app.management.parent import system

# A node's state goes from "loading" to "ready" to "draining". A "recording" process is not a node:
# it only marks a sleeping node as stopped.
State = Literal["loading", "ready", "draining", "recording"]
# The child's part in a hot restart; without --hot-restart, it is always "current". A "candidate" is
# a new node that is loading to replace the current one, which then becomes "retired". A "probe"
# loads the project again to find out why a candidate has failed.
type Part = Literal["current", "candidate", "retired", "probe"]
# A node has these exit codes only if it was told to stop.
DRAINED_CODES = (0, EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED)
_EXIT_ERROR = 1
_DELAY_SECONDS = (1, 30)
# A node that has lived this long resets the backoff.
_STABLE_SECONDS = 60
# The most time that a node is ever allowed for loading. It bounds how long a hung load can delay
# the first start after a fix.
_MAX_LOAD_SECONDS = 960

type _Verdict = Literal["end_command", "stay_stopped", "await_edit", "restart"]

# A node is started this long, plus twice its last load time, before it is needed.
_LEAD_SECONDS = 5.0
_MAX_LEAD_SECONDS = 30.0
# The parent touches the liveness file while the node sleeps, and for this long after waking it, to
# cover its load. After that, the node has to touch the file itself.
_LOADING_SECONDS = 30.0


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


class RestartPolicy:
    """Decides whether to restart a node that has exited, and after which delay.

    With a web server, a node's exit never ends the command. ``has_worked`` is True once any node
    has been ready.
    """

    def __init__(self, plan: Plan, *, reloads: bool) -> None:
        self._plan = plan
        self._reloads = reloads
        self.failure_count = 0
        self.has_worked = False
        self.load_limit_seconds = plan.load_limit_seconds
        # Base the first node's load limit on how long this command took to load the project. Count
        # that time twice: a node loads the project, and may then wait for spawned workers to do the
        # same.
        self.note_load(2 * plan.launch_seconds)

    def note_load(self, seconds: float) -> None:
        """Set the next node's time limit for loading, given that a load has taken ``seconds``.

        The limit is twice that time, within fixed bounds, so that a slow project still starts.
        """
        if least := self._plan.load_limit_seconds:
            self.load_limit_seconds = max(least, min(2 * seconds, _MAX_LOAD_SECONDS))

    def judge_exit(self, node: ChildRecord) -> _Verdict:
        code = node.process.code
        if not self._plan.is_service:
            return "await_edit" if code else "end_command"
        if node.has_timed_out:
            return "restart"
        if code in DRAINED_CODES:
            return "stay_stopped" if self._plan.server else "end_command"
        if self._reloads and code == _EXIT_ERROR and not node.has_loaded:
            return "await_edit"  # The project's code has an error.
        return "restart" if self._plan.server or self.has_worked else "end_command"

    def next_delay(self, lived_seconds: float) -> int:
        """Return the seconds until the next start, after a node has failed at this age."""
        self.failure_count = 1 if lived_seconds >= _STABLE_SECONDS else self.failure_count + 1
        return int(backoff_seconds(self.failure_count - 1, *_DELAY_SECONDS))


class Sleeper:
    """The parent's record of a sleeping node, kept until the woken node is ready.

    ``report`` is from ``describe_sleep()``, and ``pipe`` is the node's wake-up pipe.
    """

    def __init__(
        self, report: dict[str, Any], pipe: int, clock: Clock, *, load_seconds: float
    ) -> None:
        self.node_id: str = report["node"]
        self._path = report["path"]
        self._pipe = pipe
        self._clock = clock
        lead = min(_LEAD_SECONDS + 2 * load_seconds, _MAX_LEAD_SECONDS)
        # Wake by whichever clock is first. The wall clock can be stepped, and the monotonic one
        # stops while a virtual machine is paused.
        self._wake_at_monotonic = report["monotonic"] - lead
        self._wake_at_timestamp = report["timestamp"] - lead
        self._woken_at = math.inf

    @property
    def is_woken(self) -> bool:
        return self._woken_at < math.inf

    def take_wakeup(self) -> bool:
        """Return True if it is time to start the node. Only one call returns True."""
        if self.is_woken or not self._is_needed():
            return False
        self._woken_at = self._clock.monotonic()
        return True

    def wake_now(self) -> None:
        self._wake_at_monotonic = -math.inf

    def touch_alive_file(self) -> None:
        path = os.environ.get(ALIVE_FILE_VARIABLE)
        if path and self._clock.monotonic() < self._woken_at + _LOADING_SECONDS:
            with contextlib.suppress(OSError):
                Path(path).touch()

    def close(self, *, keeps_path: bool = False) -> None:
        """Close the wake-up pipe, and remove its path unless ``keeps_path``.

        Pass ``keeps_path`` if the database still lists the node as sleeping. Other processes then
        find a pipe without a reader, which shows them that no parent is waiting to wake the node.
        """
        if not keeps_path:
            with contextlib.suppress(OSError):
                os.unlink(self._path)
        os.close(self._pipe)

    def _is_needed(self) -> bool:
        poller = select.poll()
        poller.register(self._pipe, select.POLLIN)
        return (
            bool(poller.poll(0))
            or self._clock.monotonic() >= self._wake_at_monotonic
            or self._clock.now().timestamp() >= self._wake_at_timestamp
            # The temporary directory was cleaned, so wake the node to create a new pipe.
            or not os.path.exists(self._path)
        )


def describe_sleep(node_id: object, seconds: float, pipe_path: str, clock: Clock) -> dict[str, Any]:
    """Return a node's report that it is needed again in ``seconds``."""
    return {
        "node": str(node_id),
        "path": pipe_path,
        "monotonic": clock.monotonic() + seconds,
        "timestamp": clock.now().timestamp() + seconds,
    }
