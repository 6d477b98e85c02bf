"""Outside a node, no lock session stays open: it would keep a test database from being dropped."""

import pytest
from django.db import connection
from django.urls import reverse

from distcron_app.errors import LockNotAcquired
from distcron_app.locks import lock
from distcron_app.locks.levels import close_backends
from tests.services import wait_for

pytestmark = [pytest.mark.django_db, pytest.mark.databases("postgresql")]


def sessions():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_stat_clear_snapshot()")
        cursor.execute(
            "SELECT pid FROM pg_stat_activity"
            " WHERE datname = current_database() AND backend_type = 'client backend'"
        )
        return {pid for (pid,) in cursor.fetchall()}


@pytest.fixture
def sessions_before(settings):
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    yield sessions()
    close_backends()


@pytest.mark.parametrize("page", ["overview", "locks"])
def test_the_dashboard_closes_its_session(admin_client, sessions_before, page):
    assert admin_client.get(reverse(f"distcron:{page}")).status_code == 200
    wait_for(lambda: sessions() <= sessions_before)


def test_lock_closes_its_session_after_the_last_lock(sessions_before):
    with lock("outer", level="critical"):
        with lock("inner", level="critical"):
            pass
        with pytest.raises(LockNotAcquired), lock("outer", level="critical", program="other"):
            pass
        wait_for(lambda: len(sessions() - sessions_before) == 1)
    wait_for(lambda: sessions() <= sessions_before)
