"""A farm of independent Redis instances for the tests of the quorum, and its fixtures."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any

import pytest

from distcron_app.locks.redlock.backend import RedlockBackend
from project.service_urls import cache_settings
from tests.services.proxy import TcpProxy, tcp_proxy
from tests.services.redis import ClockedValkey

LOCK_DATABASE = 9
REJOIN_MS = 60_000
# Far longer than a hang guard, so that a test fails if it waits for a silent instance.
LONG_TIMEOUT_SECONDS = 600
MARKER = "{test:lock}-born"


def with_long_timeouts(caches: dict[str, Any]) -> dict[str, Any]:
    """Return ``CACHES`` with timeouts that do not expire during a test.

    A busy machine can exceed the default of 0.5 s. The timeouts are in the URL, so that other tests
    do not share these connections.
    """
    limits = f"socket_timeout={LONG_TIMEOUT_SECONDS}&socket_connect_timeout={LONG_TIMEOUT_SECONDS}"
    for cache in caches.values():
        url = cache.get("LOCATION", "")
        if url and limits not in url:
            cache["LOCATION"] = f"{url}{'&' if '?' in url else '?'}{limits}"
    return caches


def quorum_caches(ports: Sequence[int]) -> dict[str, Any]:
    """Return ``CACHES`` with the aliases r1, r2, ... of one instance each."""
    urls = [f"redis://127.0.0.1:{port}/{LOCK_DATABASE}" for port in ports]
    caches = {f"r{number}": cache_settings(url)["distcron"] for number, url in enumerate(urls, 1)}
    return cache_settings("") | caches


class Farm:
    """Independent Redis instances (r1, r2, ...), each behind its own proxy.

    ``backend()`` creates a client node; its timeouts do not expire during a test.
    """

    def __init__(self, servers: Sequence[ClockedValkey], settings: Any, stack: ExitStack) -> None:
        self.servers = servers
        self.proxies: list[TcpProxy] = []
        self._settings = settings
        self._stack = stack
        self._is_patient = True
        self.use(self.ports)

    @property
    def ports(self) -> list[int]:
        """Return the ports of the servers."""
        return [server.port for server in self.servers]

    @property
    def aliases(self) -> list[str]:
        """Return the cache aliases."""
        return [f"r{number}" for number in range(1, len(self.servers) + 1)]

    def use(self, ports: Sequence[int]) -> None:
        """Point the aliases at these ports."""
        self._ports_in_use = ports
        caches = quorum_caches(ports)
        self._settings.CACHES = with_long_timeouts(caches) if self._is_patient else caches
        self._settings.DISTCRON = {
            "NAMESPACE": "test",
            "NODE_NAME": "node-a",
            "QUORUM_ALIASES": self.aliases,
            "LOCK_TTL_SECONDS": REJOIN_MS / 1000,
        }

    def use_default_timeouts(self) -> None:
        """Give up on a silent instance after 0.5 s. On a slow machine, any call may then fail."""
        self._is_patient = False
        self.use(self._ports_in_use)

    def use_proxies(self) -> list[TcpProxy]:
        """Put a proxy in front of each server."""
        self.proxies = [self._stack.enter_context(tcp_proxy(port)) for port in self.ports]
        self.use([proxy.port for proxy in self.proxies])
        return self.proxies

    def backend(self, **options: Any) -> RedlockBackend:
        """Return a new backend, which acts as another node."""
        given = {"rejoin_ms": REJOIN_MS, "note": "node-a", "retry_delay_ms": 20, **options}
        backend = RedlockBackend(self.aliases, "test", **given)
        self._stack.callback(backend.close)
        return backend

    def values(self, name: str) -> list[str | None]:
        """Return the owner token that each instance holds for a lock, None where it is free."""
        found = []
        for server in self.servers:
            with server.client(LOCK_DATABASE) as client:
                value = client.get(f"{{test:lock}}:{name}")
            found.append(value.decode().partition("|")[0] if value is not None else None)
        return found


@pytest.fixture(scope="session")
def five_valkeys() -> Iterator[list[ClockedValkey]]:
    """Five servers that ``Farm`` resets before each test."""
    with ExitStack() as stack:
        yield [stack.enter_context(ClockedValkey()) for _ in range(5)]


@pytest.fixture
def make_farm(five_valkeys: list[ClockedValkey], settings: Any) -> Iterator[Callable[[int], Farm]]:
    """Return a factory for farms of empty instances with an hour of uptime."""

    with ExitStack() as stack:

        def make(count: int) -> Farm:
            for server in five_valkeys[:count]:
                server.reset_faults()
                with server.client(LOCK_DATABASE) as client:
                    client.flushall()
                    client.set(MARKER, 1)
            return Farm(five_valkeys[:count], settings, stack)

        yield make


@pytest.fixture
def farm(make_farm: Callable[[int], Farm]) -> Farm:
    """Three instances."""
    return make_farm(3)
