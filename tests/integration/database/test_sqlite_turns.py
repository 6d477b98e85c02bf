"""A job lets other writers have SQLite's write lock."""

import contextlib
import itertools
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connection, transaction
from django.db.backends.signals import connection_created

from distcron_app import job
from distcron_app.clock import Clock
from distcron_app.database import sqlite_turns
from distcron_app.jobs import registry
from distcron_app.scheduler.transactional import run_in_transaction
from distcron_app.workers.attempts.runner import execute
from tests.unit.jobs.assignments import assignment

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.databases("sqlite")]

UNTOUCHED = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=DELETE"}
RECOMMENDED = UNTOUCHED | {"init_command": "PRAGMA journal_mode=WAL"}
DEFERRED = {"transaction_mode": "DEFERRED"}


@pytest.fixture
def pauses(frozen_clock, monkeypatch):
    """The lengths of a job's pauses, in each of which another connection takes the write lock."""
    found = []

    def wait(self, event, seconds):
        name = connection.settings_dict["NAME"]
        with contextlib.closing(sqlite3.connect(name, timeout=0)) as other:
            other.execute("BEGIN IMMEDIATE")
        found.append(round(seconds, 2))
        frozen_clock.advance(seconds)

    monkeypatch.setattr(Clock, "wait", wait)
    return found


@pytest.fixture
def run_job(monkeypatch, pauses):
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))

    def run(function, options=UNTOUCHED, **fields):
        connection.close()
        monkeypatch.setitem(connection.settings_dict, "OPTIONS", options)
        job(name="test.job")(function)
        given = assignment(**fields)
        with sqlite_turns.taking_turns(given.run_id):
            return execute(
                given, context=given.context(), output_limit_bytes=1000, transact=run_in_transaction
            )

    yield run
    connection.close()


def write():
    Group.objects.filter(name="stock").update(name="stock")


def looping(clock, query, *, inside, outside=0.0, times=20, rolls_back=False):
    def loop():
        for _ in range(times):
            with transaction.atomic():
                query()
                clock.advance(inside)
                transaction.set_rollback(rolls_back)
            clock.advance(outside)

    return loop


@pytest.mark.parametrize("rolls_back", [False, True])
@pytest.mark.parametrize(
    ("options", "query"),
    [(UNTOUCHED, Group.objects.count), (RECOMMENDED, Group.objects.count), (DEFERRED, write)],
    ids=["untouched", "recommended", "deferred"],
)
def test_a_loop_of_transactions_pauses_each_second(
    run_job, frozen_clock, pauses, options, query, rolls_back
):
    outcome = run_job(looping(frozen_clock, query, inside=0.21, rolls_back=rolls_back), options)
    assert (outcome.state, pauses) == ("succeeded", [0.12] * 3)


def test_a_loop_whose_first_statements_fail_pauses_too(run_job, frozen_clock, pauses):
    def fail():
        with contextlib.suppress(OperationalError):
            connection.cursor().execute("SELECT * FROM missing")

    run_job(looping(frozen_clock, fail, inside=0.21, rolls_back=True))
    assert pauses == [0.12] * 3


@pytest.mark.parametrize("options", [UNTOUCHED, RECOMMENDED], ids=["untouched", "recommended"])
def test_a_loop_over_an_iterator_pauses_only_after_its_last_row(
    run_job, frozen_clock, pauses, options
):
    Group.objects.bulk_create(Group(name=str(number)) for number in range(30))
    during = []

    def loop():
        for _group in itertools.islice(Group.objects.iterator(chunk_size=2), 20):
            looping(frozen_clock, write, inside=0.21, times=1)()
        during.extend(pauses)
        looping(frozen_clock, write, inside=0.21)()

    assert (run_job(loop, options).state, during) == ("succeeded", [])
    assert len(pauses) >= 3


def test_a_loop_of_single_statements_pauses_too(run_job, frozen_clock, pauses):
    def slowly(execute, *arguments):
        frozen_clock.advance(0.21)
        return execute(*arguments)

    def loop():
        with connection.execute_wrapper(slowly):
            for _ in range(20):
                write()

    run_job(loop)
    assert pauses == [0.12] * 3


@pytest.mark.parametrize(
    ("options", "inside", "outside"),
    [(UNTOUCHED, 0.04, 0.06), (UNTOUCHED, 0.5, 0.13), (DEFERRED, 0.5, 0)],
    ids=["mostly free", "own pauses", "no lock"],
)
def test_a_job_that_leaves_room_is_not_slowed(
    run_job, frozen_clock, pauses, options, inside, outside
):
    loop = looping(frozen_clock, Group.objects.count, inside=inside, outside=outside, times=40)
    assert (run_job(loop, options).state, pauses) == ("succeeded", [])


def test_a_loop_of_transactions_without_statements_pauses_too(run_job, frozen_clock, pauses):
    run_job(looping(frozen_clock, lambda: None, inside=0.21))
    assert pauses == [0.12] * 3


@pytest.mark.parametrize(("released_at", "state"), [(2, "succeeded"), (3, "failed")])
def test_a_job_waits_twice_for_the_lock(run_job, released_at, state):
    tries = itertools.count(1)

    def work():
        connection.ensure_connection()
        with contextlib.closing(sqlite3.connect(connection.settings_dict["NAME"])) as other:

            def release(execute, *arguments):
                if next(tries) == released_at:
                    other.rollback()
                return execute(*arguments)

            other.execute("BEGIN IMMEDIATE")
            with connection.execute_wrapper(release), transaction.atomic():
                write()

    assert run_job(work, UNTOUCHED | {"timeout": 0}).state == state


def test_a_worker_covers_the_threads_of_its_jobs():
    def wrappers():
        for _ in range(2):
            write()
            connection.close()
        return len(connection.execute_wrappers)

    try:
        sqlite_turns.take_turns_in_worker(lambda: 1)
        with ThreadPoolExecutor(1) as thread:
            assert (thread.submit(wrappers).result(), wrappers()) == (1, 1)
    finally:
        connection_created.disconnect(dispatch_uid="distcron_sqlite")
        connection.execute_wrappers.clear()
