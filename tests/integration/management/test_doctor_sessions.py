"""``doctor`` says if a pooler can pass a job's session on to later jobs."""

import contextlib
import itertools

import pytest
from django.db import connection

from distcron_app.checks.doctor.runner import diagnose
from distcron_app.database.pooler import shares_sessions
from tests.services import HOST
from tests.services.hosted import KeylessProxy, OwnIdProxy
from tests.services.postgres import pgbouncer

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.databases("postgresql")]

SHARED, KEPT = [("warning", True)], [("ok", False)]


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        (OwnIdProxy, KEPT),
        (KeylessProxy, KEPT),
        (lambda port: pgbouncer(port, pool_mode="session"), KEPT),
        (lambda port: pgbouncer(port, pool_mode="transaction"), SHARED),
        (lambda port: pgbouncer(port, "default_pool_size = 1", pool_mode="transaction"), SHARED),
        (lambda port: pgbouncer(port, "server_round_robin = 1", pool_mode="transaction"), SHARED),
    ],
    ids=["own-id", "keyless", "session", "transaction", "one-session", "round-robin"],
)
def test_a_proxy_is_reported(monkeypatch, start, expected):
    database = connection.settings_dict
    with start(int(database["PORT"])) as proxy, contextlib.closing(connection):
        connection.close()
        monkeypatch.setitem(database, "HOST", HOST)
        monkeypatch.setitem(database, "PORT", proxy.port)
        assert session_findings() == expected


@pytest.mark.parametrize(
    ("first", "second", "is_shared"),
    [([1], [2], False), ([1], [1], True), ([1, 2], [1, 2], True), ([1] * 9 + [3], [2], True)],
)
def test_one_change_of_session_shows_sharing(first, second, is_shared):
    def answers(ids):
        ids = itertools.cycle(ids)
        return lambda _sql: [(next(ids),)]

    assert shares_sessions(answers(first), answers(second)) == is_shared


def test_a_direct_connection_is_not_reported():
    assert session_findings() == []


def session_findings():
    return [(each.level, each.is_advice) for each in diagnose() if each.code == "database.sessions"]
