"""No run is duplicated or missed when Redis loses data, hangs or is down."""

import time
from collections.abc import Callable
from datetime import UTC, datetime

import pytest

from distcron_app.management.cli.exits import DEPENDENCY_DOWN
from tests.messages import assert_mentions
from tests.services import wait_for
from tests.services.proxy import TcpProxy
from tests.services.redis import RedisServer
from tests.system.cluster import PATIENCE_SECONDS, SECONDS, Cluster
from tests.system.scenarios import SCHEDULES, SLOW_SCHEDULES, alerts, under_load
from tests.system.schedulerctl import ctl

OUTAGE_SECONDS = SECONDS / 3


def flush(server: RedisServer) -> None:
    with server.client() as client:
        client.flushall()


def kill_and_start_empty(server: RedisServer) -> None:
    server.kill9()
    server.start()


@pytest.mark.parametrize("wipe", [flush, kill_and_start_empty])
def test_redis_data_loss_neither_duplicates_nor_loses_runs(
    cluster: Cluster, wipe: Callable[[RedisServer], None]
) -> None:
    """Active runs are not started again either."""
    under_load(cluster, 3)
    assert cluster.redis is not None
    wiped = 0
    until = time.monotonic() + SECONDS / 4
    while wiped < 5 or time.monotonic() < until:
        # Just after a scheduled time, while locks are held, and at other moments.
        cluster.pass_seconds(0.17 + 0.1 * (wiped % 7))
        wipe(cluster.redis)
        wiped += 1

    assert cluster.finish_and_check() == []
    assert len(cluster.runs(reason="overlap")) >= SLOW_SCHEDULES


@pytest.mark.parametrize(
    ("disable", "restore"),
    [(RedisServer.pause, RedisServer.resume), (RedisServer.stop, RedisServer.start)],
    ids=["hangs", "is-stopped"],
)
def test_nodes_fall_back_to_the_database_and_alert_without_redis(
    cluster: Cluster,
    disable: Callable[[RedisServer], None],
    restore: Callable[[RedisServer], None],
) -> None:
    """Runs start within a second, and Redis is used again once it is back."""
    nodes = under_load(cluster, 2)
    assert cluster.redis is not None

    disable(cluster.redis)
    gone_at = datetime.now(UTC)
    wait_for(lambda: all(alerts(cluster)), PATIENCE_SECONDS, "an alert from each node")
    assert len(alerts(cluster)) == 2
    for alert in alerts(cluster):
        assert_mentions(alert.split(":")[0], "locks unavailable", "falling back")
    cluster.pass_seconds(OUTAGE_SECONDS)
    restore(cluster.redis)
    back_at = datetime.now(UTC)
    for node in nodes:
        assert len(node.events("locks_away")) >= 1
        node.wait_for_event("locks_back")
    assert (datetime.now(UTC) - back_at).total_seconds() < 5
    wait_for(lambda: not any(alerts(cluster)), PATIENCE_SECONDS, "the alerts to clear")
    claims_with_redis(cluster)

    assert cluster.finish_and_check() == []
    ran = [
        run
        for run in cluster.runs(state="succeeded")
        if gone_at < run["due_at"] < back_at and run["key"].startswith("each")
    ]
    assert len(ran) > SCHEDULES * OUTAGE_SECONDS / 2
    assert max(run["started_at"] - run["due_at"] for run in ran).total_seconds() < 3


def claims_with_redis(cluster: Cluster) -> None:
    """Wait until a lock is seen in Redis again."""
    assert cluster.redis is not None
    with cluster.redis.client() as client:
        wait_for(
            lambda: client.keys("{distcron:lock}:*"), PATIENCE_SECONDS, "a lock in Redis again"
        )


def test_status_fails_while_only_a_node_is_cut_off_from_redis(cluster: Cluster) -> None:
    assert cluster.redis is not None
    with TcpProxy(cluster.redis.port) as proxy:
        cluster.start_node(REDIS_URL=f"redis://127.0.0.1:{proxy.port}/0")
        cluster.add("quick", "touch", every=1)
        proxy.refuse()
        wait_for(lambda: "[locks_away]" in alerts(cluster)[0], PATIENCE_SECONDS, "the outage")
        status = ctl(cluster, "status", codes=(DEPENDENCY_DOWN,))
        assert status["locks"]["answers"]
        assert "locks unavailable" in status["locks"]["problem"]

        proxy.accept()
        wait_for(lambda: not any(alerts(cluster)), PATIENCE_SECONDS, "the end of the outage")
        assert ctl(cluster, "status")["healthy"]
