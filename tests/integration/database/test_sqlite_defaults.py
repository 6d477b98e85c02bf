"""Pages, commands and jobs wait for the write lock by default, and distcron's own always do."""

import contextlib
import sqlite3
import threading

import pytest
from django.apps import apps
from django.contrib.auth.models import Group
from django.db import OperationalError, connection, transaction
from django.urls import reverse

from distcron_app import job, schedules
from distcron_app.clock import utc_now
from distcron_app.database.connection import atomic
from distcron_app.models import Calendar, Schedule
from distcron_app.scheduler.transactional import run_in_transaction
from distcron_app.workers.attempts.runner import Assignment
from tests.factories import make_schedule
from tests.integration.admin.form_data import inputs
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.databases("sqlite")]

ADVICE = "a job that hangs inside a transaction"


@job(name="tests.add_group")
def add_group() -> None:
    Group.objects.update_or_create(name="stock")


@pytest.fixture(autouse=True)
def configure(monkeypatch):
    """Provide a function that reconnects with other options. The tests begin with none."""

    def reconnect(**options):
        connection.close()
        monkeypatch.setitem(connection.settings_dict, "OPTIONS", options)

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


@pytest.mark.parametrize(
    ("given", "mode", "timeout"),
    [
        ({}, "IMMEDIATE", 30),
        ({"timeout": 2}, "IMMEDIATE", 2),
        ({"transaction_mode": "DEFERRED"}, "DEFERRED", 30),
        ({"transaction_mode": None, "timeout": 0}, None, 0),
    ],
)
@pytest.mark.parametrize("engine", ["django.db.backends.sqlite3", "gis.backends.spatialite"])
def test_startup_fills_in_the_options(configure, monkeypatch, engine, given, mode, timeout):
    configure(**given)
    monkeypatch.setitem(connection.settings_dict, "ENGINE", engine)
    shared = connection.settings_dict["OPTIONS"]

    apps.get_app_config("distcron").ready()

    with transaction.atomic():
        assert holds_write_lock() == (mode == "IMMEDIATE")
        assert connection.cursor().execute("PRAGMA busy_timeout").fetchone() == (timeout * 1000,)
    assert shared == given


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


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_a_remaining_error_has_advice(admin_client, configure, monkeypatch, atomic_requests):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", atomic_requests)
    url, data = change_form(admin_client, make_schedule("invoices"))
    configure(timeout=0)

    with other_writer():
        page = admin_client.post(url, data)
        command = ctl("pause", "invoices", "--reason", "test")
        with pytest.raises(OperationalError, match=ADVICE):
            schedules.run_now("invoices")

    assert page.status_code == 503
    assert [text.count(ADVICE) for text in (page.text, command.error)] == [1, 1]
