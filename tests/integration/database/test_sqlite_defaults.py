"""Pages, commands and jobs wait for the write lock under Django's default SQLite options."""

import contextlib
import io
import itertools
import json
import os
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connection, connections, transaction
from django.db.backends.signals import connection_created
from django.urls import reverse

from distcron_app import job, schedules
from distcron_app.clock import utc_now
from distcron_app.conf import Config
from distcron_app.database import sqlite, sqlite_jobs
from distcron_app.db import atomic
from distcron_app.jobs.execution.runner import Assignment, execute
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.management.node.banner import print_banner
from distcron_app.models import Calendar, Schedule
from distcron_app.scheduler.logging.console import JsonConsole
from distcron_app.scheduler.transactional import run_in_transaction
from tests.factories import make_schedule
from tests.integration.admin.form_data import inputs
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.databases("sqlite")]

ADVICE = "To avoid lock errors"


@job(name="tests.add_group")
def add_group() -> None:
    Group.objects.update_or_create(name="stock")


@pytest.fixture(autouse=True)
def configure(monkeypatch):
    """Provide a function that reconnects with other options. The tests begin with none."""

    def reconnect(**options):
        connection.close()
        monkeypatch.setitem(connection.settings_dict, "OPTIONS", options)
        monkeypatch.setattr(sqlite_jobs, "_files", {})

    reconnect(timeout=30, init_command="PRAGMA journal_mode=DELETE")
    connection.ensure_connection()
    yield reconnect
    connection.close()


@contextlib.contextmanager
def other_writer(*, until_awaited=False):
    """Hold the write lock during the block, or only until this thread begins to wait for it."""
    other = sqlite3.connect(connection.settings_dict["NAME"], check_same_thread=False)
    other.execute("BEGIN IMMEDIATE")
    released = []

    def release(sql):
        if until_awaited and not released and "sqlite_sequence" in sql:
            released.append(threading.Thread(target=other.rollback))
            released[0].start()

    connection.ensure_connection()
    connection.connection.set_trace_callback(release)
    try:
        yield other
    finally:
        for thread in released:
            thread.join()
        other.close()
    assert bool(released) == until_awaited


def holds_write_lock():
    with contextlib.closing(sqlite3.connect(connection.settings_dict["NAME"], timeout=0)) as other:
        try:
            other.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            return True
    return False


def change_form(client, schedule):
    url = reverse("admin:distcron_schedule_change", args=[schedule.pk])
    return url, inputs(client.get(url).text) | {"notes": "Saved"}


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_the_admin_waits(admin_client, monkeypatch, atomic_requests):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", atomic_requests)
    url, data = change_form(admin_client, make_schedule())
    calendar = Calendar.objects.create(name="Holidays")
    deletion = reverse("admin:distcron_calendar_delete", args=[calendar.pk])

    for path, values in ((url, data), (deletion, {"post": "yes"})):
        with other_writer(until_awaited=True):
            assert admin_client.post(path, values).status_code == 302

    assert Schedule.objects.get().notes == "Saved"
    assert not Calendar.objects.exists()
    assert not connection.execute_wrappers


def test_commands_and_the_python_api_wait():
    make_schedule("invoices")
    with other_writer(until_awaited=True):
        assert ctl("pause", "invoices", "--reason", "test").code == 0
    with other_writer(until_awaited=True), transaction.atomic():
        schedules.resume("invoices")
    assert Schedule.objects.get().state == "active"


def test_only_a_block_that_writes_takes_the_lock():
    with atomic():
        assert holds_write_lock()
    for block in (atomic(writes=False), transaction.atomic()):
        with block:
            Group.objects.count()
            assert not holds_write_lock()


def test_a_jobs_first_query_takes_the_lock():
    with sqlite_jobs.reserving_in_job(1), transaction.atomic(), transaction.atomic():
        assert not holds_write_lock()
        Group.objects.count()
        assert holds_write_lock()


def test_a_worker_covers_the_threads_of_its_jobs():
    found = []

    def query():
        with transaction.atomic():
            found.append((Schedule.objects.count(), holds_write_lock()))
        connections.close_all()

    try:
        sqlite_jobs.reserve_writes_in_worker(lambda: 1)
        thread = threading.Thread(target=query)
        thread.start()
        thread.join()
        query()
    finally:
        connection_created.disconnect(dispatch_uid="distcron_sqlite")
        connection.execute_wrappers.clear()
        del connection.commit
    assert found == [(0, True), (0, True)]


@pytest.mark.parametrize("choice", ["mode", "WAL"])
def test_jobs_follow_what_the_project_has_chosen(configure, choice):
    if choice == "WAL":
        connection.cursor().execute("PRAGMA journal_mode=WAL")  # The file remembers it.
    configure(**{"transaction_mode": "DEFERRED"} if choice == "mode" else {})
    with sqlite_jobs.reserving_in_job(1), transaction.atomic():
        Group.objects.count()
        assert not holds_write_lock()


