"""The effect of stop signals on a node and its running jobs."""

import os
import signal
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest

from tests.messages import assert_mentions
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, Cluster, Node, manage, next_second
from tests.system.conftest import MakeCluster


def busy_node(cluster: Cluster, *options: str, delivery: str = "at_most_once") -> Node:
    """Return a node that runs one blocking job and several quick ones."""
    node = cluster.start_node(*options)
    cluster.add(
        "held",
        "hold",
        every=3600,
        delivery=delivery,
        arguments={"gate": str(cluster.gate())},
        first=next_second(),
    )
    cluster.add("quick", "touch", every=1)
    cluster.wait_for_run("held", state="running")
    cluster.wait_for_run("quick", state="succeeded")
    wait_for(lambda: has_begun(cluster), PATIENCE_SECONDS, "the job to begin")
    return node


def has_begun(cluster: Cluster) -> bool:
    held = cluster.schedule("held")["id"]
    return any(mark.schedule_id == held for mark in cluster.marks())


def assert_stopped_cleanly(cluster: Cluster, node: Node) -> None:
    """Nothing of the node is left: no process, no lock, no membership, no owned run."""
    wait_for(lambda: not node.members(), PATIENCE_SECONDS, "the end of the node's processes")
    assert cluster.redis is not None
    with cluster.redis.client() as client:
        assert client.keys("{distcron:lock}:*") == []
    row = cluster.node_row(node.ids()[-1])
    assert (row["state"], row["running"]) == ("left", 0)
    open_runs = [run["id"] for state in ("claimed", "running") for run in cluster.runs(state=state)]
    assert open_runs == []


def held_run(cluster: Cluster) -> dict[str, Any]:
    (run,) = cluster.runs("held")
    return run


