"""The restart policy and backoff after a node's unexpected exit."""

from __future__ import annotations

from typing import Literal

from distcron_app.management.parent.children import ChildRecord
from distcron_app.management.parent.plan import Plan
from distcron_app.stop_signals import EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED

# A node has these exit codes only if it was told to stop.
DRAINED_CODES = (0, EXIT_DRAIN_TIMEOUT, EXIT_INTERRUPTED)
_EXIT_ERROR = 1
_FIRST_DELAY_SECONDS = 1
_MAX_DELAY_SECONDS = 30
# A node that has lived this long resets the backoff.
_STABLE_SECONDS = 60
# The most time that a node is ever allowed for loading. It bounds how long a hung load can delay
# the first start after a fix.
_MAX_LOAD_SECONDS = 960

Verdict = Literal["end_command", "stay_stopped", "await_edit", "restart"]


class RestartPolicy:
    """Decides whether to restart a node that has exited, and after which delay.

    With a web server, a node's exit never ends the command. ``has_worked`` is True once any node
    has been ready.
    """

    def __init__(self, plan: Plan, *, reloads: bool) -> None:
        self._plan = plan
        self._reloads = reloads
        self._delay_seconds = _FIRST_DELAY_SECONDS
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

    def judge_exit(self, node: ChildRecord) -> Verdict:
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
        if lived_seconds >= _STABLE_SECONDS:
            self.reset_backoff()
        seconds = self._delay_seconds
        self._delay_seconds = min(2 * seconds, _MAX_DELAY_SECONDS)
        return seconds

    def reset_backoff(self) -> None:
        self._delay_seconds = _FIRST_DELAY_SECONDS