def test_a_job_that_only_reads_outlasts_another_writer(configure):
    configure(timeout=0)
    with other_writer(), sqlite_jobs.reserving_in_job(1), transaction.atomic():
        assert not Schedule.objects.exists()


def count_waits(query, on_wait=lambda: None):
    """Return how many times a job tries to take the write lock for ``query``."""
    waits = []

    def trace(sql):
        if "sqlite_sequence" in sql:
            waits.append(on_wait())

    connection.connection.set_trace_callback(trace)
    with sqlite_jobs.reserving_in_job(1), transaction.atomic():
        query()
    connection.connection.set_trace_callback(None)
    return len(waits)


@contextlib.contextmanager
def other_reader():
    with contextlib.closing(sqlite3.connect(connection.settings_dict["NAME"])) as other:
        other.execute("BEGIN")
        other.execute("SELECT count(*) FROM auth_group").fetchall()
        yield


@pytest.mark.parametrize(("options", "waits"), [({}, 12), ({"timeout": 5}, 1)])
def test_a_job_waits_for_a_writer_for_a_minute_or_the_projects_timeout(
    configure, frozen_clock, options, waits
):
    configure(**options, init_command="PRAGMA busy_timeout=0")
    set_last_commit(frozen_clock, seconds_ago=10)
    with other_writer() as other:
        other.execute("INSERT INTO auth_group (name) VALUES ('stock')")
        assert count_waits(Group.objects.count) == waits


def set_last_commit(clock, *, seconds_ago):
    os.utime(connection.settings_dict["NAME"], (0, clock.now().timestamp() - seconds_ago))


@pytest.mark.parametrize(("seconds_ago", "waits"), [(0.5, 12), (1.5, 1)])
def test_a_job_that_may_only_read_waits_while_others_commit(
    configure, frozen_clock, seconds_ago, waits
):
    configure(init_command="PRAGMA busy_timeout=0")
    set_last_commit(frozen_clock, seconds_ago=seconds_ago)
    with other_writer():
        assert count_waits(Group.objects.count) == waits


def insert_group():
    connection.cursor().execute("INSERT INTO auth_group (name) VALUES ('stock')")


@pytest.mark.parametrize("write", [add_group, insert_group], ids=["ORM", "SQL"])
def test_a_job_that_is_about_to_write_outwaits_a_reader(configure, frozen_clock, write):
    configure(init_command="PRAGMA busy_timeout=0")
    set_last_commit(frozen_clock, seconds_ago=10)
    tries = itertools.count(1)
    with other_writer() as other:
        assert count_waits(write, lambda: next(tries) == 10 and other.rollback()) == 10
    assert Group.objects.filter(name="stock").exists()


def read_and_write():
    Group.objects.count()
    insert_group()


def test_a_job_that_has_stopped_waiting_can_write_once_the_reader_ends(configure, frozen_clock):
    configure(init_command="PRAGMA busy_timeout=0")
    set_last_commit(frozen_clock, seconds_ago=10)
    tries = itertools.count(1)
    with other_writer() as other:
        assert count_waits(read_and_write, lambda: next(tries) == 20 and other.rollback()) == 20
    assert Group.objects.filter(name="stock").exists()


def test_a_job_that_has_stopped_waiting_does_not_block_a_writer(configure, frozen_clock):
    configure(init_command="PRAGMA busy_timeout=0")
    set_last_commit(frozen_clock, seconds_ago=10)
    tries = itertools.count(1)
    with other_writer() as other:

        def write_later():
            if next(tries) == 3:
                other.execute("INSERT INTO auth_group (name) VALUES ('other')")

        with pytest.raises(OperationalError, match="locked"):
            count_waits(read_and_write, write_later)
        other.commit()
    assert next(tries) == 4


@pytest.mark.parametrize("name", ["{path}", "file:{path}?mode=rw", "{link}"])
def test_a_job_that_has_only_read_ends_beside_another_reader(
    configure, monkeypatch, tmp_path, name
):
    committed, path = [], connection.settings_dict["NAME"]
    (tmp_path / "link").symlink_to(path)
    with other_reader():
        configure(timeout=0)
        name = name.format(path=path, link=tmp_path / "link")
        monkeypatch.setitem(connection.settings_dict, "NAME", name)
        with sqlite_jobs.reserving_in_job(1), transaction.atomic():
            Group.objects.count()
            connection.cursor().execute("-- A report\nSELECT 1")
            connection.cursor().execute("PRAGMA table_info(auth_group)")
            transaction.on_commit(lambda: committed.append(holds_write_lock()))
    assert committed == [False]
    assert "commit" not in vars(connections["default"])


