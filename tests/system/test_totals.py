"""The chart totals match the run history."""

from collections import Counter

from tests.system.cluster import Cluster

STATES = ("succeeded", "failed", "cancelled", "lost", "skipped")


def test_totals_match_the_runs_after_a_drain(cluster: Cluster) -> None:
    nodes = cluster.start_nodes(2, "--drain-seconds=0.5", "--processes=1", "--threads=4")
    cluster.add("quick", "touch", every=1)
    cluster.add("repeatable", "touch", every=1, delivery="at_least_once")
    cluster.add("ledger", "write_ledger", every=1, delivery="transactional")
    broken = cluster.add("broken", "fail", every=1)
    # Behind the first run of these everything is skipped: at the claim, by a newer occurrence,
    # or where another schedule's run ends. The end of the drain leaves that first one lost.
    held = {"job": "hold", "arguments": {"gate": str(cluster.gate())}}
    cluster.add("held", every=1, **held)
    cluster.add("replaced", every=1, overlap="replace", **held)
    follower = cluster.add("follower", kind="manual", planned=False, max_queued=0, **held)
    cluster.database.value(
        "INSERT INTO distcron_chainlink (schedule_id, event, follower_id) "
        "VALUES (%s, 'failed', %s) RETURNING id",
        [broken, follower],
    )
    for key in ("held", "replaced", "follower"):
        cluster.wait_for_run(key, count=3, state="skipped")

    assert 3 in [node.terminate() for node in nodes]

    ended = Counter(run["state"] for run in cluster.runs() if run["state"] in STATES)
    assert ended["lost"] >= 3
    assert min(ended["succeeded"], ended["failed"], ended["skipped"]) >= 3
    sums = ", ".join(f"sum({state}) AS {state}" for state in STATES)
    rows = cluster.database.rows(
        f"SELECT period, {sums} FROM distcron_runtotal GROUP BY period ORDER BY period"
    )
    assert [row["period"] for row in rows] == ["day", "hour", "minute"]
    for row in rows:
        assert {state: row[state] for state in STATES} == {state: ended[state] for state in STATES}