def test_systemd_receives_ready_watchdog_and_stopping(cluster: Cluster, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(PATIENCE_SECONDS)

        def receive(wanted: str) -> str:
            while wanted not in (message := listener.recv(1024).decode()):
                pass
            return message

        node = cluster.start_node(NOTIFY_SOCKET=str(tmp_path / "notify"))
        assert receive("READY=1") == "READY=1"
        assert receive("WATCHDOG=1") == "WATCHDOG=1\nSTATUS=0 running, 0 claimed"
        assert receive("WATCHDOG=1")  # repeated while the loop runs
        node.send(signal.SIGTERM)
        assert receive("STOPPING=1")
        assert node.wait() == 0


def test_container_probe_detects_a_stalled_loop(cluster: Cluster, tmp_path: Path) -> None:
    alive = tmp_path / "alive"
    # As in deploy/docker/compose.yaml and deploy/kubernetes/scheduler.yaml.
    probe = ["sh", "-c", f"find {alive} -mmin -1 | grep -q ."]
    assert subprocess.run(probe, capture_output=True).returncode == 1
    node = cluster.start_node(DISTCRON_ALIVE_FILE=str(alive))
    wait_for(alive.exists, PATIENCE_SECONDS, "the file")
    assert subprocess.run(probe).returncode == 0

    node.send(signal.SIGSTOP)
    os.waitid(os.P_PID, node.pid, os.WSTOPPED)
    os.utime(alive, (time.time() - 61,) * 2)
    assert subprocess.run(probe).returncode == 1
    node.send(signal.SIGCONT)
    wait_for(
        lambda: subprocess.run(probe).returncode == 0,
        PATIENCE_SECONDS,
        "the liveness file to be touched",
    )


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("default_lease")
def test_sigterm_lets_running_jobs_finish_and_claims_nothing_more(cluster: Cluster) -> None:
    node = busy_node(cluster, "--drain-seconds", "600")

    node.send(signal.SIGTERM)
    node.wait_for_event("draining")
    claimed = [run["id"] for run in cluster.runs()]
    next_run_at = cluster.schedule("quick")["next_run_at"]
    cluster.pass_seconds(2.5)

    assert [run["id"] for run in cluster.runs()] == claimed
    assert cluster.schedule("quick")["next_run_at"] == next_run_at
    assert cluster.node_row(node.ids()[0])["state"] == "draining"
    assert held_run(cluster)["state"] == "running"
    cluster.gate().touch()
    assert node.wait() == 0
    assert held_run(cluster)["state"] == "succeeded"
    assert_stopped_cleanly(cluster, node)


def test_other_nodes_take_over_from_a_draining_node(cluster: Cluster) -> None:
    node = busy_node(cluster)
    successor = cluster.start_node()

    node.send(signal.SIGTERM)
    node.wait_for_event("draining")
    cluster.wait_for_run("quick", count=2, state="succeeded", node_id=successor.ids()[0])
    cluster.gate().touch()

    assert node.wait() == 0
    assert str(held_run(cluster)["node_id"]) == node.ids()[0]
    assert cluster.finish_and_check(lag_seconds=3600) == []


def test_a_signal_to_the_whole_process_group_lets_the_running_job_finish(
    cluster: Cluster,
) -> None:
    node = busy_node(cluster)

    node.send_group(signal.SIGTERM)
    node.wait_for_event("draining")
    cluster.gate().touch()

    assert node.wait() == 0
    assert held_run(cluster)["state"] == "succeeded"
    assert node.events("worker_died") == []
    assert_stopped_cleanly(cluster, node)


def test_second_sigterm_stops_immediately_and_marks_the_run_lost(cluster: Cluster) -> None:
    node = busy_node(cluster)

    node.send(signal.SIGTERM)
    node.wait_for_event("draining")
    node.wait_for_repeats()
    node.send(signal.SIGTERM)

    assert node.wait() == 130
    run = held_run(cluster)
    assert (run["state"], run["reason"]) == ("lost", "shutdown")
    assert_mentions(run["error"], "killed", "second", "signal")
    assert_stopped_cleanly(cluster, node)


def test_a_drain_that_is_shorter_than_the_job_cuts_it_off(cluster: Cluster) -> None:
    node = busy_node(cluster, "--drain-seconds", "0.5")

    assert node.terminate() == 3
    run = held_run(cluster)
    assert (run["state"], run["reason"]) == ("failed", "shutdown")
    assert_mentions(run["error"], "stopping", "SIGTERM")
    assert_stopped_cleanly(cluster, node)


def test_interrupted_job_is_restarted_if_its_delivery_mode_allows(cluster: Cluster) -> None:
    node = busy_node(cluster, "--drain-seconds", "0.5", delivery="at_least_once")

    assert node.terminate() == 3
    run = held_run(cluster)
    assert (run["state"], run["reason"]) == ("queued", "recovery")
    assert_stopped_cleanly(cluster, node)
    cluster.gate().touch()
    cluster.start_node()
    done = cluster.wait_for_run("held", state="succeeded")

    assert (done["attempt"], done["recoveries"]) == (2, 1)
    (attempt,) = cluster.attempts(done["id"])
    assert (attempt["number"], attempt["reason"]) == (1, "shutdown")


@pytest.mark.parametrize(
    ("delivery", "ends_as"),
    [("at_most_once", ("failed", "shutdown")), ("at_least_once", ("queued", "recovery"))],
)
def test_cooperative_job_has_a_known_outcome(
    cluster: Cluster, delivery: str, ends_as: tuple[str, str]
) -> None:
    node = cluster.start_node("--drain-seconds", "0.5")
    cluster.add("cooperative", "wait_for_cancel", every=3600, delivery=delivery)
    cluster.wait_for_run("cooperative", state="running")
    wait_for(lambda: cluster.marks(), PATIENCE_SECONDS, "the job to begin")

    assert node.terminate() == 0
    (run,) = cluster.runs("cooperative")
    assert (run["state"], run["reason"]) == ends_as
    assert_stopped_cleanly(cluster, node)


def test_a_node_that_a_user_drains_finishes_its_job_and_ends(cluster: Cluster) -> None:
    node = busy_node(cluster)
    successor = cluster.start_node()
    ask = (
        "from distcron_app import models; from distcron_app.operations import nodes; "
        f"node = models.Node.objects.get(pk='{node.ids()[0]}'); "
        "nodes.drain_node(node, reason='new kernel', actor='siti', via='cli')"
    )

    manage(cluster.env, "shell", "--command", ask)
    node.wait_for_event("draining")
    # The event is logged before the row is updated.
    wait_for(lambda: cluster.node_row(node.ids()[0])["drain_until"], what="the drain deadline")
    row = cluster.node_row(node.ids()[0])
    cluster.wait_for_run("quick", state="succeeded", node_id=successor.ids()[0])

    assert row["state"] == "draining"
    assert row["drain_until"] > row["heartbeat_at"]
    assert held_run(cluster)["state"] == "running"
    cluster.gate().touch()
    assert node.wait() == 0
    assert held_run(cluster)["state"] == "succeeded"
    assert node.events("drain_asked")
    assert cluster.node_row(successor.ids()[0])["state"] == "active"


@pytest.mark.parametrize("has_neighbours", [True, False])
def test_by_default_a_stop_hands_over_only_the_runs_that_may_be_repeated(
    make_cluster: MakeCluster, has_neighbours: bool
) -> None:
    cluster = make_cluster(config={"PROCESSES": 1, "THREADS": 8})
    gate = {"arguments": {"gate": str(cluster.gate())}}
    again = {"delivery": "at_least_once"}
    stoppable = {
        "again-cooperative": ("cooperative", gate | again),
        "again-loop": ("loop_hold", gate | again),
        "again-process": ("hold", gate | again | {"isolation": "own"}),
        "again-deaf": ("ignore_sigterm", again | {"isolation": "own"}),
    }
    awaited = {
        "once-cooperative": ("cooperative", gate),
        "once-loop": ("loop_hold", gate),
        "no-recoveries": ("cooperative", gate | again | {"max_recoveries": 0}),
    }
    # Without a neighbour in its worker, this thread is killed while a separate process goes on.
    thread = {"again-thread": ("hold", gate | again)}
    if has_neighbours:
        awaited |= thread
    else:
        stoppable |= thread | {"again-blocking": ("loop_block", gate | again)}
        awaited = {"once-process": ("hold", gate | {"isolation": "own"})}
    for key, (job, values) in (stoppable | awaited).items():
        cluster.add(key, job, every=3600, first=next_second(), **values)
    node = cluster.start_node(LOOP_JOBS="1")
    count = len(stoppable | awaited)
    cluster.wait_for_run(count=count, state="running")
    traced = sum(not job.startswith("loop_") for job, _ in (stoppable | awaited).values())
    wait_for(lambda: len(cluster.marks()) == traced, PATIENCE_SECONDS, "the jobs to begin")

    node.send(signal.SIGTERM)
    for key in stoppable:
        cluster.wait_for_run(key, state="queued", reason="recovery")
    node.wait_for_event("still_draining")
    named = node.events("still_draining")[0]["names"]
    assert {name.split()[0] for name in named} >= set(awaited)
    assert [cluster.runs(key)[0]["state"] for key in awaited] == ["running"] * len(awaited)

    cluster.gate().touch()
    node.wait()
    for key in awaited.keys() - thread.keys():
        assert [(run["state"], run["attempt"]) for run in cluster.runs(key)] == [("succeeded", 1)]
    assert cluster.runs("again-thread")[0]["state"] in ("succeeded", "queued")
