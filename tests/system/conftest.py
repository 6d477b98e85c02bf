"""Servers and migrated databases for the system tests, made once and copied for each."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.quorum import farm, five_valkeys, make_farm
from tests.receivers import webhook_server
from tests.services.postgres import PostgresCluster, postgres_cluster
from tests.services.rabbitmq import RabbitServer
from tests.system.cluster import Cluster, environment, manage
from tests.system.database import Database

__all__ = ["farm", "five_valkeys", "make_farm"]

MakeCluster = Callable[..., Cluster]


@pytest.fixture(scope="session")
def postgres() -> Iterator[PostgresCluster]:
    """A private PostgreSQL with a migrated ``distcron`` database that records state changes."""
    with postgres_cluster("max_connections = 200", "fsync = on") as server:
        manage(environment(server.url), "migrate", "--verbosity", "0")
        database = Database(server.url)
        database.watch()
        database.close()
        yield server


@pytest.fixture(scope="session")
def sqlite_template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A migrated SQLite file that records state changes."""
    path = tmp_path_factory.mktemp("template") / "db.sqlite3"
    url = f"sqlite://{path}"
    manage(environment(url), "migrate", "--verbosity", "0")
    Database(url).watch()
    return path


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    """An ExitStack for the test's resources."""
    with ExitStack() as entered:
        yield entered


@pytest.fixture
def make_cluster(
    postgres: PostgresCluster, stack: ExitStack, request: pytest.FixtureRequest
) -> MakeCluster:
    """Return a factory for PostgreSQL clusters that takes ``Cluster``'s options."""

    def make(**options: Any) -> Cluster:
        options = _with_lease(request, options)
        return stack.enter_context(Cluster(postgres, template="distcron", **options))

    return make


@pytest.fixture
def make_sqlite_cluster(
    sqlite_template: Path, stack: ExitStack, request: pytest.FixtureRequest
) -> MakeCluster:
    """Return a factory for SQLite clusters with file locks."""

    def make(**options: Any) -> Cluster:
        options = _with_lease(request, options)
        cluster = Cluster(None, template=str(sqlite_template), redis=False, **options)
        return stack.enter_context(cluster)

    return make


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> Cluster:
    """A cluster on PostgreSQL and Redis without nodes."""
    return make_cluster()


@pytest.fixture
def default_lease() -> None:
    """Give the test's nodes a lease of 15 s instead of 3 s.

    Use it if the test delays their queries and none may be declared dead, and in CI's smoke tests.
    """


def _with_lease(request: pytest.FixtureRequest, options: dict[str, Any]) -> dict[str, Any]:
    """Apply ``default_lease``: lock timeouts and reconnect backoff can outlast the short lease."""
    if "default_lease" not in request.fixturenames:
        return options
    return {**options, "config": {"NODE_LEASE_SECONDS": 15, **options.get("config", {})}}


@pytest.fixture
def hook(stack):
    return stack.enter_context(webhook_server())


@pytest.fixture(scope="module")
def rabbit() -> Iterator[RabbitServer]:
    with RabbitServer() as server:
        yield server