@pytest.mark.parametrize("reads_first", [False, True])
@pytest.mark.parametrize(
    ("set_up", "change"),
    [
        ("SELECT 1", "INSERT INTO scratch VALUES (1)"),
        ("SELECT 1", "DROP TABLE scratch"),
        ("PRAGMA journal_mode=MEMORY", "INSERT INTO scratch VALUES (1)"),
        ("PRAGMA journal_mode=OFF", "CREATE INDEX scratch_name ON scratch (name)"),
        ("PRAGMA journal_mode=WAL", "DROP TABLE scratch"),
        ("SELECT 1", "CREATE TEMP TABLE copy AS SELECT 1"),
        ("ATTACH ':memory:' AS other", "CREATE TABLE other.copy AS SELECT 1"),
        (
            "CREATE VIRTUAL TABLE words USING fts5(word, content='', columnsize=0)",
            "INSERT INTO words (rowid, word) VALUES (1, 'buffered')",
        ),
    ],
)
def test_every_change_is_committed(configure, monkeypatch, tmp_path, set_up, change, reads_first):
    (tmp_path / "link").symlink_to(tmp_path / "file")
    configure()
    monkeypatch.setitem(connection.settings_dict, "NAME", tmp_path / "link")
    cursor, statements = connection.cursor(), []
    cursor.execute("CREATE TABLE scratch (name INTEGER PRIMARY KEY AUTOINCREMENT)")
    steps = [lambda: connection.connection.execute(change), lambda: cursor.execute("SELECT 1")]
    with sqlite_jobs.reserving_in_job(1):
        with transaction.atomic():
            cursor.execute("SELECT 1")
        cursor.execute(set_up).fetchall()
        connection.connection.set_trace_callback(statements.append)
        with transaction.atomic():
            for step in reversed(steps) if reads_first else steps:
                step()
    assert ("COMMIT" in statements, "ROLLBACK" in statements) == (True, False)


def test_the_transactions_of_jobs_that_only_read_overlap(configure):
    configure(init_command="PRAGMA busy_timeout=10")
    all_have_read = threading.Barrier(4)

    def read(run_id):
        with (
            contextlib.closing(connections["default"]),
            sqlite_jobs.reserving_in_job(run_id),
            transaction.atomic(),
        ):
            count = Schedule.objects.count()
            all_have_read.wait(timeout=30)
        return count

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(read, range(4))) == [0] * 4


def test_the_threads_of_a_job_wait_only_once_for_its_own_transaction(configure):
    configure(init_command="PRAGMA busy_timeout=0")
    statements = []

    def read():
        with contextlib.closing(connections["default"]), sqlite_jobs.reserving_in_job(1):
            for _ in range(5):
                with transaction.atomic():
                    connection.connection.set_trace_callback(statements.append)
                    Group.objects.count()

    with sqlite_jobs.reserving_in_job(1), transaction.atomic():
        Group.objects.count()
        thread = threading.Thread(target=read)
        thread.start()
        thread.join()
    assert sum("COUNT" in each for each in statements) == 5
    assert sum("sqlite_sequence" in each for each in statements) == 1


def test_a_job_keeps_waiting_for_another_job_of_its_process(configure):
    configure(init_command="PRAGMA busy_timeout=0")

    def read():
        with contextlib.closing(connections["default"]):
            connection.ensure_connection()
            return count_waits(Group.objects.count)

    with sqlite_jobs.reserving_in_job(2), transaction.atomic(), ThreadPoolExecutor(1) as thread:
        insert_group()
        assert thread.submit(read).result() == 12


def test_a_transactional_job_takes_the_lock_even_with_wal(configure):
    configure(init_command="PRAGMA journal_mode=WAL")
    attempt = Assignment(1, 1, "stock", "tests.add_group", {}, utc_now(), 1, 1)
    held = []

    def read():
        held.append(holds_write_lock())
        Group.objects.count()
        held.append(holds_write_lock())
        return {"state": "failed"}

    run_in_transaction(attempt, attempt.context(), read)
    assert held == [False, True]


def test_the_advice_names_every_database_that_lacks_the_options(monkeypatch):
    reports = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {}}
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings, "reports", reports)
        advice = sqlite.options_advice()
    assert "DATABASES['default']['OPTIONS'], DATABASES['reports']['OPTIONS']" in advice


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_a_remaining_error_names_the_options(admin_client, configure, monkeypatch, atomic_requests):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", atomic_requests)
    url, data = change_form(admin_client, make_schedule("invoices"))
    attempt = Assignment(1, 1, "stock", "tests.add_group", {}, utc_now(), 1, 1)
    configure(timeout=0)

    with other_writer():
        page = admin_client.post(url, data)
        command = ctl("pause", "invoices", "--reason", "test")
        outcome = execute(attempt, context=attempt.context(), output_limit_bytes=100)
        with pytest.raises(OperationalError, match=ADVICE):
            schedules.run_now("invoices")

    assert page.status_code == 503
    assert [text.count(ADVICE) for text in (page.text, command.error, outcome.error)] == [1, 1, 1]
    assert outcome.error.endswith(f"{sqlite.RECOMMENDED_OPTIONS}.")


def test_the_banner_names_the_options_until_they_are_set(configure):
    def codes():
        out = io.StringIO()
        print_banner(JsonConsole(out), Config(), MemoryLockBackend())
        return [json.loads(line).get("code") for line in out.getvalue().splitlines()]

    assert "database.options" in codes()
    configure(**json.loads(sqlite.RECOMMENDED_OPTIONS))
    assert "database.options" not in codes()
