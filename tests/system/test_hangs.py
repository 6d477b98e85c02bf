"""Silent connections, a blocked loop, locked rows and a read-only database."""

import signal

import psycopg
import pytest

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS
from tests.system.network import start_proxied_node
from tests.system.next_release import NEXT_RELEASE


def wait_for_more_runs(cluster, key, count):
    done = len(cluster.runs(key, state="succeeded"))
    cluster.wait_for_run(key, count=done + count, state="succeeded")


@pytest.mark.parametrize("health_checks", [False, True])
def test_node_replaces_silent_connections(cluster, stack, health_checks):
    cluster.env["DISTCRON_SYSTEM_HEALTH_CHECKS"] = str(int(health_checks))
    node, database, redis = start_proxied_node(cluster, stack)
    cluster.add("quick", "touch", every=1)
    cluster.wait_for_run("quick", state="succeeded")

    database.silence()
    redis.silence()
    wait_for_more_runs(cluster, "quick", 3)

    # If the deadline interrupts Django's health check, Django reconnects without raising an error.
    was_interrupted = "connection_silent thread=MainThread" in node.text
    assert node.events("database_away") or (health_checks and was_interrupted)
    assert cluster.finish_and_check(lag_seconds=PATIENCE_SECONDS) == []


def test_second_signal_ends_a_node_that_waits_for_the_database(cluster, stack):
    node, database, _redis = start_proxied_node(cluster, stack)
    cluster.add("held", "hold", every=3600, arguments={"gate": str(cluster.gate())})
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")

    database.partition()
    node.send(signal.SIGTERM)
    node.wait_for_repeats()
    node.send(signal.SIGINT)

    assert node.wait() == 130
    wait_for(lambda: not node.members(), PATIENCE_SECONDS, "the workers to end")


def test_node_with_a_blocked_loop_exits_and_logs_where_it_was(cluster):
    node = cluster.start_node(**NEXT_RELEASE, DISTCRON_SYSTEM_BLOCK_LOOP="1")
    cluster.add("quick", "touch", every=1)

    assert node.wait(2 * PATIENCE_SECONDS) == 1
    (event,) = node.events("node_hung")
    assert any("block_the_loop" in frame for frame in event["stack"])
    wait_for(lambda: not node.members(), PATIENCE_SECONDS, "the workers to end")


@pytest.mark.usefixtures("default_lease")
def test_locked_rows_delay_only_their_own_runs(cluster):
    node = cluster.start_node()
    gate = str(cluster.gate())
    cluster.add("ending", "hold", every=3600, arguments={"gate": gate})
    cluster.add(
        "printing", "print_in_stages", every=3600, arguments={"counts": [1, 2], "gate": gate}
    )
    cluster.add("replaced", "hold", every=3600, arguments={"gate": gate}, overlap="replace")
    keys = ("ending", "printing", "replaced")
    ids = [cluster.wait_for_run(key, state="running")["id"] for key in keys]
    # Old enough for the sweep to check that the node still knows them.
    cluster.database.rows("UPDATE distcron_run SET claimed_at = claimed_at - interval '1 minute'")
    cluster.add("quick", "touch", every=1)

    with psycopg.connect(cluster.database.url) as holder:
        holder.execute("SELECT 1 FROM distcron_run WHERE id = ANY(%s) FOR UPDATE", [ids])
        cluster.database.rows(
            "UPDATE distcron_schedule SET next_run_at = now() WHERE key = 'replaced'"
        )
        cluster.gate("gate-1").touch()
        wait_for_more_runs(cluster, "quick", 6)
        assert [cluster.run(run_id)["state"] for run_id in ids] == ["running"] * 3
    cluster.gate().touch()

    for run_id in ids:
        cluster.wait_for_run(id=run_id, state="succeeded")
    assert node.events("database_away") == node.events("database_error") == []


def test_node_whose_own_row_is_locked_continues_under_a_new_id(cluster):
    node = cluster.start_node()
    cluster.add("quick", "touch", every=1)

    with psycopg.connect(cluster.database.url) as holder:
        holder.execute("SELECT 1 FROM distcron_node FOR UPDATE")
        new_id = node.wait_for_event("fenced")["node"]
        assert cluster.wait_for_run("quick", state="succeeded", node_id=new_id)["attempt"] == 1


def test_node_refuses_a_read_only_database_in_one_line(cluster):
    node = cluster.launch_node(PGOPTIONS="-c default_transaction_read_only=on")

    assert node.wait() == 6
    assert "read-only" in node.text
    assert "Traceback" not in node.text
    assert node.members() == []
