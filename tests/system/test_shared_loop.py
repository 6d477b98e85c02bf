"""The shared event loop on a real node."""

import signal

import pytest

from tests.system.cluster import next_second
from tests.system.conftest import MakeCluster


@pytest.mark.parametrize(
    ("busy_job", "limit", "other_job"),
    [("loop_hold", 3, "hold"), ("hold", 1, "loop_hold")],
)
def test_a_full_lane_keeps_its_limit_spares_the_other_and_drains(
    make_cluster: MakeCluster, busy_job: str, limit: int, other_job: str
) -> None:
    limits = {"PROCESSES": 1, "THREADS": 1, "ASYNC_CONCURRENCY": 3, "BATCH_SIZE": 4}
    cluster = make_cluster(config={**limits, "DRAIN_SECONDS": 600})
    gate, due = cluster.gate(), {"every": 3600, "first": next_second()}
    for number in range(10):
        cluster.add(f"busy-{number}", busy_job, arguments={"gate": str(gate)}, priority=9, **due)
    node = cluster.start_node(LOOP_JOBS="1")
    cluster.wait_for_run(count=limit, state="running")

    cluster.add("other", other_job, arguments={"gate": "/"}, every=3600, first=next_second())
    cluster.wait_for_run("other", state="succeeded")
    assert len(cluster.runs()) == limit + 1

    node.send(signal.SIGTERM)
    node.wait_for_event("draining")
    gate.touch()
    assert node.wait() == 0
    assert [run["state"] for run in cluster.runs()] == ["succeeded"] * (limit + 1)
