"""When connections become outdated. The system tests have real failovers."""

import contextlib
import weakref

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, connection

from distcron_app.database import failover
from distcron_app.database.persistent_connection import KeptConnection
from distcron_app.locks.database import DatabaseLockBackend
from distcron_app.workers.attempts.connections import reconnect_if_read_only

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.databases("postgresql", "mysql")]


def write_in_a_read_only_session():
    infix = "CHARACTERISTICS AS" if connection.vendor == "postgresql" else ""
    with connection.cursor() as cursor:
        cursor.execute(f"SET SESSION {infix} TRANSACTION READ ONLY")
    Group.objects.create(name="refused")


def test_reconnecting_to_the_same_server_outdates_nothing(django_assert_num_queries):
    connection.close()
    failover.follow_primary()
    before = failover.current_primary()
    connection.close()
    failover.follow_primary()
    with django_assert_num_queries(0):
        failover.follow_primary()
    assert failover.current_primary() == before


@pytest.mark.parametrize("servers", [("old", "new"), ("old", "", "old")], ids=["other", "promoted"])
def test_finding_a_new_primary_outdates_the_other_connections(monkeypatch, servers):
    monkeypatch.setattr(failover, "_primary", failover.current_primary())
    monkeypatch.setattr(failover, "_last_seen", None)
    monkeypatch.setattr(failover, "_sessions", weakref.WeakKeyDictionary())
    monkeypatch.setattr(failover, "primary_identity", iter(servers).__next__)
    with contextlib.closing(connection.copy()) as other, contextlib.closing(connection):
        other.ensure_connection()
        for _server in servers:
            assert not failover.close_if_outdated(other)
            connection.close()
            connection.ensure_connection()
            failover.follow_primary()

        assert failover.close_if_outdated(other)
        assert not failover.close_if_outdated(connection)
        assert failover.current_primary().server == servers[-1]


def test_a_refused_write_of_a_job_outdates_the_connections():
    with pytest.raises(DatabaseError) as raised:
        write_in_a_read_only_session()
    reconnect_if_read_only(raised.value)
    assert failover.close_if_outdated(connection)


def test_the_connection_for_alerts_is_not_kept_after_a_refused_write():
    with contextlib.closing(KeptConnection()) as kept:
        with pytest.raises(DatabaseError), kept.borrowed():
            write_in_a_read_only_session()
        with kept.borrowed():
            assert Group.objects.create(name="accepted").pk


def test_an_outdated_session_on_the_same_server_keeps_its_locks():
    with contextlib.closing(DatabaseLockBackend("default", "failover")) as backend:
        leases = backend.acquire({"report": "token"}, 600_000)
        failover.retire_connections()
        assert backend.renew(list(leases.values()), 600_000).keys() == {"report"}
