"""Start jitter does not change what an overlap policy does about a job that overruns."""

import itertools
from datetime import timedelta

import pytest

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, Cluster, next_second

PERIOD_SECONDS = 2
# The options of each policy, and what becomes of four scheduled times while no job ends.
POLICIES = {
    "skip": ({"max_runs": 2}, ["running", "skipped", "skipped", "skipped"]),
    "queue_one": ({}, ["running", "waiting", "skipped", "skipped"]),
    "queue_all": ({"max_queued": 2}, ["running", "waiting", "waiting", "skipped"]),
    "replace": ({}, ["asked to stop", "skipped", "skipped", "waiting"]),
    "allow": ({"max_active": 2}, ["running", "running", "skipped", "skipped"]),
}


def states(cluster: Cluster) -> dict[str, list[str]]:
    """Return the states of each schedule's runs, by scheduled time."""
    found: dict[str, list[str]] = {}
    for run in sorted(cluster.runs(), key=lambda run: run["scheduled_at"]):
        state = run["state"]
        if (state, run["reason"]) == ("queued", "overlap"):
            state = "waiting"
        elif state == "running" and run["cancel_requested_at"]:
            state = "asked to stop"
        found.setdefault(run["key"], []).append(state)
    return found


def wait_for_states(cluster: Cluster, expected: dict[str, list[str]]) -> None:
    try:
        wait_for(lambda: states(cluster) == expected, PATIENCE_SECONDS, "the expected states")
    finally:
        # Shows the difference after a timeout.
        assert states(cluster) == expected


@pytest.mark.usefixtures("default_lease")
@pytest.mark.parametrize("nodes", [1, 2])
def test_each_overlap_policy_has_the_same_outcomes_with_and_without_jitter(
    cluster: Cluster, nodes: int
) -> None:
    cluster.start_nodes(nodes, "--processes", "16")
    first, expected = next_second(1), {}
    for policy, jitter in itertools.product(POLICIES, (0, PERIOD_SECONDS)):
        key = f"{policy}-{jitter}"
        options, expected[key] = POLICIES[policy]
        cluster.add(
            key,
            "hold",
            arguments={"gate": str(cluster.gate())},
            every=PERIOD_SECONDS,
            first=first,
            ends_at=first + timedelta(seconds=3 * PERIOD_SECONDS),
            overlap=policy,
            spread_seconds=jitter,
            spread_key="scenario",
            **options,
        )
    wait_for_states(cluster, expected)
    assert all(run["due_at"] > run["scheduled_at"] for run in cluster.runs(key))

    cluster.gate().touch()
    outcomes = {
        key: ["skipped" if state == "skipped" else "succeeded" for state in held]
        for key, held in expected.items()
    }
    wait_for_states(cluster, outcomes)
