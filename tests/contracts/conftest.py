from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from django.db import connections

from distcron_app.clock import Clock
from distcron_app.locks import advisory, session
from distcron_app.locks.database import DatabaseLockBackend
from distcron_app.locks.redis import RedisLockBackend
from project.service_urls import cache_settings, database_settings
from tests.clock import FrozenClock
from tests.quorum import LOCK_DATABASE, farm, five_valkeys, make_farm
from tests.redis_timeouts import redis_timeouts
from tests.services.mysql import MariaServer, maria_server
from tests.services.postgres import PostgresCluster, postgres_cluster
from tests.services.redis import RedisServer, redis_server, valkey_server
from tests.services.redis_failover import RedisCluster, SentinelTrio, redis_cluster, sentinel_trio

__all__ = ["LOCK_DATABASE", "farm", "five_valkeys", "make_farm", "redis_timeouts"]

# Only a test starts a failover: a server that is merely slow is not given up.
NEVER_MS = 600_000


@pytest.fixture
def stopped_clock(monkeypatch) -> FrozenClock:
    """Stop every ``Clock`` of this process. Waiting threads soon notice ``advance()``."""
    clock = FrozenClock()
    clock.replace_all(monkeypatch)
    monkeypatch.setattr(Clock, "wait", lambda _, event, seconds: event.wait(min(seconds, 0.01)))
    return clock


@pytest.fixture(scope="session")
def shared_redis() -> Iterator[RedisServer]:
    """A shared Redis. Tests must not inject faults into it."""
    with redis_server() as server:
        yield server


@pytest.fixture(scope="session")
def shared_valkey() -> Iterator[RedisServer]:
    """A shared Valkey. Tests must not inject faults into it."""
    with valkey_server() as server:
        yield server


# Sentinels and cluster nodes use CPU while idle, so they stop after the contract tests.
@pytest.fixture(scope="package")
def shared_trio() -> Iterator[SentinelTrio]:
    """A shared Sentinel trio. Tests must not inject faults into it."""
    with sentinel_trio(down_after_ms=NEVER_MS) as trio:
        yield trio


@pytest.fixture(scope="package")
def shared_cluster() -> Iterator[RedisCluster]:
    """A shared Cluster of three primaries. Tests must not inject faults into it."""
    with redis_cluster() as cluster:
        cluster.detect_failures_after(NEVER_MS)
        yield cluster


@pytest.fixture
def own_redis() -> Iterator[RedisServer]:
    """A Redis for one test, which may break it."""
    with redis_server() as server:
        yield server


@pytest.fixture
def own_trio() -> Iterator[SentinelTrio]:
    """A Sentinel trio for one test."""
    with sentinel_trio(down_after_ms=NEVER_MS) as trio:
        yield trio


@pytest.fixture
def own_cluster() -> Iterator[RedisCluster]:
    """A Cluster of three primaries without replicas for one test."""
    with redis_cluster() as cluster:
        cluster.detect_failures_after(NEVER_MS)
        yield cluster


@pytest.fixture
def use_caches(settings, redis_timeouts) -> Callable[[dict[str, Any]], None]:
    """Override CACHES, and close the lock connections after the test."""

    def use(caches: dict[str, Any]) -> None:
        settings.CACHES = caches
        settings.DISTCRON = {"LOCK_BACKEND": "redis", "NODE_NAME": "node-a"}

    return use


@pytest.fixture
def use_redis(use_caches) -> Callable[[str], None]:
    """Point the lock alias at a URL, and close its connections after the test."""
    return lambda url: use_caches(cache_settings(url))


def sentinel_caches(trio: SentinelTrio) -> dict[str, Any]:
    """Return CACHES whose locks are kept by ``trio``."""
    # Pools are cached by URL, so a unique name keeps this trio's pool separate.
    caches = cache_settings(f"redis://{trio.SERVICE}/{LOCK_DATABASE}?client_name={id(trio)}")
    caches["distcron"]["OPTIONS"] |= {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "CONNECTION_POOL_CLASS": "redis.sentinel.SentinelConnectionPool",
        "SENTINELS": [("127.0.0.1", sentinel.port) for sentinel in trio.sentinels],
    }
    return caches


def cluster_caches(cluster: RedisCluster) -> dict[str, Any]:
    """Return CACHES whose locks are kept by ``cluster``."""
    caches = cache_settings(cluster.url)
    caches["distcron"]["OPTIONS"] |= {
        "CONNECTION_FACTORY": "distcron_app.locks.cluster.ClusterConnectionFactory",
        "CLUSTER_NODES": [("127.0.0.1", server.port) for server in cluster.servers[1:]],
    }
    return caches


def documented_acl() -> list[str]:
    """Return the manual's command that creates the user "distcron", with the password "pw"."""
    page = (Path(__file__).parents[2] / "docs/reference/doctor.md").read_text().replace("\\\n", " ")
    (line,) = [line for line in page.splitlines() if line.startswith("ACL SETUSER")]
    return line.replace("PASSWORD", "pw").split()


def lock_backend(note: str = "node-a") -> RedisLockBackend:
    """Return a backend for the configured alias."""
    return RedisLockBackend("distcron", "test", note=note)


@pytest.fixture(scope="session")
def shared_postgres() -> Iterator[PostgresCluster]:
    """A shared PostgreSQL. Tests must not inject faults into it."""
    with postgres_cluster() as server:
        yield server


@pytest.fixture(scope="session")
def shared_maria() -> Iterator[MariaServer]:
    """A shared MariaDB. Tests must not inject faults into it."""
    with maria_server() as server:
        yield server


@pytest.fixture
def own_postgres() -> Iterator[PostgresCluster]:
    """A PostgreSQL for one test, which may break it."""
    with postgres_cluster() as server:
        yield server


@pytest.fixture
def use_database(monkeypatch) -> Iterator[Callable[..., str]]:
    """Point the ``locks`` alias at a URL and return the alias. Its sessions do not time out."""
    monkeypatch.setattr(session, "_CONNECT_SECONDS", 600)
    monkeypatch.setattr(session, "_RESPONSE_SECONDS", 600)
    monkeypatch.setattr(advisory, "_PREPARE", advisory._PREPARE.replace("'3s'", "'600s'"))

    def use(url: str, **options: Any) -> str:
        given = {**connections.settings["default"], **database_settings(url, Path())}
        given["OPTIONS"] = {**given["OPTIONS"], **options}
        connections.settings["locks"] = given
        return "locks"

    yield use
    connections.settings.pop("locks", None)
    if hasattr(connections._connections, "locks"):
        connections["locks"].close()
        del connections["locks"]


@pytest.fixture
def start() -> Iterator[Callable[..., DatabaseLockBackend]]:
    """Create database backends that are closed after the test."""
    started = []

    def start(
        alias: str, namespace: str = "test", *, note: str = "node-a", clock: Clock | None = None
    ) -> DatabaseLockBackend:
        backend = DatabaseLockBackend(alias, namespace, note=note, clock=clock)
        started.append(backend)
        return backend

    yield start
    for backend in started:
        backend.close()
