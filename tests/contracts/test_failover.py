"""Locks during Sentinel and Cluster failovers."""

import pytest
import redis.cluster

from distcron_app.checks.doctor.redis import check_redis
from distcron_app.conf import get_config
from distcron_app.errors import LockUnavailable
from distcron_app.locks import wakeup
from distcron_app.locks.levels import get_backend
from tests.contracts.conftest import (
    LOCK_DATABASE,
    NEVER_MS,
    cluster_caches,
    documented_acl,
    lock_backend,
    sentinel_caches,
)
from tests.contracts.lock_contract import take
from tests.services import wait_for
from tests.services.redis_failover import FAILOVER_SECONDS, redis_cluster

pytestmark = pytest.mark.tier("ci")

KEY = "{test:lock}:schedule:1"
TAG = "{test:lock}"
# A lease must outlast the slowest failover.
LONG = 600_000


@pytest.fixture
def trio(own_trio, use_caches):
    use_caches(sentinel_caches(own_trio))
    return own_trio


@pytest.fixture
def lasting_cluster(shared_cluster, use_caches):
    """A Cluster that the test must not modify."""
    use_caches(cluster_caches(shared_cluster))
    with shared_cluster.owner_of(TAG).client() as client:
        client.flushdb()
    return shared_cluster


@pytest.fixture
def cluster(own_cluster, use_caches):
    use_caches(cluster_caches(own_cluster))
    return own_cluster


def result_or_none(call):
    """Return the result of ``call``, or None if the backend is unavailable."""
    try:
        return call()
    except LockUnavailable:
        return None


def fail_over(trio, old):
    """Let the sentinels replace the dead primary ``old``."""
    trio.detect_failures_after(1000)
    new = trio.wait_for_new_primary(old)
    trio.detect_failures_after(NEVER_MS)
    return new


def wait_for_key(servers, key=KEY, database=LOCK_DATABASE):
    for server in servers:
        with server.client(database) as client:
            wait_for(lambda client=client: client.exists(key), what="the replicated lock")


def lose_key(servers, key=KEY):
    """Simulate a replica that did not receive the last write."""
    for server in servers:
        with server.client(LOCK_DATABASE) as client:
            client.config_set("replica-read-only", "no")
            assert client.delete(key) == 1
            client.config_set("replica-read-only", "yes")


def test_sentinel_failover_keeps_a_replicated_lock(trio):
    backend, other = lock_backend(), lock_backend("node-b")
    won = take(backend, "schedule:1", ttl_ms=LONG)
    wait_for_key(trio.replicas())
    old = trio.primary
    old.kill9()
    assert result_or_none(lambda: backend.renew(won.values(), LONG)) is None
    fail_over(trio, old)
    assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
    assert take(other, "schedule:1") == {}


def test_promoted_primary_without_the_key_grants_the_lock_to_one_new_holder(trio):
    """The old holder's renewal fails, and the key keeps the other's token."""
    backend, other = lock_backend(), lock_backend("node-b")
    won = take(backend, "schedule:1", ttl_ms=LONG)
    old, replicas = trio.primary, trio.replicas()
    wait_for_key(replicas)
    lose_key(replicas)
    old.kill9()
    new = fail_over(trio, old)
    taken = take(other, "schedule:1")
    assert backend.renew(won.values(), LONG) == {}
    assert backend.release(won.values()) == set()
    with new.client(LOCK_DATABASE) as client:
        assert client.get(KEY).startswith(taken["schedule:1"].owner_token.encode())


def test_after_a_failover_any_node_can_lock_within_the_ttl(trio):
    """Also when the holder is gone, and again by the first one afterwards."""
    backend, other = lock_backend(), lock_backend("node-b")
    take(backend, "schedule:1", ttl_ms=LONG)
    wait_for_key(trio.replicas())
    old = trio.primary
    with old.client(LOCK_DATABASE) as client:
        expires_at = client.pexpiretime(KEY)
    old.kill9()
    with fail_over(trio, old).client(LOCK_DATABASE) as client:
        assert client.pexpiretime(KEY) == expires_at > 0
        assert take(other, "schedule:1") == {}
        client.pexpire(KEY, 1)
    won = wait_for(lambda: take(other, "schedule:1"), what="the other's lock")
    assert other.release(won.values()) == {"schedule:1"}
    assert set(take(backend, "schedule:1")) == {"schedule:1"}


