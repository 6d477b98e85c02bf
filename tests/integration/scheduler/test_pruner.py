"""A node's pruning thread: complete passes, shards, pacing and errors."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
from django.db import OperationalError, connection, transaction
from django.db.models import Sum

from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history import expired_runs
from distcron_app.lifecycle.nodes import SINGLE_SHARD, Shard
from distcron_app.models import Run, RunDay, Schedule
from distcron_app.scheduler.housekeeping import pruner
from distcron_app.scheduler.housekeeping.pruner import PAUSE_SECONDS, Pruner, PruningPass
from tests.clock import ManualClock
from tests.factories import make_schedule
from tests.integration.lifecycle.history import fill_history

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


class PrunedLog:
    def __init__(self) -> None:
        self.counts: list[int] = []
        self.written = threading.Event()

    def __call__(self, event: str, *, runs: int) -> None:
        self.counts.append(runs)
        self.written.set()


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expired_runs, "SCHEDULES_PER_STEP", 2)
    monkeypatch.setattr(pruner, "_BATCH", 4)
    monkeypatch.setattr(pruner, "_MIN_FOUND", 6)
    monkeypatch.setattr(pruner, "_SQLITE_YIELD_SECONDS", 0)


def make_pruner(log: Any = None, shard: Shard = SINGLE_SHARD) -> Pruner:
    return Pruner(clock=ManualClock(), log=log or PrunedLog(), shard=lambda: shard)


def history(schedule_count: int, runs_each: int, **limits: int) -> list[Schedule]:
    schedules = [make_schedule(**limits) for _ in range(schedule_count)]
    fill_history(schedules, schedule_count * runs_each, database_now() - timedelta(days=2))
    return schedules


def prune_in_thread(node: Pruner) -> None:
    try:
        node.prune_if_due()
    finally:
        connection.close()


def test_one_pass_applies_every_limit_of_every_schedule() -> None:
    history(3, 10, keep_days=1)
    history(4, 10, keep_succeeded=2)
    newest = list(Run.objects.all()[:8])
    node = make_pruner(log := PrunedLog())
    assert node.prune_if_due() == pruner.BUSY_PAUSE_SECONDS
    assert list(Run.objects.all()) == newest
    assert node.prune_if_due() == PAUSE_SECONDS * pruner.IDLE_PAUSES
    assert log.counts == [62]


def test_a_backlog_continues_at_once_and_does_not_starve_other_schedules() -> None:
    history(2, 70, keep_days=1)
    (last,) = history(1, 1, keep_days=1)
    node = make_pruner()
    assert node.prune_if_due() == 0
    assert not last.runs.exists()
    assert node.prune_if_due() > 0
    assert not Run.objects.exists()


def test_a_node_prunes_only_its_shard() -> None:
    schedules = history(8, 1, keep_days=1)
    for number in range(3):
        make_pruner(shard=Shard(number, 3)).prune_if_due()
        left = set(Run.objects.values_list("schedule", flat=True))
        assert left == {each.pk for each in schedules if each.pk % 3 > number}


def test_raising_a_limit_stops_the_deletion_after_the_current_batch() -> None:
    history(1, 20, keep_days=1)

    def raise_limit(execute: Any, sql: str, *arguments: Any) -> Any:
        if "INSERT INTO distcron_runday" in sql:
            Schedule.objects.update(keep_days=10)
        return execute(sql, *arguments)

    with connection.execute_wrapper(raise_limit):
        make_pruner().prune_if_due()
    assert Run.objects.count() == 16


def test_a_stopped_pruner_deletes_nothing() -> None:
    history(1, 1, keep_days=1)
    node = make_pruner()
    node.stop()
    node.prune_if_due()
    assert Run.objects.exists()


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_nodes_prune_their_shards_concurrently() -> None:
    history(6, 30, keep_succeeded=2)
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(prune_in_thread, [make_pruner(shard=Shard(n, 2)) for n in range(2)]))
    assert Run.objects.count() == 12
    assert RunDay.objects.aggregate(total=Sum("succeeded")) == {"total": 168}


@pytest.mark.databases("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_a_pass_does_not_wait_for_a_locked_run_or_schedule() -> None:
    (schedule,) = history(1, 4, keep_days=1)
    run = Run.objects.earliest("pk")
    with ThreadPoolExecutor(1) as pool, transaction.atomic():
        Schedule.objects.select_for_update().get(pk=schedule.pk)
        Run.objects.select_for_update().get(pk=run.pk)
        pool.submit(prune_in_thread, make_pruner()).result(60)
    assert list(Run.objects.all()) == [run]


@pytest.mark.django_db(transaction=True)
def test_the_thread_continues_after_a_database_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "PAUSE_SECONDS", 0.01)
    history(1, 4, keep_days=1)
    errors = [OperationalError("connection lost")]

    def shard() -> Shard:
        if errors:
            raise errors.pop()
        return SINGLE_SHARD

    log: Any = PrunedLog()
    node = Pruner(clock=ManualClock(), log=log, shard=shard)
    node.start()
    try:
        assert log.written.wait(60)
    finally:
        node.stop()
        node._thread.join(60)
    assert not Run.objects.exists()


@pytest.mark.parametrize(
    ("last", "waited_seconds", "new_runs", "is_due"),
    [
        (PruningPass(seconds=0.02), 15, 0, True),
        (PruningPass(seconds=2), 900, 0, False),
        (PruningPass(seconds=2), 1100, 0, True),
        (PruningPass(seconds=2), 30, 100_000, True),
        (PruningPass(seconds=60, delete_seconds=58, deleted_count=5000), 5, 0, True),
        (PruningPass(seconds=600), 3600, 0, True),
        (PruningPass(seconds=600, has_backlog=True), 0, 0, True),
    ],
)
def test_a_slow_search_is_repeated_rarely_unless_the_history_changes(
    last: PruningPass, waited_seconds: float, new_runs: int, is_due: bool
) -> None:
    assert last.is_next_due(waited_seconds=waited_seconds, new_runs=new_runs) is is_due
