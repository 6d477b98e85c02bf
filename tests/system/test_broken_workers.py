"""Workers without file descriptors, and blocked event loops."""

import pytest

from tests.receivers import webhook_server
from tests.system.scenarios import wait

HOURLY = {"every": 3600}


def node_alert(cluster, node):
    return cluster.node_row(node.ids()[-1])["alert"]


def wait_until_blocking(cluster, key):
    wait(lambda: cluster.runs(key, progress_percent=1), f"{key} to begin")


@pytest.mark.parametrize(
    ("job", "options"),
    [
        ("leak", {}),
        ("leak", {"arguments": {"with_pipes": True}}),
        ("leak", {"run_timeout_seconds": 600}),
        ("loop_leak", {}),
    ],
    ids=["files", "pipes", "timeout", "loop"],
)
def test_worker_without_descriptors_is_recycled(cluster, job, options):
    node = cluster.start_node(LOOP_JOBS="1")
    cluster.add("leaky", job, **HOURLY, **options)

    event = node.wait_for_event("worker_broken")

    assert (event["fault"], event["schedules"]) == ("no_descriptors", ["leaky"])
    wait(lambda: event["pid"] not in node.members(), "the worker to exit")
    wait(lambda: "leaky" in node_alert(cluster, node), "the node's alert")
    cluster.add("healthy", "open_files", every=1)
    cluster.wait_for_run("healthy", count=2, state="succeeded")
    assert cluster.runs(state="failed") == []


def test_in_a_thread_the_victim_of_a_leak_names_its_neighbours(cluster):
    node = cluster.start_node("--processes=1", "--threads=4")
    cluster.add("leaky", "leak", **HOURLY, arguments={"gate": str(cluster.gate())})
    cluster.wait_for_run("leaky", state="running")
    cluster.add("victim", "open_files", every=1)

    cluster.wait_for_run("victim", count=2, state="succeeded")

    (failed,) = cluster.runs(state="failed")
    assert "leaky" in failed["error"]
    assert node.wait_for_event("worker_broken")["schedules"] == ["leaky", "victim"]


def test_blocked_loop_loses_its_unstarted_runs_and_alerts_name_the_culprit(make_cluster, stack):
    hook = stack.enter_context(webhook_server())
    alerts = {"NOTIFY_CHANNELS": {"ops": {"webhook": hook.url}}}
    cluster = make_cluster(
        config={"MISFIRE_GRACE_SECONDS": 2, "NOTIFY_GATHER_SECONDS": 0, **alerts}
    )
    node = cluster.start_node("--processes=1", LOOP_JOBS="1")
    gate = {"gate": str(cluster.gate())}
    cluster.add("stuck", "loop_hold", every=1, arguments=gate)
    wait_until_blocking(cluster, "stuck")
    cluster.add("culprit", "loop_block", **HOURLY, arguments=gate)
    cluster.add("healthy", "loop_hold", every=1, arguments={"gate": "/"})

    event = node.wait_for_event("worker_broken")

    assert (event["fault"], event["schedules"]) == ("loop_blocked", ["culprit"])
    done = len(cluster.runs("healthy", state="succeeded"))
    cluster.wait_for_run("healthy", count=done + 3, state="succeeded")
    assert {run["attempt"] for run in cluster.runs("healthy", state="succeeded")} == {1}
    wait(lambda: "culprit" in node_alert(cluster, node), "the node's alert")
    # "stuck" skips runs even before the loop is blocked, so an earlier alert may have no culprit.
    cluster.database.rows("UPDATE distcron_schedule SET notify = 'ops' RETURNING id")

    def messages():
        return [each for post in hook.posts for each in post["events"] if each["key"] == "stuck"]

    wait(lambda: any("culprit" in each["error"] for each in messages()), "the alert")

    cluster.gate().touch()
    cluster.wait_for_run("stuck", state="succeeded")
    wait(lambda: not node_alert(cluster, node), "the end of the node's alert")
    assert node.terminate() == 0
    assert cluster.runs(state="failed") == []


def test_loop_that_is_blocked_with_the_gil_gets_no_new_runs(cluster):
    node = cluster.start_node(LOOP_JOBS="1")
    arguments = {"gate": str(cluster.gate()), "holds_gil": True}
    cluster.add("culprit", "loop_block", **HOURLY, arguments=arguments)

    assert node.wait_for_event("worker_broken")["schedules"] == ["culprit"]

    cluster.add("healthy", "loop_hold", every=1, arguments={"gate": "/"})
    cluster.wait_for_run("healthy", count=2, state="succeeded")


def test_job_that_blocks_every_loop_is_kept_away_from_the_next(cluster):
    node = cluster.start_node("--processes=1", "--threads=4", LOOP_JOBS="1")
    gate = {"gate": str(cluster.gate())}
    cluster.add("culprit", "loop_block", every=1, overlap="allow", arguments=gate)
    wait(lambda: len(node.events("worker_broken")) == 2, "two blocked loops")

    cluster.add("healthy", "loop_hold", every=1, arguments={"gate": "/"})
    cluster.wait_for_run("healthy", count=6, state="succeeded")

    assert len(node.events("worker_broken")) == 2


def test_a_growing_worker_is_reported_once_and_keeps_running(make_cluster, default_lease, stack):
    hook = stack.enter_context(webhook_server())
    channels = {"ops": {"webhook": hook.url, "format": "chat"}}
    cluster = make_cluster(config={"NOTIFY_CHANNELS": channels, "NOTIFY": ["ops"]})
    node = cluster.start_node()
    cluster.add("cache", "keep_memory", every=1, max_runs=4)

    event = node.wait_for_event("worker_growing")

    assert (event["jobs"], event["severity"]) == (["tests.system.app.keep_memory"], "warning")
    wait(lambda: "[worker_growing] " in node_alert(cluster, node), "the node's alert")
    cluster.wait_for_run("cache", count=4, state="succeeded")
    assert node.events("worker_growing") == [event]
    assert event["pid"] in node.workers()
    (post,) = wait(lambda: hook.posts, "the warning")
    assert "keeps growing" in post["text"]
    assert "tests.system.app.keep_memory" in post["text"]