def test_breaker_closes_automatically_after_a_failover(trio):
    guarded = get_backend()
    won = take(guarded, "schedule:1", ttl_ms=LONG)
    old = trio.primary
    old.kill9()
    for _ in range(2):
        with pytest.raises(LockUnavailable):
            guarded.renew(won.values(), LONG)
    assert guarded.state == "open"
    fail_over(trio, old)
    wait_for(lambda: guarded.state == "closed", FAILOVER_SECONDS, "the breaker to close")
    guarded.renew(won.values(), LONG)
    guarded.close()


def test_planned_failover_is_followed_while_the_old_primary_still_takes_writes(
    trio, redis_timeouts
):
    backend = lock_backend()
    take(backend, "schedule:1")
    old = trio.primary
    with old.client() as client:
        # The sentinels would demote the old primary about eight seconds after the failover.
        client.execute_command("ACL SETUSER default -replicaof -slaveof")
    with trio.sentinels[0].client() as client:
        client.execute_command("SENTINEL FAILOVER", trio.SERVICE)
    new = trio.wait_for_new_primary(old)
    redis_timeouts.seconds += 1
    take(backend, "schedule:2")
    with new.client(LOCK_DATABASE) as client:
        assert client.exists("{test:lock}:schedule:2")
    with old.client() as client:
        assert client.info("replication")["role"] == "master"


def test_locks_work_while_all_sentinels_are_down(trio, redis_timeouts):
    backend = lock_backend()
    won = take(backend, "schedule:1", ttl_ms=LONG)
    for sentinel in trio.sentinels:
        sentinel.kill9()
    redis_timeouts.seconds += 1  # The sentinels are asked once a second.
    assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}


def test_hung_sentinel_costs_one_timeout(shared_trio, use_caches, redis_timeouts):
    use_caches(sentinel_caches(shared_trio))
    shared_trio.sentinels[0].pause()
    try:
        assert set(take(lock_backend(), "schedule:1")) == {"schedule:1"}
    finally:
        shared_trio.sentinels[0].resume()
    assert redis_timeouts.expired == [0.5]


def test_backend_is_unavailable_if_no_sentinel_responds(trio):
    for sentinel in trio.sentinels:
        sentinel.kill9()
    backend = lock_backend()
    with pytest.raises(LockUnavailable, match="MasterNotFoundError") as caught:
        take(backend, "schedule:1")
    assert caught.value.refused is False


def test_wakeup_continues_after_a_failover(trio):
    calls = []
    listener = wakeup.WakeupListener(lambda: calls.append(1))
    listener.start()
    assert listener.ready.wait(60)
    old = trio.primary
    old.kill9()
    wait_for(lambda: not listener.ready.is_set(), what="the loss to be noticed")
    fail_over(trio, old)
    assert listener.ready.wait(FAILOVER_SECONDS)
    wait_for(lambda: calls, what="the poll after reconnecting")
    seen = len(calls)
    wakeup.wake_nodes()
    wait_for(lambda: len(calls) > seen, what="the wake-up message")
    listener.stop(timeout=60)


def test_cluster_continues_without_a_primary_of_other_slots(cluster):
    owner = cluster.owner_of(TAG)
    backend = lock_backend()
    won = take(backend, "schedule:1", ttl_ms=LONG)
    lost = next(server for server in cluster.servers if server is not owner)
    lost.kill9()
    assert set(backend.renew(won.values(), LONG)) == {"schedule:1"}
    assert set(take(backend, "schedule:2")) == {"schedule:2"}
    assert backend.release(won.values()) == {"schedule:1"}
    cluster.detect_failures_after(500)
    wait_for(lambda: _is_failed(owner, lost), what="the cluster to mark the primary as failed")
    cluster.detect_failures_after(NEVER_MS)
    won = wait_for(
        lambda: result_or_none(lambda: take(backend, "schedule:1")), what="the other primaries"
    )
    assert set(won) == {"schedule:1"}


