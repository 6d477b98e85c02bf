"""A node outlasts a job's long transaction, which holds SQLite's only write lock."""

import contextlib
import sqlite3

import pytest
from django.db import OperationalError
from django.db.utils import ConnectionHandler

from distcron_app.database import limits
from distcron_app.scheduler.liveness import health
from tests.clock import OffsetClock

pytestmark = pytest.mark.django_db


@pytest.fixture
def database(monkeypatch, tmp_path):
    engine = "django.db.backends.sqlite3"
    connections = ConnectionHandler({"default": {"ENGINE": engine, "NAME": tmp_path / "db"}})
    monkeypatch.setattr(limits, "connections", connections)
    monkeypatch.setattr(health, "connection", connections["default"])
    yield connections["default"]
    connections.close_all()


@pytest.mark.parametrize(("sql", "is_stalled"), [("BEGIN IMMEDIATE", False), ("NONSENSE", True)])
def test_only_other_errors_stall_the_loop(database, sql, is_stalled):
    database.settings_dict["OPTIONS"]["timeout"] = 0
    clock = OffsetClock()
    node = health.NodeHealth(None, lambda *_, **__: None, clock=clock, stall_seconds=15)
    with contextlib.closing(sqlite3.connect(database.settings_dict["NAME"])) as job:
        job.execute("BEGIN IMMEDIATE")
        for _iteration in range(2):
            with pytest.raises(OperationalError) as raised:
                database.cursor().execute(sql)
            node.database_failed(raised.value)
            clock.ahead += 2 * health.CONTENTION_SECONDS
    assert node.is_stalled == is_stalled
    assert node.database_error


@pytest.mark.parametrize(("configured", "expected"), [(5, 5), (600, 10)])
def test_the_loop_stops_waiting_before_it_looks_hung(database, configured, expected):
    def seconds(connection):
        with contextlib.closing(connection):
            return connection.cursor().execute("PRAGMA busy_timeout").fetchone()[0] / 1000

    database.settings_dict["OPTIONS"]["timeout"] = configured
    database.ensure_connection()
    with limits.short_sqlite_waits():
        assert seconds(database) == expected
        assert seconds(database) == expected  # after reconnecting
        assert seconds(database.copy()) == configured
    assert seconds(database) == configured
