"""The overlap policy while a node cannot reach the database."""

import os

import pytest

from tests.messages import assert_mentions
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, manage
from tests.system.network import start_proxied_node
from tests.system.scenarios import marks

LEASE_SECONDS = 6


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(config={"NODE_LEASE_SECONDS": LEASE_SECONDS})


def start_long_jobs(cluster):
    """Start a job that can be cancelled, one that cannot, and one that may be repeated."""
    options = {"every": 1, "arguments": {"gate": str(cluster.gate())}}
    cluster.add("cooperative", "cooperative", **options)
    cluster.add("blocking", "whoami", **options)
    cluster.add("repeatable", "hold", delivery="at_least_once", **options)
    wait_for(lambda: len(marks(cluster, "begin")) == 3, PATIENCE_SECONDS, "the jobs to begin")
    return {run["key"]: run["id"] for run in cluster.runs(state="running")}


def assert_jobs_finish_undisturbed(cluster, runs):
    assert (len(marks(cluster, "begin")), marks(cluster, "stop")) == (3, [])
    cluster.gate().touch()
    for run_id in runs.values():
        done = cluster.wait_for_run(id=run_id, state="succeeded")
        assert (done["attempt"], done["late"]) == (1, False)
    assert cluster.finish_and_check(lag_seconds=PATIENCE_SECONDS) == []


def test_other_nodes_wait_for_a_node_that_still_reaches_redis(cluster, stack):
    owner, database, _redis = start_proxied_node(cluster, stack)
    runs = start_long_jobs(cluster)
    other = cluster.start_node()

    database.refuse()
    other.wait_for_event("node_dead")
    cluster.pass_seconds(LEASE_SECONDS)
    assert {run["id"] for run in cluster.runs(state="running")} == set(runs.values())
    locks = "\n".join(manage(cluster.env, "schedulerctl", "locks", "--json"))
    assert "cannot reach the database" in locks
    database.accept()
    rejoined = owner.wait_for_event("fenced")["node"]

    assert len(cluster.runs(state="running", node_id=rejoined)) == 3
    assert_jobs_finish_undisturbed(cluster, runs)


def test_isolated_node_stops_its_jobs_before_their_successors_start(cluster, stack):
    _owner, database, redis = start_proxied_node(cluster, stack)
    runs = start_long_jobs(cluster)
    worker = int(wait_for(lambda: cluster.run(runs["blocking"])["progress_message"]))
    cluster.start_node()

    # Silently, so that the node's loop is stuck in a query when its lease runs out.
    database.partition()
    redis.partition()
    wait_for(lambda: len(marks(cluster, "begin")) > 3, PATIENCE_SECONDS, "a successor")

    with pytest.raises(ProcessLookupError):
        os.kill(worker, 0)
    database.heal()
    redis.heal()
    for key in ("cooperative", "blocking"):
        stopped = cluster.wait_for_run(id=runs[key], state="failed", reason="lease_lost")
        assert_mentions(stopped["error"], "neither", "database", "lock backend")


def test_database_outage_for_all_nodes_cancels_nothing(cluster, stack, tmp_path):
    alive = tmp_path / "alive"
    cluster.env["DISTCRON_ALIVE_FILE"] = str(alive)
    node, database, _redis = start_proxied_node(cluster, stack)
    runs = start_long_jobs(cluster)

    database.refuse()
    cluster.pass_seconds(1.5 * LEASE_SECONDS)
    # A liveness probe must not restart the node, which would end its jobs as well.
    alive.unlink()
    wait_for(alive.exists, PATIENCE_SECONDS, "the liveness file to be touched")
    database.accept()
    node.wait_for_event("database_back")

    assert_jobs_finish_undisturbed(cluster, runs)
