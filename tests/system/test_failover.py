"""A Redis primary behind Sentinel that dies or hangs under load."""

import json
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

from tests.contracts.conftest import LOCK_DATABASE, sentinel_caches
from tests.services import wait_for
from tests.services.redis import RedisServer
from tests.services.redis_failover import sentinel_trio
from tests.system.cluster import LEASE_SECONDS, PATIENCE_SECONDS
from tests.system.conftest import MakeCluster
from tests.system.scenarios import under_load


@pytest.mark.parametrize("fault", ["kill9", "pause"])
def test_failover_under_load_neither_duplicates_nor_loses_runs(
    make_cluster: MakeCluster, stack: ExitStack, fault: str
) -> None:
    """Locking continues on the new primary, and a resumed old primary has no effect."""
    trio = stack.enter_context(sentinel_trio())
    caches = json.dumps(sentinel_caches(trio))
    cluster = make_cluster(redis=False, env={"DISTCRON_SYSTEM_CACHES": caches})
    nodes = under_load(cluster, 3)
    old = trio.primary
    wait_for(lambda: old.is_running and locks_of(old), PATIENCE_SECONDS, "a lock in Redis")

    getattr(old, fault)()
    new = trio.wait_for_new_primary(old)
    wait_for(lambda: locks_of(new), PATIENCE_SECONDS, "a lock at the next primary")
    if fault == "pause":
        old.resume()
    resumed_at = datetime.now(UTC)
    cluster.pass_seconds(2 * LEASE_SECONDS)

    ids = [str(run["node_id"]) for run in cluster.runs() if run["claimed_at"] > resumed_at]
    assert set(ids) == {node.ids()[0] for node in nodes}
    assert cluster.finish_and_check() == []


def locks_of(server: RedisServer) -> list[bytes]:
    with server.client(LOCK_DATABASE) as client:
        return list(client.keys("{distcron:lock}:*"))
