"""Steps shared by the fault scenarios."""

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, Cluster, Node


def held_by(cluster: Cluster, run: dict[str, object], nodes: list[Node]) -> tuple[Node, Node]:
    """Return the node that runs ``run``, and the other one."""
    cluster_ids = {str(run["node_id"])}
    (owner,) = [node for node in nodes if cluster_ids & set(node.ids())]
    (other,) = [node for node in nodes if node is not owner]
    return owner, other


def wait_for_begin(cluster: Cluster, schedule_id: int, count: int = 1) -> None:
    """Wait until a job of the schedule has begun."""
    wait_for(
        lambda: (
            len([m for m in cluster.marks() if (m.kind, m.schedule_id) == ("begin", schedule_id)])
            >= count
        ),
        PATIENCE_SECONDS,
        "a job to begin",
    )


def assert_continues_under_a_new_id(cluster: Cluster, node: Node) -> None:
    """The old id stays dead and claims nothing; the node claims under the new one."""
    node.wait_for_event("fenced")
    old, new = node.ids()
    claimed = [run["id"] for run in cluster.runs(node_id=old)]
    cluster.wait_for_run(node_id=new)
    assert cluster.node_row(old)["state"] == "dead"
    assert cluster.node_row(new)["state"] == "active"
    assert [run["id"] for run in cluster.runs(node_id=old)] == claimed


SCHEDULES = 15
SLOW_SCHEDULES = 3


def under_load(cluster: Cluster, count: int) -> list[Node]:
    """Start nodes and add every-second schedules with both delivery guarantees."""
    nodes = cluster.start_nodes(count)
    for number in range(SCHEDULES):
        delivery = "at_least_once" if number % 3 == 0 else "at_most_once"
        cluster.add(f"each-second-{number}", "touch", every=1, delivery=delivery)
    for number in range(SLOW_SCHEDULES):
        # Longer than its period: every second occurrence meets a run that is active.
        cluster.add(f"slow-{number}", "nap", every=1, arguments={"seconds": 1.4})
    cluster.wait_for_run(state="succeeded")
    return nodes


def wait(condition, what):
    """Wait for a condition with the patience that real nodes need."""
    return wait_for(condition, PATIENCE_SECONDS, what)


def marks(cluster, kind):
    """Return the jobs' trace records of one kind."""
    return [mark for mark in cluster.marks() if mark.kind == kind]


def alerts(cluster: Cluster) -> list[str]:
    """Return the alert of each active node."""
    rows = cluster.database.rows("SELECT alert FROM distcron_node WHERE state = 'active'")
    return [row["alert"] for row in rows]
