"""Nodes with different code, and restarts while jobs run."""

import subprocess

import pytest

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, ROOT, manage
from tests.system.next_release import NEXT_RELEASE

LINK_AND_TRIGGER = """
from distcron_app import lifecycle
from distcron_app.models import ChainLink, Schedule
rows = {schedule.key: schedule for schedule in Schedule.objects.all()}
ChainLink.objects.create(schedule=rows["leader"], follower=rows["follower"], event="succeeded")
lifecycle.queue_manual(rows["manual"], by="test")
"""


def test_schedule_resumes_when_a_node_with_its_job_appears(make_cluster):
    cluster = make_cluster(config={"MISFIRE_GRACE_SECONDS": 1})
    old = cluster.start_node()
    cluster.add("new", "added", every=1)
    first = cluster.schedule("new")["interval_anchor"]
    old.wait_for_event("invalid", schedule="new")
    assert cluster.runs("new") == []

    cluster.pass_seconds(2)  # until two occurrences are past the grace period
    new = cluster.start_node(**NEXT_RELEASE)
    cluster.wait_for_run("new", count=3, state="succeeded")

    assert cluster.runs("new", scheduled_at=first)[0]["reason"] == "coalesced"
    assert len(old.events("invalid")) == len(new.events("reactivated")) == 1
    assert cluster.finish_and_check(lag_seconds=PATIENCE_SECONDS) == []


def test_node_leaves_queued_runs_of_an_unknown_job_to_others(make_cluster):
    cluster = make_cluster()
    cluster.add("leader", "touch", every=1)
    for key in ("follower", "manual"):
        cluster.add(key, "added", kind="manual", planned=False)
    manage(cluster.env | NEXT_RELEASE, "shell", "--command", LINK_AND_TRIGGER)
    cluster.start_node()
    cluster.wait_for_run("leader", count=3, state="succeeded")
    assert [run["key"] for run in cluster.runs(state="queued")] == ["manual", "follower"]

    cluster.start_node(**NEXT_RELEASE)
    cluster.add("spread", "added", every=1, spread_seconds=1, spread_by="random")
    for key, count in (("manual", 1), ("follower", 4), ("spread", 4)):
        cluster.wait_for_run(key, count=count, state="succeeded")

    assert cluster.runs(state="failed") == []


def test_rolling_restart_fails_or_repeats_each_job_that_it_cuts_off(make_cluster):
    cluster = make_cluster(config={"DRAIN_SECONDS": 0.2})
    gate = {"gate": str(cluster.gate())}
    for job in ("hold", "cooperative"):
        cluster.add(f"once-{job}", job, every=3600, arguments=gate)
        cluster.add(f"again-{job}", job, every=3600, arguments=gate, delivery="at_least_once")

    def begun():
        return sum(mark.kind == "begin" for mark in cluster.marks())

    for starts in (4, 6):
        node = cluster.start_node()
        wait_for(lambda starts=starts: begun() == starts, PATIENCE_SECONDS, "the jobs to begin")
        assert node.terminate() == 3

    assert {run["key"]: (run["state"], run["reason"]) for run in cluster.runs()} == {
        "once-hold": ("lost", "shutdown"),
        "once-cooperative": ("failed", "shutdown"),
        "again-hold": ("queued", "recovery"),
        "again-cooperative": ("queued", "recovery"),
    }
    failing = "\n".join(manage(cluster.env, "schedulerctl", "list", "--failing"))
    assert "once-hold" in failing
    assert "once-cooperative" in failing
    cluster.gate().touch()
    cluster.start_node()
    cluster.wait_for_run(count=2, state="succeeded", attempt=3)


def test_upgrade_from_the_last_release_and_rollback_double_and_overlap_nothing(
    make_cluster, default_lease, tmp_path
):
    archive = subprocess.run(["git", "archive", "f8fde8d0"], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip("The release is not in this checkout's history.")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=tmp_path, check=True)
    cluster = make_cluster(config={"THREADS": 16})
    old = cluster.start_nodes(2, DISTCRON_SYSTEM_CHECKOUT=str(tmp_path))
    for number in range(20):
        cluster.add(f"short-{number}", "touch", every=1)
    for number, level in enumerate(["standard", "critical"] * 3):
        # Longer than the interval, so that each lock is contended.
        cluster.add(f"long-{number}", "nap", every=1, arguments={"seconds": 2.5}, lock_level=level)
    for overlap in ("skip", "queue_one"):
        delayed = {"overlap": overlap, "spread_seconds": 1}
        cluster.add(f"delayed-{overlap}", "nap", every=2, arguments={"seconds": 0.2}, **delayed)

    def replace(node, **environment):
        cluster.pass_seconds(4)
        successor = cluster.start_node(**environment)
        cluster.pass_seconds(6)
        assert node.terminate() == 0
        return successor

    new = [replace(node) for node in old]
    old = [*old, *(replace(node, DISTCRON_SYSTEM_CHECKOUT=str(tmp_path)) for node in new)]
    cluster.pass_seconds(4)
    assert cluster.finish_and_check() == []
    assert all(node.events("run_finished") for node in (*old, *new))
    assert not any(node.events("locks_shared") for node in new)
    assert len({cluster.node_row(node.ids()[0])["version"] for node in (*old, *new)}) == 2
