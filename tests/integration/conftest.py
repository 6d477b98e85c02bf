"""Fixtures shared by the integration tests."""

from collections.abc import Iterator
from typing import Any

import pytest
from django.utils import translation

from distcron_app.checks.doctor import database
from distcron_app.clock import Clock
from distcron_app.database.connection import connection
from distcron_app.database.persistent_connection import KeptConnection
from distcron_app.locks.levels import close_backends
from distcron_app.views.cache import clear_caches
from tests.clock import FrozenClock
from tests.integration.lock_rows import redis_locks
from tests.redis_timeouts import redis_timeouts

__all__ = ["redis_timeouts"]


@pytest.fixture(scope="session", autouse=True)
def _close_sessions(
    django_db_setup: None, django_db_keepdb: bool, django_db_blocker: Any
) -> Iterator[None]:
    """Close the remaining sessions so that the test database can be dropped."""
    yield
    close_backends()
    if connection.vendor == "postgresql" and not django_db_keepdb:
        name = connection.settings_dict["NAME"]
        connection.close()
        with django_db_blocker.unblock(), connection._nodb_cursor() as cursor:
            cursor.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS false')
            cursor.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s", [name]
            )


@pytest.fixture(scope="session", autouse=True)
def _hide_fsync() -> Iterator[None]:
    """Keep doctor from reporting the session's PostgreSQL. Its test of fsync uses a subprocess."""
    readers, read = database._SETTINGS_READERS, database._postgres_settings
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(readers, "postgresql", lambda cursor: read(cursor) | {"fsync": "on"})
        yield


@pytest.fixture(autouse=True)
def _close_notifier_connections(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Close the connection that each of the test's notifiers keeps for the life of its node.

    Only the garbage collector would close it otherwise. Until then, SQLite would refuse to let a
    later test change the journal mode.
    """
    created: list[KeptConnection] = []

    def create() -> KeptConnection:
        created.append(KeptConnection())
        return created[-1]

    monkeypatch.setattr("distcron_app.notifications.notifier.KeptConnection", create)
    yield
    for each in created:
        each.close()


@pytest.fixture(autouse=True)
def _clear_view_caches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clear the view caches, which may hold another test's data."""
    clear_caches()
    monkeypatch.setattr("distcron_app.views.locks._last_snapshots", {})


@pytest.fixture(autouse=True)
def _disable_preview_rate_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the preview rate limit, which tests would share because user ids repeat."""
    monkeypatch.setattr("distcron_app.admin.preview.MAX_PER_MINUTE", 1_000_000)


@pytest.fixture(autouse=True)
def _lengthen_time_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let one sweep finish a test's few schedules, however busy the machine is."""
    monkeypatch.setattr("distcron_app.scheduler.housekeeping.replanning.SLICE_SECONDS", 3600)


@pytest.fixture(autouse=True)
def _skip_the_check_for_sleepers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a query that is made only every few seconds out of the tests that count queries."""
    monkeypatch.setattr("distcron_app.models.wakeups._delay_log._check_at", float("inf"))


@pytest.fixture(autouse=True)
def _wait_for_redis(redis_timeouts) -> None:
    """Let a read from Redis time out only if the test has paused the server."""


@pytest.fixture(autouse=True)
def _reset_language() -> Iterator[None]:
    """Reset the language that a request activated in this thread."""
    yield
    translation.deactivate()


@pytest.fixture
def frozen_clock(monkeypatch):
    """Stop every ``Clock``, and the database's clock on this thread's connection."""
    clock = FrozenClock()
    monkeypatch.setattr(Clock, "now", lambda self: clock.now())
    monkeypatch.setattr(Clock, "monotonic", lambda self: clock.monotonic())
    with connection.execute_wrapper(clock.execute):
        yield clock


@pytest.fixture
def namespace() -> Iterator[str]:
    """Use the test Redis for locks, and return their unique namespace."""
    with redis_locks() as used:
        yield used


@pytest.fixture
def instant_waits(frozen_clock, monkeypatch):
    """Let time pass only while the code waits, so that no node ages on a busy machine."""
    monkeypatch.setattr(Clock, "wait", lambda self, event, seconds: frozen_clock.advance(seconds))
