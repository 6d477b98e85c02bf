"""Time a burst of schedules that are due together, in the same way for every scheduler.

Schedules are numbered from 1. The first ``WARM_UP_RUNS`` are due as soon as the scheduler starts,
so that it has loaded its schedules and opened its connections before the burst.
"""

import contextlib
import dataclasses
import math
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from datetime import UTC, datetime

from benchmarks.backlog import Backlog, Backlogs, count_errors
from benchmarks.counting import schedule_counts
from benchmarks.nodes import Nodes
from benchmarks.peers.queues import CELERY, WORKERS, Figures
from benchmarks.peers.running import BEAT_PYTHON, ROOT, Peer
from benchmarks.query import WARM_UP_RUNS
from benchmarks.sampling import POLL_SECONDS

# The time to start and warm up: a fixed part, and a part for each schedule that is loaded.
LEAD_SECONDS, LEAD_SECONDS_EACH = 5, 0.0012
MAX_LEAD_SECONDS = 120
# The least time between the end of the warm-up and the burst.
REST_SECONDS = 1

_SESSIONS = "SELECT sessions FROM pg_stat_database WHERE datname = current_database()"


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Scheduler:
    """A system under test."""

    # Replaces the servers' contents with a warm-up and this many schedules, all due.
    load: Callable[[int], None]
    # Runs the processes, given the time of the burst.
    running: Callable[[datetime], AbstractContextManager[None]]
    schedule_table: str
    # The assignments that make a schedule due at ``%(due_at)s``.
    postpone: str
    # Selects the schedule's ``number`` and the row's ``xmin`` for each stored success.
    successes: str


