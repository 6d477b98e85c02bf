"""A job waits if the database server allows no more connections."""

import pytest
from django.db import connection, connections

from distcron_app.workers.events import Printed
from tests.integration.scheduler.pools import assignment, collect, outcome_of

pytestmark = [pytest.mark.databases("postgresql", "mysql"), pytest.mark.django_db(transaction=True)]

CREATE = {
    "postgresql": ["CREATE ROLE limited LOGIN PASSWORD 'limited' CONNECTION LIMIT 1"],
    "mysql": [
        "CREATE USER limited IDENTIFIED BY 'limited' WITH MAX_USER_CONNECTIONS 1",
        "GRANT SELECT ON *.* TO limited",
    ],
}


@pytest.fixture
def waiting(request, make_pool, settings, monkeypatch):
    """Return a pool whose run 1 waits, and the connection that is in its way."""
    settings.DISTCRON = settings.DISTCRON | {"CONNECTION_IDLE_SECONDS": request.param}
    with connection.cursor() as cursor:
        for statement in CREATE[connection.vendor]:
            cursor.execute(statement)
    with monkeypatch.context() as patch:
        for key in ("USER", "PASSWORD"):
            patch.setitem(connection.settings_dict, key, "limited")
        pool = make_pool(processes=1, threads=1)
        site = connections.create_connection("default")
        site.connect()
    try:
        pool.submit([assignment(1, "tests.database_session")])
        (printed,) = collect(pool, bool)
        assert isinstance(printed, Printed) and "waiting_for_connection" in printed.text
        yield pool, site
    finally:
        site.close()
        pool.kill()
        with connection.cursor() as cursor:
            cursor.execute("DROP USER limited")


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
