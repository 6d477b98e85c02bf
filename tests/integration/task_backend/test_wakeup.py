"""Without Redis, PostgreSQL tells the nodes of other hosts about a new task."""

import math
import queue
import threading

import pytest
from django.db import connection, transaction

from distcron_app.database.failover import retire_connections
from distcron_app.locks import wakeup, wakeup_postgres
from distcron_app.models import Run
from tests import sample_tasks as tasks
from tests.factories import make_node
from tests.integration.schedulerctl import ctl
from tests.services import wait_for
from tests.services.postgres import pgbouncer

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.databases("postgresql"),
    pytest.mark.usefixtures("use_tasks"),
]
LISTENERS = "FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'LISTEN%%'"


@pytest.fixture
def listener(monkeypatch, settings):
    """Yield an unstarted listener, which puts the kind of each wake-up in ``heard``."""
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    monkeypatch.setattr(wakeup, "_WAIT_SECONDS", 0.05)
    monkeypatch.setattr(wakeup_postgres, "_notified_at", -math.inf)
    heard = queue.SimpleQueue()
    listener = wakeup.WakeupListener(lambda: heard.put("change"), lambda: heard.put("task"))
    listener.heard = heard
    yield listener
    listener.stop(timeout=60)


@pytest.fixture
def heard(listener):
    listener.start()
    assert listener.ready.wait(60)
    return listener.heard


def select(sql):
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {sql}", [])
        return cursor.fetchall()


def test_a_task_is_announced_after_its_commit(heard, monkeypatch):
    tasks.add.enqueue(0)
    assert [heard.get(timeout=60), heard.get(timeout=60)] == ["task", "task"]
    monkeypatch.setattr(wakeup_postgres, "_notified_at", -math.inf)
    with transaction.atomic():
        tasks.add.enqueue(1)
        assert wakeup_postgres._notified_at == -math.inf
    assert heard.get(timeout=60) == "task"


def test_a_burst_is_announced_once_and_looked_for_again(heard, listener, monkeypatch):
    monkeypatch.setattr(wakeup_postgres, "TASK_PAUSE_SECONDS", 3600)
    pausing, burst_ended = threading.Event(), threading.Event()
    monkeypatch.setattr(listener._stopping, "wait", lambda _: pausing.set() or burst_ended.wait(60))
    tasks.add.enqueue(0)
    assert (heard.get(timeout=60), pausing.wait(60)) == ("task", True)
    notified_at = wakeup_postgres._notified_at
    tasks.add.enqueue(1)
    assert wakeup_postgres._notified_at == notified_at
    burst_ended.set()
    assert heard.get(timeout=60) == "task"


@pytest.mark.parametrize(
    "disturb", [lambda: select(f"pg_terminate_backend(pid) {LISTENERS}"), retire_connections]
)
def test_the_listener_reconnects_and_polls(heard, disturb):
    before = select(f"pid {LISTENERS}")
    disturb()
    wait_for(lambda: heard.get(timeout=60) == "change", what="the poll after reconnecting")
    assert select(f"pid {LISTENERS}") != before
    tasks.add.enqueue(1)
    assert heard.get(timeout=60) == "task"


def test_a_failed_announcement_does_not_fail_the_caller(listener):
    tasks.add.enqueue(1)
    wakeup_postgres._notified_at = -math.inf
    connection.connection.close()
    wakeup.wake_nodes(wakeup.NEW_TASK)
    connection.close()
    assert Run.objects.count() == 1


def test_no_connection_is_kept_behind_a_pooler(listener, monkeypatch):
    answers, is_direct = queue.SimpleQueue(), wakeup_postgres.is_direct

    def probe(driver):
        answer = is_direct(driver)
        answers.put((driver, answer))
        return answer

    monkeypatch.setattr(wakeup_postgres, "is_direct", probe)
    with pgbouncer(int(connection.settings_dict["PORT"]), pool_mode="transaction") as pooler:
        monkeypatch.setitem(connection.settings_dict, "PORT", pooler.port)
        listener.start()
        driver, answer = answers.get(timeout=60)
        wait_for(lambda: driver.closed, what="the connection to close")
    assert (answer, listener.ready.is_set()) == (False, False)


def test_a_node_without_tasks_does_not_listen(settings):
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    wakeup.WakeupListener(lambda: None).start()
    assert "distcron-wakeup" not in [each.name for each in threading.enumerate()]


def test_doctor_counts_the_listeners_connection(settings):
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "NOTIFY": []}
    make_node(slots=16)
    assert "nodes need up to 19" in ctl("doctor").out
