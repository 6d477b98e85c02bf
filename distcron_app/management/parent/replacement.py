"""The parent's side of ``--hot-restart``. ``scheduler.hot_restart`` describes the steps."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable
from typing import Any, BinaryIO

from distcron_app.management.parent import lifeline, posix
from distcron_app.management.parent.alarm import NodeAlarm
from distcron_app.management.parent.children import ChildRecord, Part
from distcron_app.management.parent.plan import HotRestartPlan, Plan
from distcron_app.management.parent.restarts import DRAINED_CODES
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.releases import ReleaseLink

_STDERR_BYTES = 16_000
_FIRST_SIGNAL_CODE = 128
# The standard input of the probe, which loads a failed release again under "python -i". Python
# executes it after the main script has ended, and it reports that script's exception to the parent.
# If the release cannot even import distcron, the parent takes the error from standard error.
_PROBE_INPUT = b"""
import os, sys
has_failed = hasattr(sys, "last_value") or "django" not in sys.modules
try:
    from distcron_app.management.parent.probe import report_error
    report_error()
finally:
    os._exit(has_failed)

"""


class Replacer:
    """Performs hot restarts.

    It starts a new node (the candidate) beside the current one, and retires the current one once
    the candidate has loaded. ``children`` is the parent's list of child processes; ``start`` starts
    one and adds it there.
    """

    def __init__(
        self,
        plan: Plan,
        hot: HotRestartPlan,
        *,
        children: list[ChildRecord],
        start: Callable[..., None],
        node_alarm: NodeAlarm | None,
        restart_alarm: NodeAlarm | None,
    ) -> None:
        self._plan = plan
        self._hot = hot
        self._children = children
        self._start = start
        self._alarms = [alarm for alarm in (node_alarm, restart_alarm) if alarm]
        self._restart_alarm = restart_alarm
        # _release is the release that last loaded successfully, and _tried is the one that the
        # latest start used. Each is a tuple of symbolic links with their targets.
        self._release = self._tried = hot.links.followed
        self._awaits_load = False
        self._request: dict[str, Any] = {}
        self._stderr: BinaryIO | None = None
        self._code: int | None = None
        self._hangups = self._answered_hangups = self._sent_hangups = 0
        self.has_failed = False

    @property
    def needs_node(self) -> bool:
        """Return whether a SIGHUP is waiting for a node to act on it."""
        return self._hangups > self._answered_hangups

    def note_hangup(self) -> None:
        self._hangups += 1

    def next_command(self) -> Invocation:
        """Return the command for a start after a sleep or a crash.

        The command stays on the release that last worked, because the one that is linked now may be
        broken. While loads fail, it alternates between the two.
        """
        is_deleted = not all(os.path.isdir(link.target) for link in self._release)
        may_move = is_deleted or (self._awaits_load and self._tried == self._release)
        self._tried = self._hot.links.read_again() if may_move else self._release
        self._awaits_load = True
        self._sent_hangups = self._answered_hangups
        return self._command(self._tried, None)

    def poll(self, child: ChildRecord) -> None:
        """Advance a hot restart, according to a child's latest report or its exit."""
        code = child.process.code
        if child.part == "candidate":
            if child.has_loaded and (code is None or "sleep" in child.report):
                self._promote(child)
            elif code is not None:
                self._on_failed_load(child, code)
        if child.part == "current" and child.has_loaded:
            self._poll_current(child)
        elif child.part == "probe" and code is not None and self._stderr:
            with self._stderr as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - _STDERR_BYTES))
                stderr = file.read().decode(errors="replace")
            error = child.report.get("error", "")
            self._fail(error=error, stderr=stderr if code else "", code=self._code)
        elif child.part == "retired" and code:
            self._plan.log("warning", "retired_node_exited", code=code)

    def _poll_current(self, node: ChildRecord) -> None:
        if self._awaits_load:
            self._release, self._awaits_load = self._tried, False
        if project := node.take_new("project"):
            for alarm in self._alarms:
                alarm.use_project(self._hot.links.pin(self._plan.node, self._release), project)
        if failure := node.take_new("failed_restart"):
            self.has_failed, self._answered_hangups = True, self._sent_hangups
            if self._restart_alarm:
                self._restart_alarm.note_failure(error=failure["error"], code=None)
        # Take no restart request from a node that has drained, or while a restart is in progress. A
        # crashed node's request is still served, because it may be for the release that ends the
        # crashes.
        if node.process.code in DRAINED_CODES or self._having("candidate", "probe"):
            return
        if request := node.take_new("restart"):
            self._answered_hangups = self._sent_hangups
            self._start_candidate(request)
        elif self._hangups > self._sent_hangups:
            self._sent_hangups = self._hangups
            node.process.tell(hangup=True)

    def _start_candidate(self, request: dict[str, Any]) -> None:
        log, links = self._plan.log, self._hot.links
        self._request, self._tried = request, links.read_again()
        command = self._command(self._tried, request["id"])
        if link := links.missed_by(command):
            self._fail(error=log.describe("release_pinned", link=link.path, release=link.target))
            return
        log("info", "node_replacing")
        try:
            self._start(command, "candidate")
        except OSError as error:
            self._fail(error=str(error))

    def _promote(self, candidate: ChildRecord) -> None:
        for old in self._having("current", "retired"):
            old.part = "retired"
            old.process.tell(retire=self._request.get("drain_seconds"))
        candidate.part, self.has_failed = "current", False
        self._release = self._tried

    def _on_failed_load(self, candidate: ChildRecord, code: int) -> None:
        error = candidate.report.get("error", "")
        if candidate.has_timed_out and candidate.deadline is not None:
            seconds = round(candidate.deadline - candidate.started_at)
            error = error or self._plan.log.describe("node_not_ready", seconds=seconds)
        if not error and code < _FIRST_SIGNAL_CODE:
            with contextlib.suppress(OSError):
                self._start_probe(code)
                return
        self._fail(error=error, code=code)

    def _start_probe(self, code: int) -> None:
        """Load the project again, to read an error that came before the command could report it.

        A node's own standard error cannot be captured for this, because its log handlers would keep
        writing to the capture file.
        """
        command = self._command(self._tried, None)
        command.environment[lifeline.PROBE_VARIABLE] = "1"
        self._stderr, self._code = posix.scratch_file(b""), code
        command.arguments.insert(1, "-i")
        with posix.scratch_file(_PROBE_INPUT) as stdin:
            self._start(command, "probe", stdin=stdin, stderr=self._stderr)

    def _fail(self, **details: object) -> None:
        for node in self._having("current"):
            node.process.tell(failed=self._request["id"], **details)

    def _having(self, *parts: Part) -> list[ChildRecord]:
        return [child for child in self._children if child.part in parts]

    def _command(self, release: tuple[ReleaseLink, ...], restart_id: int | None) -> Invocation:
        hot = self._hot
        command = hot.links.pin(self._plan.node, release)
        links = [*release, *hot.links.bypassed]
        role = {
            "parent": hot.parent_id,
            "restart": restart_id,
            "release": [[link.path, link.target] for link in links],
            "started_at": hot.started_at,
        }
        command.environment[lifeline.HOT_RESTART_VARIABLE] = json.dumps(role)
        return command
