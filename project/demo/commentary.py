"""Print a line for each event of the running demo, as read from the database."""

import signal
import threading
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from zoneinfo import ZoneInfo

from django.conf import settings
from django.db import OperationalError, close_old_connections, connection

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import Node, Run, Schedule
from project.demo.failover import Failover, Minority
from project.demo.schedules import HEARTBEAT
from project.demo.tally import Tally, Verdict

POLL_SECONDS = 0.25
# A longer gap between two polls means that the machine was suspended.
SUSPEND_SECONDS = 10.0
HEARTBEATS_BEFORE_FAILOVER = 2
_NUMBERS = {1: "one", 2: "two", 3: "three"}
_RULE = "─" * 78


class Commentary:
    """Verify the heartbeat's runs, stage the failover and report other outcomes.

    ``kill`` and ``restart`` take a node name. ``ended`` returns the exit codes of processes that
    exited unexpectedly. ``members`` names the Redlock servers, if any.
    """

    def __init__(
        self,
        *,
        write: Callable[[str], None],
        kill: Callable[[str], None],
        restart: Callable[[str], object],
        ended: Callable[[], Mapping[str, int]],
        seconds: float | None,
        members: Sequence[str] = (),
    ) -> None:
        self._write = write
        self._restart = restart
        self._ended = ended
        self._seconds = seconds
        self._clock = Clock()
        self._zone = ZoneInfo(settings.TIME_ZONE)
        self._now = database_now()
        self._heartbeat = Schedule.objects.get(key=HEARTBEAT)
        self._tally = Tally(self._heartbeat, self._now)
        self._failover = Failover(write=self._print, kill=kill, restart=restart)
        self._minority = Minority(members, write=self._print, kill=kill)
        self._last_run_id = Run.objects.order_by("-id").values_list("id", flat=True).first() or 0
        self._unreported: set[int] = set()
        self._crashed: set[str] = set()

    def run(self) -> int:
        """Run until the time limit. Return 0 if no run was missed and the failover succeeded."""
        self._write(f" live {_RULE}\n")
        self._write(
            " Open the URL above. Press Ctrl-C to stop; make demo-clean removes the data.\n"
        )
        started = last = self._clock.monotonic()
        never = threading.Event()
        while self._seconds is None or self._clock.monotonic() - started < self._seconds:
            if self._clock.monotonic() - last > SUSPEND_SECONDS:
                self._restart_count("the machine was suspended")
            last = self._clock.monotonic()
            self._poll()
            self._clock.wait(never, POLL_SECONDS)
        return self._summarize()

    def _poll(self) -> None:
        try:
            close_old_connections()
            self._now = database_now()
            if self._tally.was_edited():
                self._restart_count("the heartbeat was edited")
            for verdict in self._tally.check(self._now):
                self._report_verdict(verdict)
            if self._tally.total >= HEARTBEATS_BEFORE_FAILOVER:
                self._failover.advance(self._now, self._tally.next_at)
            if self._failover.is_over:
                self._minority.advance(self._tally.exact)
            self._report_outcomes()
        except OperationalError as error:
            connection.close()
            self._print(f"✖ database: {error}")
        for name, code in self._ended().items():
            if code == -signal.SIGKILL and name.startswith("node-"):
                self._print(f"{name} was killed; restarting it while the other nodes continue")
                self._restart(name)
            elif name not in self._crashed:
                self._crashed.add(name)
                self._print(f"✖ {name} exited unexpectedly; see .demo/log/{name}.log")

    def _restart_count(self, reason: str) -> None:
        self._tally.skip_to(database_now())
        self._print(f"{reason}; counting resumes now")

    def _report_verdict(self, verdict: Verdict) -> None:
        alive = set(Node.objects.alive().values_list("name", flat=True))
        others = [name for name in alive if name not in (verdict.node, self._failover.down)]
        count = f"({self._tally.exact}/{self._tally.total} so far)"
        if verdict.is_exact:
            of = _NUMBERS.get(len(others) + 1, str(len(others) + 1))
            text = f"{HEARTBEAT} due → {verdict.node} ran it"
            text = f"{text:<32} exactly one of {of} ✔ {count}"
        else:
            text = f"{HEARTBEAT} due → ✖ not exactly one: {verdict.detail} {count}"
        self._print(text, verdict.scheduled_at)

    def _report_outcomes(self) -> None:
        others = Run.objects.of(SCHEDULES).exclude(schedule=self._heartbeat.pk)
        fresh = others.filter(pk__gt=self._last_run_id)
        self._unreported.update(fresh.values_list("pk", flat=True))
        self._last_run_id = max(self._unreported | {self._last_run_id})
        runs = Run.objects.filter(pk__in=self._unreported).select_related("node").order_by("pk")
        for run in runs:
            if run.is_final:
                self._unreported.discard(run.pk)
                self._print(_describe_outcome(run))

    def _summarize(self) -> int:
        counts = f"{self._tally.exact} of {self._tally.total} runs executed exactly once"
        seconds = self._failover.seconds
        failover = "no failover was seen" if seconds is None else f"failover {seconds:.1f} s"
        passed = (
            self._tally.exact > 0
            and not self._tally.missed
            and not self._crashed
            and seconds is not None
            and self._minority.is_proved(self._tally.exact)
        )
        verdict = "✔ passed" if passed else "✖ failed"
        self._write(f" {_RULE}\n {verdict}: {counts}, {failover}\n")
        return 0 if passed else 1

    def _print(self, text: str, at: datetime | None = None) -> None:
        stamp = (at or database_now()).astimezone(self._zone).strftime("%H:%M:%S")
        self._write(f" {stamp}  {text}\n")


def _describe_outcome(run: Run) -> str:
    node = run.node.name if run.node else "no node"
    if run.state == Run.State.SKIPPED:
        blocked_by = (run.details or {}).get("blocked_by", "?")
        reason = f"run {blocked_by} is still active" if run.reason == "overlap" else run.reason
        return f"{run.schedule_name} skipped: {reason}"
    if run.state == Run.State.LOST:
        return f"{run.schedule_name} on {node}: lost ✖ (at most once: not retried automatically)"
    symbol = "✔" if run.state == Run.State.SUCCEEDED else "✖"
    return f"{run.schedule_name} on {node}: {run.state} {symbol} {run.error}".rstrip()
