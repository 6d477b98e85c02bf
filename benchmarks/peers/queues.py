"""Measure how fast the peers drain a queue that was filled before their workers started."""

import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import redis

from benchmarks.counting import executions
from benchmarks.peers.running import Peer
from benchmarks.sampling import backlog_size, sample, warm_up
from benchmarks.servers import PostgresServer, RedisServer

WORKERS = 2
CELERY = ("-m", "celery", "--app", "benchmarks.peers.celery_app")
# Allows for the connections of start-up checks and of the benchmark itself.
MAX_PERSISTENT_SESSIONS = 10

_HUEY_OPTIONS = ("--workers", str(WORKERS), "--worker-type", "process", "--quiet")
_FILLED_TABLES = "SELECT relname FROM pg_stat_user_tables WHERE pg_relation_size(relid) > 0"
_SESSIONS = "SELECT sessions FROM pg_stat_database WHERE datname = current_database()"

type Figures = dict[str, float]


class Queues:
    """Runs one peer at a time on these servers, and replaces their contents each time."""

    def __init__(self, postgres: PostgresServer, cache: RedisServer, seconds: int) -> None:
        self._postgres = postgres
        self._redis = redis.Redis.from_url(cache.url)
        self._urls = {"DATABASE_URL": postgres.url, "REDIS_URL": cache.url}
        self._seconds = seconds
        self._is_migrated = False
        self._dumps: dict[str, dict[Any, Any]] = {}

    def celery_query(self, *, persistent: bool) -> Figures:
        """Run the query job in Celery's default prefork pool."""
        worker = [*CELERY, "worker", "--without-mingle", "--concurrency", str(WORKERS)]
        return self._query("celery_app", 1_000, [worker], persistent=persistent)

    def celery_solo_query(self) -> Figures:
        """Run the query job in solo workers, which have less overhead than a pool."""
        worker = [*CELERY, "worker", "--without-mingle", "--pool", "solo", "--hostname"]
        workers = [[*worker, f"worker-{number}"] for number in range(WORKERS)]
        return self._query("celery_app", 1_000, workers, persistent=True)

    def huey_query(self, *, persistent: bool) -> Figures:
        """Run the query job as a ``db_task`` under ``run_huey``."""
        worker = ["-m", "django", "run_huey", *_HUEY_OPTIONS]
        return self._query("tasks", 3_000, [worker], persistent=persistent)

    def huey(self) -> Figures:
        """Run no-op tasks that store their results in Redis."""
        peer, jobs = self._reset(), backlog_size(5_000, self._seconds)
        self._fill_redis(peer, "huey_app", jobs)
        app = "benchmarks.peers.huey_app.huey"
        with peer.running(["-m", "huey.bin.huey_consumer", app, *_HUEY_OPTIONS]):
            rate = self._rate(peer, jobs, lambda: int(self._redis.hlen("huey.results.peers")))
        return {"per_second": rate}

    def pgqueuer(self, *, batch_size: int, expected_rate: int) -> Figures:
        """Run no-op jobs. ``per_second`` includes each job's share of the enqueueing time."""
        peer, jobs = self._reset(), backlog_size(expected_rate, self._seconds)
        enqueue_seconds = peer.call("pgqueuer_app", "enqueue", jobs)
        rate = self._sql_rate(
            peer,
            jobs,
            [["-m", "benchmarks.peers.pgqueuer_app", str(batch_size)]] * WORKERS,
            "SELECT count(*) FROM pgqueuer_log WHERE status = 'successful'",
            progress=f"SELECT coalesce(min(id) - 1, {jobs}) FROM pgqueuer",
        )
        return {"per_second": 1 / (1 / rate + enqueue_seconds / jobs), "drain_per_second": rate}

    def procrastinate(self) -> Figures:
        """Run no-op jobs, ten at a time in each worker."""
        peer, jobs = self._reset(), backlog_size(1_000, self._seconds)
        peer.call("procrastinate_app", "enqueue", jobs)
        worker = ["-m", "procrastinate", "--log-level", "error"]
        worker += ["--app", "benchmarks.peers.procrastinate_app.app", "worker", "--concurrency=10"]
        query = "SELECT count(*) FROM procrastinate_jobs WHERE status = 'succeeded'"
        return {"per_second": self._sql_rate(peer, jobs, [worker] * WORKERS, query)}

    def simple_loop(self) -> Figures:
        """Run processes that loop over the same occurrences with a lock and a row for each."""
        peer, jobs = self._reset(), backlog_size(2_000, self._seconds)
        loops = [
            ["-m", "benchmarks.peers.tutorial", str(number * jobs // WORKERS), str(jobs)]
            for number in range(WORKERS)
        ]
        query = "SELECT count(*) FROM peers_occurrence WHERE finished_at IS NOT NULL"
        return {"per_second": self._sql_rate(peer, jobs, loops, query)}

    def _query(
        self, module: str, expected_rate: int, workers: Sequence[list[str]], *, persistent: bool
    ) -> Figures:
        jobs = backlog_size(expected_rate, self._seconds)
        with tempfile.TemporaryDirectory(prefix="distcron-bench-peer-") as folder:
            trace = Path(folder) / "trace"
            peer = self._reset(
                DISTCRON_BENCH_TRACE=str(trace), DISTCRON_BENCH_PERSISTENT="1" if persistent else ""
            )
            self._fill_redis(peer, module, jobs)
            with peer.running(*workers):
                rate = self._rate(peer, jobs, lambda: executions(trace))
            runs, sessions = executions(trace), self._postgres.value(_SESSIONS)
        if persistent and sessions > MAX_PERSISTENT_SESSIONS:
            raise SystemExit(f"Connections did not persist: {sessions} for {runs} jobs.")
        return {"per_second": rate, "runs": runs, "sessions": sessions}

    def _reset(self, **environment: str) -> Peer:
        peer = Peer(**self._urls, **environment)
        if not self._is_migrated:
            self._postgres.copy_database("template0", "distcron")
            peer.migrate()
            self._postgres.copy_database("distcron", "peers")
            self._is_migrated = True
        self._postgres.copy_database("peers", "distcron")
        self._redis.flushall()
        return peer

    def _fill_redis(self, peer: Peer, module: str, jobs: int) -> None:
        # Enqueueing takes longer than the measurement, so later rounds restore a copy.
        if module not in self._dumps:
            peer.call(module, "enqueue", jobs)
            self._dumps[module] = {key: self._redis.dump(key) for key in self._redis.scan_iter()}
        for key, value in self._dumps[module].items():
            self._redis.restore(key, 0, value, replace=True)

    def _sql_rate(
        self,
        peer: Peer,
        jobs: int,
        workers: Sequence[list[str]],
        completed: str,
        progress: str = "",
    ) -> float:
        with self._postgres.connect() as connection:

            def count(query: str) -> int:
                return int(connection.execute(query).fetchall()[0][0])

            # Statistics of an empty table would mislead the planner once it has grown.
            for (table,) in connection.execute(_FILLED_TABLES).fetchall():
                connection.execute(f"VACUUM ANALYZE {table}")
            with peer.running(*workers):
                return self._rate(
                    peer, jobs, lambda: count(completed), lambda: count(progress or completed)
                )

    def _rate(
        self,
        peer: Peer,
        jobs: int,
        completed: Callable[[], int],
        progress: Callable[[], int] | None = None,
    ) -> float:
        def poll() -> int:
            peer.check()
            return (progress or completed)()

        warm_up(poll, jobs)
        runs, elapsed = sample(completed, jobs, self._seconds, progress=poll)
        return runs / elapsed
