"""Locks follow an address to a new Redis primary, while the old one keeps its connections."""

import contextlib

import pytest
import redis

from distcron_app.conf import get_config
from distcron_app.errors import LockUnavailable
from distcron_app.locks import scripts, wakeup
from distcron_app.locks.levels import get_level
from distcron_app.locks.redis_clients import get_client
from distcron_app.locks.redis_connection import suggests_failover
from distcron_app.locks.redlock.backend import RedlockBackend
from distcron_app.scheduler.claiming.lock_gate import LockGate
from distcron_app.scheduler.liveness.leases import Grant
from tests.contracts.conftest import lock_backend
from tests.contracts.lock_contract import LONG, take
from tests.quorum import quorum_caches, with_long_timeouts
from tests.services import HOST, free_port, wait_for
from tests.services.redis_failover import RedisPair

KEY = "{test:lock}:a"


@pytest.fixture(scope="module")
def servers():
    with RedisPair() as pair:
        yield pair


@pytest.fixture
def pair(servers, use_redis):
    """Two empty servers without replication, so that a reply shows which one it came from."""
    for server in (servers.primary, servers.replica):
        restore(server)
        with server.client() as client:
            client.flushall()
            client.script_flush()
    use_redis(servers.url)
    return servers


def reject_writes(server, code="READONLY"):
    with server.client() as client:
        if code == "NOREPLICAS":
            client.config_set("min-replicas-to-write", 1)
        else:
            client.config_set("replica-serve-stale-data", "no" if code == "MASTERDOWN" else "yes")
            client.replicaof(HOST, free_port())


def restore(server):
    with server.client() as client:
        client.replicaof("NO", "ONE")
        client.config_set("min-replicas-to-write", 0)


def demote(pair, code="READONLY"):
    reject_writes(pair.primary, code)
    pair.move_address()


CALLS = {
    "acquire": lambda backend, leases: list(take(backend, "a", "b")) == ["b"],
    "batch": lambda backend, leases: len(take(backend, *map(str, range(501)))) == 501,
    "renew": lambda backend, leases: backend.renew(leases, LONG),
    "release": lambda backend, leases: backend.release(leases),
    "inspect": lambda backend, leases: backend.inspect(["a"]),
    "held": lambda backend, leases: backend.held(),
    "force_release": lambda backend, leases: backend.force_release("a"),
    "ping": lambda backend, leases: backend.ping(),
}


@pytest.mark.parametrize("code", ["READONLY", "MASTERDOWN", "NOREPLICAS"])
@pytest.mark.parametrize("call", CALLS)
def test_first_call_after_a_failover_is_answered_by_the_new_primary(pair, call, code):
    backend = lock_backend()
    backend.ping()
    demote(pair, code)
    won = take(lock_backend("node-b"), "a")
    assert CALLS[call](backend, won.values())


def test_idle_connections_of_other_threads_follow(pair):
    pool = get_client("distcron").connection_pool
    for connection in [pool.get_connection() for _ in range(3)]:
        pool.release(connection)
    demote(pair)
    backends = {name: lock_backend() for name in "abc"}
    for name, backend in backends.items():
        assert take(backend, name)


def test_rejected_health_check_is_followed(pair):
    backend = lock_backend()
    backend.ping()
    backend.close()
    pool = get_client("distcron").connection_pool
    connection = pool.get_connection()
    connection.next_health_check = 0
    pool.release(connection)
    demote(pair, "MASTERDOWN")
    assert take(backend, "a")


def test_address_that_moves_late_costs_one_reconnect_for_each_call(pair):
    backend = lock_backend()
    backend.ping()
    reject_writes(pair.primary)
    before = pair.address.connections
    with pytest.raises(LockUnavailable, match="read only"):
        backend.ping()
    assert pair.address.connections == before + 1
    pair.move_address()
    assert take(backend, "a")


@pytest.mark.tier("ci")
def test_held_lock_is_renewed_once_and_released_on_the_new_primary(pair):
    backend = lock_backend()
    won = take(backend, "a")
    pair.fail_over()
    assert backend.renew(won.values(), LONG)
    assert backend.inspect(["a"])["a"].renewals == 1
    assert take(lock_backend("node-b"), "a") == {}
    assert backend.release(won.values()) == {"a"}


