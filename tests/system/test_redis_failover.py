"""Nodes and their jobs keep their locks while the Redis primary becomes a replica."""

import json

import pytest

from distcron_app.locks import wakeup
from project.service_urls import cache_settings
from tests.contracts.conftest import (
    LOCK_DATABASE,
    NEVER_MS,
    cluster_caches,
    lock_backend,
    sentinel_caches,
)
from tests.contracts.lock_contract import take
from tests.quorum import with_long_timeouts
from tests.services import HOST, free_port, wait_for
from tests.services.redis_failover import RedisPair, is_in_sync, redis_cluster, sentinel_trio
from tests.system.cluster import PATIENCE_SECONDS
from tests.system.scenarios import wait_for_begin

pytestmark = pytest.mark.usefixtures("default_lease")


# Each setup yields CACHES, then fails over and yields a client of the new primary.
def one_address(stack, namespace):
    pair = stack.enter_context(RedisPair())
    yield cache_settings(pair.url)
    pair.fail_over()
    yield pair.primary.client()


def sentinel(stack, namespace):
    trio = stack.enter_context(sentinel_trio(NEVER_MS))
    yield sentinel_caches(trio)
    old = trio.primary
    with trio.sentinels[0].client() as client:
        client.execute_command("SENTINEL FAILOVER", trio.SERVICE)
    new = trio.wait_for_new_primary(old)
    wait_for_demotion(old)
    yield new.client(LOCK_DATABASE)


def sharded(stack, namespace):
    shards = stack.enter_context(redis_cluster(replicas=1))
    shards.detect_failures_after(NEVER_MS)
    yield cluster_caches(shards)
    old = shards.owner_of(f"{{{namespace}:lock}}")
    new = shards.servers[3 + shards.servers.index(old)]
    with old.client() as client:
        client.set(f"{{{namespace}:lock}}-replicated", 1)
        assert client.wait(1, 20_000) == 1
    with new.client() as client:
        client.execute_command("CLUSTER FAILOVER", "TAKEOVER")
    wait_for_demotion(old)
    yield new.client()


def wait_for_demotion(server):
    wait_for(lambda: is_in_sync(server), PATIENCE_SECONDS, "the old primary to follow the new one")


def wait_for_renewal(client, key):
    before = client.get(key)
    wait_for(lambda: client.get(key) not in (before, None), what=f"a renewal of {key}")


@pytest.mark.parametrize("setup", [one_address, sentinel, sharded])
def test_jobs_keep_their_locks_and_new_ones_start(make_cluster, stack, setup):
    steps = setup(stack, "distcron")
    cluster = make_cluster(
        config={"LOCK_TTL_SECONDS": 9}, env={"DISTCRON_SYSTEM_CACHES": json.dumps(next(steps))}
    )
    nodes = cluster.start_nodes(2)
    job = {"job": "hold_named_lock", "lock_level": "critical"}
    held = cluster.add("held", every=3600, arguments={"gate": str(cluster.gate())}, **job)
    cluster.add("quick", every=1, arguments={"gate": str(cluster.folder)}, **job)
    wait_for_begin(cluster, held)
    cluster.wait_for_run("quick", 3, state="succeeded")

    with next(steps) as client:
        keys = client.keys(f"{{distcron:lock}}:*[:-]{held}")
        assert len(keys) == 2
        count = len(cluster.runs("quick", state="succeeded"))
        for key in keys:
            wait_for_renewal(client, key)
        cluster.wait_for_run("quick", count + 5, state="succeeded")
        cluster.gate().touch()
        cluster.wait_for_run("held", state="succeeded")
        wait_for(lambda: not client.exists(*keys), what="the release")

    wait_for(lambda: not any(cluster.node_row(node.ids()[0])["alert"] for node in nodes))
    begins = [mark for mark in cluster.marks() if mark.kind == "begin"]
    assert len({mark.occurrence for mark in begins}) == len(begins)
    tokens = [run["fencing_token"] for run in cluster.runs("quick", state="succeeded")]
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("setup", [one_address, sentinel, sharded])
def test_a_batch_and_a_listener_follow(stack, settings, setup):
    steps = setup(stack, "test")
    settings.CACHES = with_long_timeouts(next(steps))
    settings.DISTCRON = {"LOCK_BACKEND": "redis", "NAMESPACE": "test"}
    calls = []
    listener = wakeup.WakeupListener(lambda: calls.append(1))
    listener.start()
    stack.callback(listener.stop)
    assert listener.ready.wait(PATIENCE_SECONDS)
    backend = lock_backend()
    won = take(backend, *map(str, range(1001)), ttl_ms=NEVER_MS)

    next(steps)

    assert len(backend.renew(won.values(), NEVER_MS)) == 1001
    assert {info.renewals for info in backend.held()} == {1}
    assert len(backend.release(won.values())) == 1001
    assert listener.ready.wait(PATIENCE_SECONDS)
    calls.clear()
    wakeup.wake_nodes()
    wait_for(lambda: calls, what="the wake-up")


def test_a_node_reports_a_replica_until_the_address_moves(make_cluster, stack):
    pair = stack.enter_context(RedisPair())
    cluster = make_cluster(env={"REDIS_URL": pair.url})
    (node_id,) = cluster.start_node().ids()
    with pair.primary.client() as client:
        client.replicaof(HOST, free_port())
    cluster.add("hourly", "touch", every=3600)
    wait_for(lambda: "read only" in cluster.node_row(node_id)["alert"], what="the error")
    pair.move_address()
    wait_for(lambda: not cluster.node_row(node_id)["alert"], what="the error to clear")