class Bursts:
    """Runs one scheduler at a time on the nodes' servers, and replaces their contents each time."""

    def __init__(self, nodes: Nodes, cap_seconds: int) -> None:
        self._nodes = nodes
        self._cap_seconds = cap_seconds
        self._backlogs = Backlogs(nodes)
        self._beat = self._install("beat", BEAT_PYTHON, "django_celery_beat django_celery_results")
        self._django_q = self._install("django_q", sys.executable, "django_q")

    def _install(self, template: str, python: str, apps: str) -> Peer:
        """Return a peer, and store its empty tables in the database ``template``."""
        settings = {
            "DJANGO_SETTINGS_MODULE": "benchmarks.peers.scheduler_settings",
            "DISTCRON_BENCH_APPS": apps,
        }
        peer = Peer(ROOT, python, **self._nodes.environment | settings)
        self._nodes.postgres.copy_database("template0", "distcron")
        peer.migrate()
        self._nodes.postgres.copy_database("distcron", template)
        return peer

    def distcron(self) -> Scheduler:
        """Return the nodes with their default settings."""
        return Scheduler(
            load=lambda size: self._backlogs.load(
                Backlog(f"burst-{size}", WARM_UP_RUNS + size, {"job": "benchmarks.query"})
            ),
            running=lambda _due_at: self._running_nodes(),
            schedule_table="distcron_schedule",
            postpone="next_run_at = %(due_at)s, interval_anchor = %(due_at)s",
            successes=(
                "SELECT schedule_id AS number, xmin FROM distcron_run WHERE state = 'succeeded'"
            ),
        )

    def celery_beat(self) -> Scheduler:
        """Return beat with solo workers, which have less overhead than a pool."""
        worker = [*CELERY, "worker", "--pool", "solo"]
        worker += ["--without-mingle", "--without-gossip", "--without-heartbeat"]
        workers = [[*worker, "--hostname", f"worker-{number}"] for number in range(WORKERS)]
        return Scheduler(
            load=lambda size: self._load_peer(self._beat, "beat", "celery_app", size),
            running=lambda _due_at: self._running_peer(self._beat, [*CELERY, "beat"], *workers),
            schedule_table="django_celery_beat_periodictask",
            postpone="last_run_at = %(due_at)s - interval '24 hours'",
            successes=(
                "SELECT result::int AS number, xmin FROM django_celery_results_taskresult "
                "WHERE status = 'SUCCESS'"
            ),
        )

    def django_q(self) -> Scheduler:
        """Return a cluster for each node, because a cluster stores its outcomes one at a time."""
        clusters = [["-m", "django", "qcluster"]] * len(self._nodes.names)
        checker = ["-m", "benchmarks.peers.django_q_app"]
        return Scheduler(
            load=lambda size: self._load_peer(self._django_q, "django_q", "django_q_app", size),
            running=lambda due_at: self._running_peer(
                self._django_q, [*checker, str(due_at.timestamp())], *clusters
            ),
            schedule_table="django_q_schedule",
            postpone="next_run = %(due_at)s",
            successes='SELECT "group"::int AS number, xmin FROM django_q_task WHERE success',
        )

    def measure(self, scheduler: Scheduler, size: int) -> Figures:
        """Return the seconds until the last outcome, and the finished, lost and doubled runs.

        If fewer than ``size`` runs finish within the cap, the seconds are the cap. A scheduler that
        is not ready in time is started again with a longer lead.
        """
        lead_seconds = LEAD_SECONDS + size * LEAD_SECONDS_EACH
        while lead_seconds <= MAX_LEAD_SECONDS:
            due_at = self._prepare(scheduler, size, lead_seconds)
            with scheduler.running(due_at):
                is_ready = self._wait(scheduler, WARM_UP_RUNS, due_at.timestamp() - REST_SECONDS)
                if is_ready:
                    self._wait(
                        scheduler, WARM_UP_RUNS + size, due_at.timestamp() + self._cap_seconds
                    )
            if is_ready:
                return self._figures(scheduler, size, due_at)
            lead_seconds *= 2
        raise SystemExit(f"The warm-up did not end in time for {scheduler.schedule_table}.")

    def _prepare(self, scheduler: Scheduler, size: int, lead_seconds: float) -> datetime:
        scheduler.load(size)
        due_at = datetime.fromtimestamp(math.ceil(time.time() + lead_seconds), UTC)
        table = scheduler.schedule_table
        with self._nodes.postgres.connect() as connection:
            connection.execute(
                f"UPDATE {table} SET {scheduler.postpone} WHERE id > {WARM_UP_RUNS}",
                {"due_at": due_at},
            )
            connection.execute(f"VACUUM ANALYZE {table}")
        return due_at

    def _wait(self, scheduler: Scheduler, count: int, deadline: float) -> bool:
        """Return whether ``count`` schedules succeed before the Unix time ``deadline``."""
        query = f"SELECT count(DISTINCT number) FROM ({scheduler.successes}) successes"
        with self._nodes.postgres.connect() as connection:
            while time.time() < deadline:
                self._beat.check()
                self._django_q.check()
                # The execution counters cost the database nothing, so they are read first.
                if (
                    self._backlogs.executed() >= count
                    and connection.execute(query).fetchall()[0][0] >= count
                ):
                    return True
                time.sleep(POLL_SECONDS)
        return False

    def _figures(self, scheduler: Scheduler, size: int, due_at: datetime) -> Figures:
        query = (
            f"SELECT number, pg_xact_commit_timestamp(xmin) FROM ({scheduler.successes}) successes "
            f"WHERE number > {WARM_UP_RUNS}"
        )
        with self._nodes.postgres.connect() as connection:
            rows = connection.execute(query).fetchall()
        outcomes = [(number, (stored_at - due_at).total_seconds()) for number, stored_at in rows]
        executions = schedule_counts(self._nodes.trace).read_bytes()
        return burst_figures(outcomes, executions, size=size, cap_seconds=self._cap_seconds)

    def _load_peer(self, peer: Peer, template: str, module: str, size: int) -> None:
        self._nodes.postgres.copy_database(template, "distcron")
        self._nodes.flush_redis()
        schedule_counts(self._nodes.trace).write_bytes(bytes(WARM_UP_RUNS + size + 1))
        peer.call(module, "add_schedules", size)

    @contextlib.contextmanager
    def _running_nodes(self) -> Iterator[None]:
        self._nodes.start()
        yield
        self._nodes.drain()

    @contextlib.contextmanager
    def _running_peer(self, peer: Peer, *programs: list[str]) -> Iterator[None]:
        with peer.running(*programs):
            yield
        if (sessions := self._nodes.postgres.value(_SESSIONS)) >= WARM_UP_RUNS:
            raise SystemExit(f"Connections did not persist: the peer opened {sessions}.")


def burst_figures(
    outcomes: Sequence[tuple[int, float]], executions: bytes, *, size: int, cap_seconds: int
) -> Figures:
    """Evaluate a burst, given each stored success's schedule and its seconds after the due time.

    A schedule without an outcome is unfinished. It cannot be told from a lost run, and makes the
    burst last as long as the cap.
    """
    states: dict[int, list[str]] = {}
    for number, _seconds in outcomes:
        states.setdefault(number, []).append("succeeded")
    errors = count_errors(((number, False, each) for number, each in states.items()), executions)
    in_time = {number: seconds for number, seconds in outcomes if seconds <= cap_seconds}
    return {
        "seconds": max(in_time.values()) if len(in_time) == size else cap_seconds,
        "finished": len(in_time),
        "lost": errors["lost"],
        "doubled": errors["doubled"],
    }