def test_cleanup_of_a_failed_acquire_does_not_delete_the_lock_of_its_retry(pair):
    backend = lock_backend()
    reject_writes(pair.primary)
    with pytest.raises(LockUnavailable):
        backend.acquire({"a": "f00d"}, LONG)
    pair.move_address()
    with pair.primary.client() as client:
        client.script_load(scripts.ACQUIRE.text)
        assert backend.acquire({"a": "f00d"}, LONG)
        assert client.exists(KEY)


def test_resent_forced_release_spares_the_next_holder(pair):
    backend = lock_backend()
    take(backend, "a", "b")
    backend.force_release("b")
    pair.move_address()
    with pair.primary.client() as client:
        client.set(KEY, "f00d|1|1|0|node-b")
        pair.address.drop_next_reply(scripts.RELEASE.sha.encode())
        assert backend.force_release("a") is False
        assert client.exists(KEY)


def test_wakeup_reaches_the_subscribers_of_the_new_primary(pair):
    wakeup.wake_nodes()
    demote(pair)
    with pair.primary.client() as client, client.pubsub() as subscription:
        subscription.subscribe("{distcron:lock}-wakeup")
        assert wait_for(subscription.get_message)["type"] == "subscribe"
        wakeup.wake_nodes()
        assert wait_for(subscription.get_message)["type"] == "message"


def test_listener_follows_the_locks_from_a_primary_that_only_rejects_writes(pair):
    backend, calls = lock_backend(), []
    backend.ping()
    listener = wakeup.WakeupListener(lambda: calls.append(1))
    listener.start()
    try:
        assert listener.ready.wait(60)
        demote(pair, "NOREPLICAS")
        backend.ping()
        wait_for(lambda: calls, what="the poll after the new subscription")
        wakeup.wake_nodes()
        wait_for(lambda: len(calls) == 2, what="the wake-up")
    finally:
        listener.stop(timeout=60)


def test_masterdown_is_recognized_without_its_exception_class():
    assert suggests_failover(redis.ResponseError("MASTERDOWN Link with MASTER is down"))


def test_quorum_member_follows_its_address(pair, shared_redis, settings):
    # The third member is down, so the quorum needs this one.
    settings.CACHES = with_long_timeouts(
        quorum_caches([pair.address.port, shared_redis.port, free_port()])
    )
    backend = RedlockBackend(["r1", "r2", "r3"], "moved", rejoin_ms=LONG)
    with contextlib.closing(backend):
        assert backend.held() == []
        demote(pair)
        assert backend.force_release("a") is False


@pytest.fixture
def gate(pair, redis_timeouts):
    gate = LockGate(get_config(), redis_timeouts, get_level)
    yield gate
    gate.level("standard").backend.close()


@pytest.mark.parametrize(("is_back", "unavailable"), [(True, []), (False, ["standard"])])
def test_error_of_a_single_claim_lasts_as_long_as_the_outage(
    pair, gate, redis_timeouts, is_back, unavailable
):
    reject_writes(pair.primary)
    gate.acquire([Grant(gate.level("standard"), "a", "f00d")])
    if is_back:
        pair.move_address()
    gate.recheck()
    assert "read only" in gate.unavailable["standard"]
    redis_timeouts.seconds += 3
    gate.recheck()
    assert list(gate.unavailable) == unavailable


def test_failed_renewals_are_reported_without_a_claim(pair, gate, redis_timeouts):
    backend = gate.level("standard").backend
    won = take(backend, "a")
    reject_writes(pair.primary)
    for _ in range(2):
        with pytest.raises(LockUnavailable):
            backend.renew(won.values(), LONG)
    gate.recheck()
    assert "read only" in gate.unavailable["standard"]
    pair.move_address()
    wait_for(lambda: backend.state == "closed", what="the breaker to close")
    redis_timeouts.seconds += 3
    gate.recheck()
    assert gate.unavailable == {}
