"""Start a node when one is needed: at first, after an edit or a failure, and to end a sleep.

``Replacer`` is the parent's side of ``--hot-restart``, whose steps ``scheduler.hot_restart`` lists.
"""

import contextlib
import json
import os
from collections.abc import Callable
from typing import Any, BinaryIO

from distcron_app.clock import Clock
from distcron_app.management.parent import lifeline, posix
from distcron_app.management.parent.alarm import NodeAlarm
from distcron_app.management.parent.children import (
    DRAINED_CODES,
    ChildRecord,
    Part,
    RestartPolicy,
    Sleeper,
)
from distcron_app.management.parent.plan import HotRestartPlan, Plan
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.releases import ReleaseLink
from distcron_app.platforms.stop_signals import EXIT_DRAIN_TIMEOUT
lazy from distcron_app.management.parent import system
lazy from distcron_app.management.parent.sources import SourceWatcher

# The minimum time allowed for marking a sleeping node as stopped. That requires loading the
# project, however short the drain period is.
_MIN_STOP_SECONDS = 15.0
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


class NodeSupervisor:
    """Starts nodes, and keeps a record of each process until it exits.

    ``code`` is the nodes' contribution to the command's exit code. Signal handlers may call
    ``stop()`` and ``interrupt()`` in the middle of ``poll()``.
    """

    def __init__(
        self,
        plan: Plan,
        clock: Clock,
        *,
        spawn: Callable[..., system.Node],
        sources: SourceWatcher | None,
        alarm: NodeAlarm | None,
        restart_alarm: NodeAlarm | None,
    ) -> None:
        self._plan = plan
        self._clock = clock
        self._spawn = spawn
        self._sources = sources
        self._alarm = alarm
        self._sleeper: Sleeper | None = None
        self._start_at: float | None = clock.monotonic()
        self._is_interrupted = False
        self.policy = RestartPolicy(plan, reloads=sources is not None)
        self.children: list[ChildRecord] = []
        self.is_stopping = False
        self._code = 0
        self._has_cut_old_jobs = False
        self.replacer: Replacer | None = None
        if plan.hot_restart:
            self.replacer = Replacer(
                plan,
                plan.hot_restart,
                children=self.children,
                start=self._load,
                node_alarm=alarm,
                restart_alarm=restart_alarm,
            )

    @property
    def code(self) -> int:
        return EXIT_DRAIN_TIMEOUT if self._has_cut_old_jobs else self._code

    @property
    def current(self) -> ChildRecord | None:
        return next((child for child in self.children if child.part == "current"), None)

    @property
    def has_node(self) -> bool:
        return any(child.state != "recording" for child in self.children)

    @property
    def is_asleep(self) -> bool:
        return self._sleeper is not None and not self._sleeper.is_woken

    @property
    def is_working(self) -> bool:
        return self.is_asleep or bool(self.current and self.current.has_loaded)

    def poll(self) -> bool:
        """Update each child's record, and start any process that is due.

        Return False once a stop was requested and all children have exited.
        """
        for child in list(self.children):
            self._poll_child(child)
        if not self.is_stopping:
            self._start_if_needed()
            return True
        self._drain()  # Drain again, in case the signal came while a node was being started.
        if self._sleeper and not self.children:
            self._record_stop(self._sleeper)
        return bool(self.children)

    def stop(self) -> None:
        """Drain the nodes, and start no more."""
        self.is_stopping = True
        self._drain()

    def interrupt(self, signum: int) -> None:
        """Pass on a stop signal, and start no further process."""
        self.is_stopping = self._is_interrupted = True
        for child in self.children:
            child.interrupt(signum)

    def _drain(self) -> None:
        for child in self.children:
            child.drain()

    def _poll_child(self, child: ChildRecord) -> None:
        child.poll(self._clock.monotonic())
        if child.has_timed_out and child.state != "recording":
            self.policy.note_load(self._clock.monotonic() - child.started_at)
        if self.replacer and not self.is_stopping:
            self.replacer.poll(child)
        if child.part == "current" and child.take_new("ready"):
            # Cancel any planned restart. The node that is ready now may come from a hot restart,
            # and then also takes the place of one that has exited.
            if self.replacer:
                self._start_at = None
            self.policy.note_load(child.load_seconds or 0.0)
            self.policy.has_worked = True
            # The sleep is over: the node that is ready has its own database row and wake-up pipe.
            self._forget_sleeper()
        if child.process.code is not None:
            self.children.remove(child)
            self._on_exit(child, child.process.code)
            child.process.close()

    def _on_exit(self, child: ChildRecord, code: int) -> None:
        if child.part != "current":
            self._has_cut_old_jobs |= self.is_stopping and code == EXIT_DRAIN_TIMEOUT
            return
        self._code = 0
        if self._alarm and "audiences" in child.report:
            self._alarm.audiences = child.report["audiences"]
        if child.state == "recording":
            self._forget_sleeper(keeps_path=code != 0)
            return
        if "sleep" in child.report and (pipe := child.process.take_pipe()) is not None:
            seconds = child.load_seconds or 0.0
            self._sleeper = Sleeper(child.report["sleep"], pipe, self._clock, load_seconds=seconds)
            self.policy.failure_count = 0
        elif self.is_stopping or child.state == "draining":
            self._code = code
        else:
            self._on_unexpected_exit(child, code)

    def _on_unexpected_exit(self, node: ChildRecord, code: int) -> None:
        if code == 0:
            # Exit code 0 without a sleep report means that the node was drained while it slept, so
            # stop waiting to wake it.
            self._forget_sleeper()
        verdict = self.policy.judge_exit(node)
        if verdict == "end_command" and self.children:
            # Retired nodes are still finishing their jobs, which would be stopped if the parent
            # exited. Restart the node here instead of leaving that to the process manager.
            seconds = self._plan_restart(self._clock.monotonic() - node.started_at)
            self._plan.log("warning", "node_restarting", code=code, seconds=seconds)
            return
        if verdict == "end_command" or not self._plan.is_service:
            self._code = code
        if verdict == "end_command":
            self.stop()
        elif verdict == "stay_stopped":
            self._sources = None
            self._plan.log("warning", "node_stopped", code=code)
            if self._alarm:
                self._alarm.note_drain()
        elif verdict == "await_edit" and self._sources:
            self._sources.report_failure(code)
        else:
            self._restart(node, code)

    def _restart(self, node: ChildRecord, code: int) -> None:
        log, error = self._plan.log, node.report.get("error", "")
        age = self._clock.monotonic() - node.started_at
        if node.has_timed_out:
            log("error", "node_not_ready", seconds=int(age))
            error = error or log.describe("node_not_ready", seconds=int(age))
        log("error", "node_restarting", code=code, seconds=self._plan_restart(age))
        if self._alarm:
            loading_seconds = 0.0 if node.has_loaded else age
            self._alarm.note_failure(error=error, code=code, loading_seconds=loading_seconds)

    def _plan_restart(self, lived_seconds: float) -> int:
        """Set the time of the next start, and return the seconds until then."""
        seconds = self.policy.next_delay(lived_seconds)
        self._start_at = self._clock.monotonic() + seconds
        return seconds

    def _start_if_needed(self) -> None:
        now = self._clock.monotonic()
        has_room = all(child.part == "retired" for child in self.children)
        if self.replacer and self.replacer.needs_node and has_room:
            if self._sleeper:
                self._sleeper.wake_now()
            elif self._start_at is None:
                self._start_at = now
        if self._sleeper:
            self._sleeper.touch_alive_file()
            if self._sleeper.take_wakeup():
                self._start_at = now
        if self._sources and self._sources.report_change():
            self._drain()
            self._start_at = now
        if has_room and self._start_at is not None and now >= self._start_at:
            self._start_node()

    def _start_node(self) -> None:
        self._start_at = None
        if self._sources:
            self._sources.reset()
        variables = {lifeline.SLEEPER_VARIABLE: self._sleeper.node_id} if self._sleeper else {}
        try:
            self._load(self._command(variables), "current")
        except OSError as error:  # The host may be out of memory or processes.
            if not self._plan.is_service:
                raise
            seconds = self._plan_restart(0)
            self._plan.log("error", "node_not_started", cause=str(error), seconds=seconds)
            if self._alarm:
                self._alarm.note_failure(error=str(error), code=None)

    def _record_stop(self, sleeper: Sleeper) -> None:
        """Start the process that marks the sleeping node as stopped."""
        self._plan.log("info", "sleep_ended")
        if not self._is_interrupted:
            variables = {lifeline.STOP_VARIABLE: sleeper.node_id}
            seconds = max(_MIN_STOP_SECONDS, self._plan.short_drain_seconds)
            with contextlib.suppress(OSError):
                process, now = self._spawn(self._command(variables)), self._clock.monotonic()
                record = ChildRecord(process, "recording", now=now, limit_seconds=seconds)
                self.children.append(record)
        if not self.children:
            self._forget_sleeper(keeps_path=True)

    def _command(self, variables: dict[str, str]) -> Invocation:
        command = self.replacer.next_command() if self.replacer else self._plan.node
        return command._replace(environment=command.environment | variables)

    def _load(self, command: Invocation, part: Part, **options: Any) -> None:
        now, limit = self._clock.monotonic(), self.policy.load_limit_seconds
        child = ChildRecord(
            self._spawn(command, **options), "loading", now=now, limit_seconds=limit
        )
        child.part = part
        self.children.append(child)

    def _forget_sleeper(self, *, keeps_path: bool = False) -> None:
        if self._sleeper:
            self._sleeper.close(keeps_path=keeps_path)
            self._sleeper = None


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