def test_cluster_without_the_primary_of_the_locks_is_unavailable_until_it_is_back(
    cluster, monkeypatch
):
    owner = cluster.owner_of(TAG)
    backend = lock_backend()
    take(backend, "schedule:1")
    owner.kill9()
    connect, ports = redis.Connection._connect, []
    monkeypatch.setattr(
        redis.Connection, "_connect", lambda self: ports.append(self.port) or connect(self)
    )
    for _ in range(3):
        ports.clear()
        with pytest.raises(LockUnavailable):
            take(backend, "schedule:2")
        # Two attempts, and after each a request for the slot map.
        assert ports.count(owner.port) <= 4
    owner.start()
    won = wait_for(lambda: result_or_none(lambda: take(backend, "schedule:2")), what="the primary")
    assert set(won) == {"schedule:2"}


def test_cluster_whose_primary_hangs_is_unavailable_in_bounded_time(
    lasting_cluster, redis_timeouts
):
    owner = lasting_cluster.owner_of(TAG)
    backend = lock_backend()
    take(backend, "schedule:1")
    owner.pause()
    try:
        with pytest.raises(LockUnavailable):
            take(backend, "schedule:2")
    finally:
        owner.resume()
    assert 0 < sum(redis_timeouts.expired) <= 1.5


def test_cluster_keeps_the_lock_on_a_promoted_replica(use_caches):
    with redis_cluster(replicas=1) as cluster:
        cluster.detect_failures_after(NEVER_MS)
        use_caches(cluster_caches(cluster))
        backend, other = lock_backend(), lock_backend("node-b")
        won = take(backend, "schedule:1", ttl_ms=LONG)
        owner = cluster.owner_of(TAG)
        replica = cluster.servers[3 + cluster.servers.index(owner)]
        _wait_for_offset(replica, owner)
        owner.kill9()
        cluster.detect_failures_after(500)
        assert cluster.wait_for_new_owner(TAG, owner) is replica
        cluster.detect_failures_after(NEVER_MS)
        renewed = wait_for(
            lambda: result_or_none(lambda: backend.renew(won.values(), LONG)), what="the new owner"
        )
        assert set(renewed) == {"schedule:1"}
        assert take(other, "schedule:1") == {}


def test_cluster_is_found_through_another_node(own_cluster, use_caches):
    owner = own_cluster.owner_of(TAG)
    first = next(server for server in own_cluster.servers if server is not owner)
    own_cluster.servers.remove(first)
    own_cluster.servers.insert(0, first)
    use_caches(cluster_caches(own_cluster))
    first.kill9()
    assert set(take(lock_backend(), "schedule:1")) == {"schedule:1"}
    first.start()


def test_unreachable_cluster_is_unavailable(own_cluster, use_caches):
    use_caches(cluster_caches(own_cluster))
    for server in own_cluster.servers:
        server.kill9()
    with pytest.raises(LockUnavailable, match="RedisCluster") as caught:
        take(lock_backend(), "schedule:1")
    assert caught.value.refused is False
    for server in own_cluster.servers:
        server.start()
    wait_for(lambda: result_or_none(lambda: take(lock_backend(), "schedule:1")), what="the cluster")


def test_slot_that_moves_is_followed(cluster):
    backend = lock_backend()
    backend.release(take(backend, "schedule:1").values())
    old = cluster.owner_of(TAG)
    new = next(server for server in cluster.servers if server is not old)
    slot = redis.cluster.key_slot(TAG.encode())
    with new.client() as client:
        identity = client.execute_command("CLUSTER MYID").decode()
    for server in (new, old):
        with server.client() as client:
            client.execute_command("CLUSTER SETSLOT", slot, "NODE", identity)
    assert set(take(backend, "schedule:1")) == {"schedule:1"}
    with new.client() as client:
        assert client.exists(KEY)


