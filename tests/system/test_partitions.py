"""Partition and merge the runs table while nodes are running."""

import pytest

from tests.system.cluster import Cluster, manage

pytestmark = pytest.mark.usefixtures("default_lease")


def test_partitioning_under_load_neither_duplicates_nor_loses_runs(
    cluster: Cluster,
) -> None:
    nodes = cluster.start_nodes(3)
    for number in range(20):
        delivery = "at_least_once" if number % 2 else "at_most_once"
        cluster.add(f"each-second-{number}", "touch", every=1, delivery=delivery)
    cluster.wait_for_run(state="succeeded")
    tables = "SELECT count(*) FROM pg_inherits WHERE inhparent = 'distcron_run'::regclass"
    for action in ("enable", "disable", "enable"):
        manage(cluster.env, "schedulerctl", "partitions", action, "--yes")
        assert bool(cluster.database.value(tables)) == (action == "enable")
        cluster.pass_seconds(2)

    assert cluster.finish_and_check() == []
    assert [len(node.ids()) for node in nodes] == [1] * len(nodes)
    assert {run["state"] for run in cluster.runs()} <= {"succeeded", "skipped"}
