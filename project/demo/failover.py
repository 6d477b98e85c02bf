"""The scripted failure: kill the node that runs a report, and time what happens next."""

from collections.abc import Callable, Sequence
from datetime import datetime, timedelta

from distcron_app import schedules
from distcron_app.models import Node, Run
from project.demo.schedules import SLOW_REPORT

# Kill once the report has made progress and no heartbeat run is about to start.
RUNS_FOR = timedelta(seconds=2)
QUIET_FOR = timedelta(seconds=1.5)
GIVE_UP_AFTER = timedelta(seconds=60)


class Failover:
    """Kill one node with SIGKILL and wait for another to recover its run."""

    def __init__(
        self,
        *,
        write: Callable[[str], None],
        kill: Callable[[str], None],
        restart: Callable[[str], object],
    ) -> None:
        self._print = write
        self._kill = kill
        self._restart = restart
        self._run_id = 0
        self._victim: Node | None = None
        self._killed_at: datetime | None = None
        self.seconds: float | None = None
        self.failed = False

    @property
    def is_over(self) -> bool:
        return self.failed or self.seconds is not None

    @property
    def down(self) -> str:
        """Return the name of the killed node until it is restarted, or ""."""
        is_down = self._victim is not None and self.seconds is None
        return self._victim.name if self._victim and is_down else ""

    def advance(self, now: datetime, next_counted_at: datetime) -> None:
        if self.is_over:
            return
        if self._killed_at is None:
            self._kill_running_node(now, next_counted_at)
        else:
            self._watch(now, self._killed_at)

    def _kill_running_node(self, now: datetime, next_counted_at: datetime) -> None:
        reports = Run.objects.open().filter(schedule__key=SLOW_REPORT, cancel_requested_at=None)
        if not reports.exists():
            # A scheduled report can be a minute away, or be skipped for an earlier demo's.
            schedules.run_now(SLOW_REPORT, queue_if_busy=True, actor="demo")
        # A second attempt has no recovery left.
        run = reports.filter(state=Run.State.RUNNING, attempt=1).select_related("node").first()
        if run is None or run.node is None or run.started_at is None:
            return
        if now - run.started_at < RUNS_FOR or next_counted_at - now < QUIET_FOR:
            return
        self._victim, self._run_id, self._killed_at = run.node, run.pk, now
        self._print(f'demo kills {run.node.name} with SIGKILL while it runs "{SLOW_REPORT}" …')
        self._kill(run.node.name)

    def _watch(self, now: datetime, killed_at: datetime) -> None:
        run = Run.objects.select_related("node").get(pk=self._run_id)
        victim = self._victim
        if victim and run.attempt > 1 and run.started_at and run.node_id != victim.pk:
            self.seconds = (run.started_at - killed_at).total_seconds()
            node = run.node.name if run.node else "another node"
            self._print(
                f"lease of {victim.name} expired; {node} runs the report "
                f"as attempt {run.attempt} ✔ failover {self.seconds:.1f} s"
            )
            self._restart(victim.name)
            self._print(f"restarting {victim.name} with a new node id")
        elif now - killed_at > GIVE_UP_AFTER:
            self.failed = True
            self._print(f"✖ no node recovered run {run.pk}; it is {run.state}")


class Minority:
    """Kill a minority of the Redlock servers, if there are any, and check that runs continue."""

    def __init__(
        self, members: Sequence[str], *, write: Callable[[str], None], kill: Callable[[str], None]
    ) -> None:
        self._members = members
        self._print = write
        self._kill = kill
        self._exact_before: int | None = None

    def advance(self, exact: int) -> None:
        """Kill the servers, once. ``exact`` is the number of verified runs so far."""
        if not self._members or self._exact_before is not None:
            return
        self._exact_before = exact
        victims = self._members[: (len(self._members) - 1) // 2]
        for name in victims:
            self._kill(name)
        left = len(self._members) - len(victims)
        self._print(f"demo kills {' and '.join(victims)}: {left} of {len(self._members)} remain …")

    def is_proved(self, exact: int) -> bool:
        """Return whether a run has succeeded since the servers were killed."""
        return not self._members or exact > (self._exact_before or exact)