def test_unserved_slot_is_found_again(lasting_cluster):
    backend = lock_backend()
    take(backend, "schedule:1")
    slot = redis.cluster.key_slot(TAG.encode())
    owner = lasting_cluster.owner_of(TAG)
    for server in lasting_cluster.servers:
        with server.client() as client:
            client.execute_command("CLUSTER DELSLOTS", slot)
    for _ in range(2):
        with pytest.raises(LockUnavailable):
            take(backend, "schedule:2")
    with owner.client() as client:
        client.execute_command("CLUSTER ADDSLOTS", slot)
    wait_for(lambda: result_or_none(lambda: take(backend, "schedule:2")), what="the slot")
    wait_for(lambda: lasting_cluster.is_complete(), what="all servers to agree on the slots")


def test_large_batch_after_script_flush_in_a_cluster(lasting_cluster):
    backend = lock_backend()
    names = [f"schedule:{number}" for number in range(1001)]
    won = take(backend, *names)
    with lasting_cluster.owner_of(TAG).client() as client:
        client.script_flush()
    assert list(backend.renew(won.values(), LONG)) == names


def test_wakeup_works_in_a_cluster(lasting_cluster):
    assert_wakeup_arrives()


def assert_wakeup_arrives():
    calls = []
    listener = wakeup.WakeupListener(lambda: calls.append(1))
    listener.start()
    assert listener.ready.wait(60)
    wakeup.wake_nodes()
    wait_for(lambda: calls == [1], what="the wake-up message")
    listener.stop(timeout=60)


@pytest.fixture
def use_acl(shared_cluster, use_caches):
    """Connect to the Cluster as the manual's user, without the given permissions."""

    def use(*without):
        for server in shared_cluster.servers:
            with server.client() as client:
                client.execute_command(*[word for word in documented_acl() if word not in without])
        caches = cluster_caches(shared_cluster)
        caches["distcron"]["LOCATION"] = shared_cluster.url.replace("//", "//distcron:pw@")
        use_caches(caches)

    yield use
    for server in shared_cluster.servers:
        with server.client() as client:
            client.acl_deluser("distcron")


def test_documented_acl_is_enough_for_a_cluster(use_acl):
    use_acl()
    backend = get_backend()
    won = take(backend, *map(str, range(501)))
    assert len(backend.renew(won.values(), LONG)) == len(backend.release(won.values())) == 501
    levels = {each.code: each.level for each in check_redis(get_config())}
    assert levels["redis.lock"] == "ok"
    assert "redis.readable" not in levels
    assert_wakeup_arrives()


def test_documented_acl_allows_a_redirect_while_the_slot_moves(use_acl, lasting_cluster):
    use_acl()
    tag = "{distcron:lock}"
    old = lasting_cluster.owner_of(tag)
    new = next(server for server in lasting_cluster.servers if server is not old)
    set_slot = ("CLUSTER SETSLOT", redis.cluster.key_slot(tag.encode()))
    with old.client() as source, new.client() as target:
        source.flushdb()
        target.execute_command(*set_slot, "IMPORTING", source.execute_command("CLUSTER MYID"))
        source.execute_command(*set_slot, "MIGRATING", target.execute_command("CLUSTER MYID"))
        try:
            assert get_backend().held() == []
        finally:
            for client in (source, target):
                client.execute_command(*set_slot, "STABLE")


@pytest.mark.parametrize("command", ["cluster|slots", "command"])
def test_doctor_names_the_command_that_a_cluster_acl_lacks(use_acl, command):
    use_acl(f"+{command}")
    (finding,) = check_redis(get_config())
    assert (finding.code, finding.level) == ("redis.lock", "problem")
    assert f"no permissions to run the '{command}' command" in finding.text


def _is_failed(asked, lost) -> bool:
    with asked.client() as client:
        nodes = client.execute_command("CLUSTER NODES")
    return any(
        f":{lost.port}" in name and "fail" in facts["flags"] for name, facts in nodes.items()
    )


def _wait_for_offset(replica, owner) -> None:
    with owner.client() as one, replica.client() as two:
        wait_for(
            lambda: (
                one.info("replication")["master_repl_offset"]
                == two.info("replication")["master_repl_offset"]
            ),
            what="the replica to have all writes",
        )
