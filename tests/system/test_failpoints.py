"""Nodes that die by SIGKILL in the middle of each step of a run."""

import pytest

from tests.services import wait_for
from tests.system.app import failpoints
from tests.system.cluster import LEASE_SECONDS, PATIENCE_SECONDS, Cluster

SCHEDULES = 12
PLACES = {
    "at_most_once": failpoints.NAMES,
    "at_least_once": failpoints.NAMES,
    # Its outcome is written by the worker.
    "transactional": (
        *(name for name in failpoints.NAMES if name != "in_finish"),
        *failpoints.COMMIT_NAMES,
    ),
}
# Writes the rows that the checker counts.
JOBS = {"transactional": "write_ledger"}


@pytest.mark.parametrize(
    "delivery",
    [
        "at_most_once",
        "at_least_once",
        "transactional",
    ],
)
def test_a_node_may_die_at_any_step_and_every_occurrence_has_an_outcome(
    cluster: Cluster, delivery: str
) -> None:
    """Includes the points between the lock, the claim and its commit."""
    cluster.start_node()
    doomed = {
        place: cluster.launch_node(
            DISTCRON_SYSTEM_FAILPOINT=place,
            DISTCRON_SYSTEM_FLAG=str(cluster.folder / f"died-{place}"),
        )
        for place in PLACES[delivery]
    }
    for node in doomed.values():
        node.wait_for_event("ready")
    for number in range(SCHEDULES):
        job = JOBS.get(delivery, "touch")
        cluster.add(f"each-second-{number}", job, every=1, delivery=delivery)

    wait_for(
        lambda: not any(node.is_running for node in doomed.values()),
        PATIENCE_SECONDS,
        "each node with a failpoint to die",
    )
    cluster.pass_seconds(LEASE_SECONDS + 3)

    assert cluster.finish_and_check() == []
    assert {place: node.wait() for place, node in doomed.items()} == dict.fromkeys(doomed, -9)
    assert sorted(flag.name for flag in cluster.folder.glob("died-*")) == sorted(
        f"died-{place}" for place in PLACES[delivery]
    )
