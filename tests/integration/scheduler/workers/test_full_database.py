"""A job waits if the database server allows no more connections."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connection, connections

from distcron_app import job
from distcron_app.workers.events import Printed
from tests.integration.scheduler.pools import assignment, collect, outcome_of
from tests.jobs import database_session

pytestmark = [pytest.mark.databases("postgresql", "mysql"), pytest.mark.django_db(transaction=True)]

CREATE = {
    "postgresql": ["CREATE ROLE limited LOGIN PASSWORD 'limited' CONNECTION LIMIT 1"],
    "mysql": [
        "CREATE USER limited IDENTIFIED BY 'limited' WITH MAX_USER_CONNECTIONS 1",
        "GRANT SELECT ON *.* TO limited",
    ],
}


@pytest.fixture
def limited(monkeypatch):
    """Return a context manager in which new connections have a user that may open only one."""

    @contextlib.contextmanager
    def as_limited(user="limited"):
        with monkeypatch.context() as patch:
            patch.setitem(connection.settings_dict, "USER", user)
            patch.setitem(connection.settings_dict, "PASSWORD", "limited")
            yield

    with connection.cursor() as cursor:
        for statement in CREATE[connection.vendor]:
            cursor.execute(statement)
    yield as_limited
    with connection.cursor() as cursor:
        cursor.execute("DROP USER limited")


@pytest.fixture
def waiting(request, limited, make_pool, settings):
    """Return a pool whose run 1 waits, and the connection that is in its way."""
    settings.DISTCRON = settings.DISTCRON | {"CONNECTION_IDLE_SECONDS": request.param}
    with limited():
        pool = make_pool(processes=1, threads=1)
        site = connections.create_connection("default")
        site.connect()
    request.addfinalizer(site.close)
    pool.submit([assignment(1, "tests.database_session")])
    (printed,) = collect(pool, bool)
    assert isinstance(printed, Printed) and "waiting_for_connection" in printed.text
    return pool, site


@pytest.mark.parametrize("waiting", [10, 0], indirect=True, ids=["reuse", "no reuse"])
def test_the_job_continues_when_a_connection_is_free(waiting):
    pool, site = waiting
    site.close()
    assert outcome_of(pool, 1).state == "succeeded"


@pytest.mark.parametrize("waiting", [10], indirect=True)
def test_a_waiting_job_can_be_cancelled(waiting):
    pool, _site = waiting
    pool.cancel({1: "a user asked"}, reason="cancelled")
    assert outcome_of(pool, 1).state == "cancelled"


def test_a_job_does_not_wait_for_its_own_connection(limited, make_pool, own_registry, monkeypatch):
    @job(name="twice")
    def twice():
        database_session()
        with ThreadPoolExecutor(1) as executor:
            executor.submit(database_session).result()

    monkeypatch.setattr("distcron_app.workers.attempts.connections._RECONNECT_SECONDS", 0.001)
    with limited():
        pool = make_pool(processes=1, threads=1)
    pool.submit([assignment(1, "twice")])
    assert outcome_of(pool, 1).error.startswith("OperationalError")


def test_any_other_refusal_fails_the_job(limited, make_pool):
    with limited(user="unknown"):
        pool = make_pool(processes=1, threads=1)
    pool.submit([assignment(1, "tests.database_session")])
    assert outcome_of(pool, 1).error.startswith("OperationalError")
