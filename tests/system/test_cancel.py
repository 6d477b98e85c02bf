"""Cancellation on a real node, by a user and by the "replace" policy."""

import time

from tests.messages import assert_mentions
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, Cluster, manage, next_second
from tests.system.schedulerctl import ctl

# The wake-up message notifies the node at once; the sweep is the fallback.
NOTICE_SECONDS = 3.0


def test_cooperative_job_is_cancelled_and_can_be_retried(cluster: Cluster) -> None:
    node = cluster.start_node()
    cluster.add("cooperative", "wait_for_cancel", every=3600, first=next_second())
    run = cluster.wait_for_run("cooperative", state="running")
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")

    answer = ctl(cluster, "cancel", str(run["id"]), "--reason", "wrong data")
    asked_at = time.monotonic()
    cancelled = cluster.wait_for_run("cooperative", state="cancelled")
    noticed_after = time.monotonic() - asked_at

    assert answer["outcome"] == "asked"
    assert noticed_after < NOTICE_SECONDS
    assert (cancelled["id"], cancelled["reason"]) == (run["id"], "cancelled")
    assert cancelled["cancel_cause"].endswith(": wrong data")
    assert cancelled["error"].startswith("RunStopped:")
    assert_mentions(cancelled["error"], f"Run {run['id']}", "wrong data")
    assert node.events("stop_asked", run=run["id"])

    ctl(cluster, "again", str(run["id"]))
    second = cluster.wait_for_run("cooperative", state="running")
    assert (second["id"], second["attempt"]) == (run["id"], 2)
    assert second["cancel_requested_at"] is None
    assert second["fencing_token"] > run["fencing_token"]


def test_a_run_queued_behind_an_active_one_starts_when_that_is_cancelled(
    cluster: Cluster,
) -> None:
    cluster.start_nodes(2)
    cluster.add("busy", "wait_for_cancel", every=3600, first=next_second())
    first = cluster.wait_for_run("busy", state="running")
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")

    behind = ctl(cluster, "run", "busy", "--behind")["run"]
    cluster.pass_seconds(1.5)
    waiting = cluster.run(behind["id"])
    ctl(cluster, "cancel", str(first["id"]), "--reason", "enough")
    started = cluster.wait_for_run("busy", state="running", id=behind["id"])

    assert (waiting["state"], waiting["reason"]) == ("queued", "overlap")
    ended = cluster.run(first["id"])
    assert ended["state"] == "cancelled"
    assert started["started_at"] >= ended["finished_at"]


def test_a_newer_occurrence_replaces_the_active_run(cluster: Cluster) -> None:
    cluster.start_nodes(2)
    # Long enough for the old one to stop before a third comes due on a busy machine.
    cluster.add("replaced", "wait_for_cancel", every=10, first=next_second(), overlap="replace")
    first = cluster.wait_for_run("replaced", state="running")
    second = cluster.wait_for_run("replaced", 2)
    new = cluster.wait_for_run("replaced", id=second["id"], attempt=1)

    old = cluster.run(first["id"])
    assert (old["state"], old["reason"]) == ("cancelled", "cancelled")
    # Stored and matched for translation, so the exact text is part of the contract.
    assert old["cancel_cause"] == "a newer occurrence replaces it"
    assert (new["scheduled_at"] - old["scheduled_at"]).total_seconds() == 10
    assert new["started_at"] >= old["finished_at"]


def test_forced_stop_waits_for_the_other_runs_of_its_worker(make_cluster, default_lease) -> None:
    cluster = make_cluster(config={"PROCESSES": 1, "THREADS": 4})
    node = cluster.start_node()
    for key in ("hung", "bystander"):
        gate = {"gate": str(cluster.gate(key))}
        options = {"kill_grace_seconds": 1, "delivery": "at_least_once", "max_attempts": 3}
        cluster.add(key, "hold", every=3600, arguments=gate, **options)
    wait_for(lambda: len(cluster.marks()) == 2, PATIENCE_SECONDS, "both jobs")
    (worker,) = node.workers()
    hung, bystander = (str(cluster.wait_for_run(key)["id"]) for key in ("hung", "bystander"))

    def wait_for_advice(text: str) -> None:
        wait_for(lambda: text in ctl(cluster, "show", hung)["advice"], PATIENCE_SECONDS, text)

    ctl(cluster, "cancel", hung, "--reason", "hung")
    wait_for_advice("--force")
    ctl(cluster, "cancel", hung, "--force", "--reason", "hung")
    wait_for_advice(f"run #{bystander}")
    cluster.add("later", "hold", every=3600, arguments={"gate": str(cluster.gate())})
    cluster.wait_for_run("later", state="running")
    cluster.gate("bystander").touch()

    assert cluster.wait_for_run("hung", state="cancelled")["attempt"] == 1
    assert worker not in node.workers()
    cluster.gate().touch()
    for key in ("bystander", "later"):
        assert cluster.wait_for_run(key, state="succeeded")["attempt"] == 1
    assert not node.events("worker_died")
    cluster.gate("hung").touch()
    ctl(cluster, "retry", hung)
    cluster.wait_for_run("hung", state="succeeded")


def test_a_stop_that_is_forced_with_the_cancellation_skips_the_grace(cluster, default_lease):
    cluster.start_node()
    gate = {"gate": str(cluster.gate())}
    cluster.add("hung", "hold", every=3600, arguments=gate, kill_grace_seconds=600)
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job")
    script = (
        "from distcron_app.models import Run; from distcron_app.operations import actions\n"
        "run, who = Run.objects.get(), dict(reason='x', actor='x', user=None, via='dashboard')\n"
        "actions.CANCEL_RUN.perform(run, **who)\n"
        "actions.FORCE_STOP.perform(run, skips_grace=True, **who)"
    )
    manage(cluster.env, "shell", "-c", script)
    assert cluster.wait_for_run("hung", state="cancelled")["attempt"] == 1
