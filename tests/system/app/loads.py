"""Subprocess workloads for the scale tests. Each function prints one JSON line."""

import itertools
import json
import threading
from datetime import UTC, datetime, timedelta
from typing import Any

from benchmarks.ticking import Ticker, resident_mb
from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import Failure, Finished, nodes
from distcron_app.models import Schedule
from distcron_app.workers.attempts.runner import Assignment, execute

BATCH = 100


def grow(*rounds: dict[str, int]) -> None:
    """Tick, compute distinct rules and fail runs; print each round's growth in MB, by workload."""
    work = _Work()
    parts = {"ticks": work.tick, "expressions": work.compute, "failures": work.fail}

    def growth(name: str, count: int) -> float:
        before = resident_mb()
        parts[name](count)
        return round(resident_mb() - before, 1)

    print(json.dumps([{name: growth(name, each[name]) for name in parts} for each in rounds]))


def prune_forever(pause_seconds: float) -> None:
    """Prune repeatedly until stopped, and print the number of deleted runs."""
    never = threading.Event()
    pruned = after = 0
    while not never.wait(pause_seconds):
        step = lifecycle.prune(after)
        after = step.after or 0
        pruned += step.count
        print(pruned, flush=True)


class _Work(Ticker):
    """A node without its loop that also runs its jobs, all of which fail."""

    def __init__(self) -> None:
        super().__init__()
        self._rules = (
            f"{minute} {hour} {day} {month} *"
            for month, day, hour, minute in itertools.product(
                range(1, 13), range(1, 29), range(24), range(60)
            )
        )
        # It never becomes due automatically.
        far = datetime(2090, 1, 1, tzinfo=UTC)
        self._schedules = [
            Schedule.objects.create(
                key=f"fails-{number}",
                name="fails",
                job="tests.system.app.fail",
                kind="once",
                run_at=far,
            )
            for number in range(BATCH)
        ]

    def compute(self, count: int) -> None:
        now = datetime(2026, 1, 1, tzinfo=UTC)
        for rule in itertools.islice(self._rules, count):
            Schedule(cron=rule, timezone="Asia/Jakarta").first_after(now)

    def fail(self, count: int) -> None:
        for _ in range(count // BATCH):
            nodes.heartbeat(self.config, self.node_id, nodes.NodeStats())
            due = database_now() - timedelta(seconds=1)
            pks = [schedule.pk for schedule in self._schedules]
            Schedule.objects.filter(pk__in=pks).update(next_run_at=due, state="active")
            runs = self.dispatcher.tick(self.node_id, BATCH).claimed.runs
            started = lifecycle.start(runs, self.node_id)
            lifecycle.finish([self._failed(run) for run in runs if run.run_id in started])
            self.leases.release_runs([run.run_id for run in runs])
            assert len(started) == BATCH

    def _failed(self, run: lifecycle.ClaimedRun) -> Finished:
        given = Assignment(
            run_id=run.run_id,
            schedule_id=run.schedule_id,
            schedule_key=run.schedule_key,
            job=run.job,
            arguments=run.arguments,
            scheduled_at=run.scheduled_at,
            attempt=1,
            fencing_token=run.fencing_token,
        )
        outcome = execute(given, context=given.context(), output_limit_bytes=10_000)
        facts: dict[str, Any] = {
            name: getattr(outcome, name)
            for name in ("run_id", "fencing_token", "state", "reason", "error", "traceback")
        }
        return Finished(
            owner_token=run.owner_token,
            finished_at=database_now(),
            failure=Failure(exceptions=outcome.exceptions),
            **facts,
        )
