"""Nodes with different code, and restarts while jobs run."""

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, manage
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
    assert {run["key"] for run in cluster.runs(state="queued")} == {"manual", "follower"}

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
        "once-hold": ("failed", "shutdown"),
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
