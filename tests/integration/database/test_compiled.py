"""Compiled queries cache their SQL, not their results."""

import threading
from collections.abc import Callable
from typing import Any

import pytest
from django.db import connection
from django.db.models import QuerySet
from django.db.models.sql.compiler import SQLCompiler

from distcron_app.clock import Clock
from distcron_app.database.compiled import Compiled, ExistsBatch, compiled
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Calendar, Run, Schedule
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.factories import make_run, make_schedule
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


@pytest.fixture
def compilations(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets every query that Django compiles from now on."""
    found: list[str] = []
    compile_one: Callable[..., Any] = SQLCompiler.as_sql

    def noted(self: SQLCompiler, *args: Any, **options: Any) -> Any:
        sql, params = compile_one(self, *args, **options)
        found.append(sql)
        return sql, params

    monkeypatch.setattr(SQLCompiler, "as_sql", noted)
    return found


def test_rows_are_those_of_the_queryset_in_its_order() -> None:
    calendar = Calendar.objects.create(name="holidays")
    for priority in (1, 3, 2):
        make_schedule(priority=priority, calendar=calendar if priority == 2 else None)
    columns = ("priority", "next_run_at", "arguments", "calendar__revision")
    queryset = Schedule.objects.order_by("-priority").values_list(*columns)
    asked = Compiled(queryset)
    assert asked.rows() == list(queryset)
    assert asked.rows(2) == list(queryset[:2])
    assert asked.rows(0) == []


def test_results_are_not_cached(compilations: list[str]) -> None:
    queued = Compiled(Run.objects.filter(state="queued"))
    assert not queued.exists()
    run = make_run(schedule=make_schedule(), state="queued")
    compilations.clear()
    assert queued.exists()
    assert list(queued.queryset) == [run]
    Run.objects.update(state="cancelled")
    assert not queued.exists()
    assert list(queued.queryset) == []


def test_a_condition_that_nothing_fulfils_asks_nothing(django_assert_num_queries: Any) -> None:
    nothing = Compiled(Run.objects.filter(pk__in=[]).values_list("pk"))
    with django_assert_num_queries(0):
        assert nothing.rows() == []
        assert not nothing.exists()


def test_other_arguments_make_another_query() -> None:
    @compiled
    def in_state(state: str) -> QuerySet[Run]:
        return Run.objects.filter(state=state)

    make_run(schedule=make_schedule(), state="queued")
    assert in_state("queued").exists()
    assert not in_state("running").exists()
    assert in_state("queued") is in_state("queued")


@pytest.mark.django_db(transaction=True)
def test_a_thread_asks_by_its_own_connection() -> None:
    make_schedule()
    asked = Compiled(Schedule.objects.values_list("pk", "next_run_at"))
    answers = [asked.rows()]

    def ask() -> None:
        try:
            answers.append(asked.rows())
        finally:
            connection.close()

    thread = threading.Thread(target=ask)
    thread.start()
    thread.join()
    assert answers == [list(Schedule.objects.values_list("pk", "next_run_at"))] * 2


@pytest.mark.databases("postgresql")
def test_a_composed_statement_runs_in_a_batch_and_counts_as_a_write() -> None:
    from psycopg import sql

    make_schedule(priority=0)
    batch, urgent = ExistsBatch(), Compiled(Schedule.objects.filter(priority=1))
    with batch.active():
        urgent.exists()
    with batch.active(), connection.cursor() as cursor:
        assert not urgent.exists()
        cursor.execute(sql.SQL("UPDATE distcron_schedule SET priority = {}").format(1))
        assert urgent.exists()


def test_an_idle_node_compiles_nothing_twice(compilations: list[str], monkeypatch) -> None:
    # After a slow reply a node reads further ahead, which is another query.
    monkeypatch.setattr("distcron_app.scheduler.due.reader._ITERATION_QUERIES", 0)
    node = Member(MemoryLockBackend())
    sweeper = Sweeper(config=CONFIG, clock=Clock())

    def look() -> None:
        sweeper.sweep(node.row.pk, (), CONFIG.node_lease_seconds)
        node.dispatcher.claim_queued(node.row.pk, 4)
        node.dispatcher.tick(node.row.pk, 4)

    look()
    assert compilations
    compilations.clear()
    look()
    assert compilations == []
