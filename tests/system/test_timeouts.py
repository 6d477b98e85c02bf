"""Timeouts, memory limits and separate processes on real nodes."""

import os
import signal

import pytest

from tests.messages import assert_mentions
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, Cluster, next_second
from tests.system.conftest import MakeCluster
from tests.system.job_processes import reported_pids, wait_until_gone
from tests.system.schedulerctl import ctl


@pytest.mark.parametrize(
    ("job", "isolation"),
    [("wait_for_cancel", "shared"), ("await_forever", "shared"), ("wait_for_cancel", "own")],
)
def test_timed_out_job_fails_and_is_not_retried(cluster: Cluster, job: str, isolation: str) -> None:
    node = cluster.start_node()
    cluster.add(
        "limited",
        job,
        every=3600,
        first=next_second(),
        isolation=isolation,
        run_timeout_seconds=1,
        max_attempts=3,
        delivery="at_least_once",
    )
    run = cluster.wait_for_run("limited", state="failed")
    assert (run["reason"], run["attempt"]) == ("timeout", 1)
    assert run["error"].startswith("RunTimedOut:")
    assert_mentions(run["error"], f"Run {run['id']}", "its timeout", "1 s")
    assert 1.0 <= (run["finished_at"] - run["started_at"]).total_seconds() < 5
    assert node.events("over_limit", run=run["id"])


def test_timeout_is_retried_if_enabled_until_the_total_timeout(
    cluster: Cluster,
) -> None:
    cluster.start_node()
    cluster.add(
        "again",
        "wait_for_cancel",
        every=3600,
        first=next_second(),
        run_timeout_seconds=1,
        total_timeout_seconds=6,
        retry_on_timeout=True,
        max_attempts=9,
        backoff="fixed",
        backoff_delays="0.5",
        backoff_jitter="none",
    )
    run = cluster.wait_for_run("again", state="failed")
    assert run["reason"] == "timeout"
    attempts = cluster.attempts(run["id"])
    assert {row["reason"] for row in attempts} == {"timeout"}
    # An attempt and its backoff take at least 1.5 s.
    assert 2 <= run["attempt"] <= 5
    assert (run["finished_at"] - run["first_started_at"]).total_seconds() < 12


def test_a_timeout_ends_a_blocked_job_with_the_default_isolation(cluster: Cluster) -> None:
    cluster.start_node()
    gate = cluster.gate()
    cluster.add("other", "hold", every=3600, arguments={"gate": str(gate)})
    limits = {"run_timeout_seconds": 1, "kill_grace_seconds": 2}
    cluster.add("blocked", "nap", every=1, arguments={"seconds": 9999}, **limits)
    assert cluster.wait_for_run("blocked", 2, state="failed")["reason"] == "timeout"
    gate.touch()
    assert cluster.wait_for_run("other", state="succeeded")["attempt"] == 1


@pytest.mark.parametrize("why", ["timeout", "cancelled"])
def test_an_isolated_job_that_ignores_sigterm_dies_with_its_children(
    cluster: Cluster, why: str
) -> None:
    cluster.start_node()
    limit = {"run_timeout_seconds": 2} if why == "timeout" else {}
    cluster.add(
        "ignore_sigterm",
        "ignore_sigterm",
        every=3600,
        first=next_second(),
        isolation="own",
        kill_grace_seconds=2,
        **limit,
    )
    pids = reported_pids(cluster, "ignore_sigterm")
    if why == "cancelled":
        (run,) = cluster.runs("ignore_sigterm")
        ctl(cluster, "cancel", str(run["id"]), "--reason", "enough")
    state = "failed" if why == "timeout" else "cancelled"
    ended = cluster.wait_for_run("ignore_sigterm", state=state)
    assert ended["reason"] == why
    assert_mentions(ended["error"], "SIGKILL", "2 s")
    assert bool(cluster.nodes[0].events("stuck")) is (why == "timeout")
    wait_until_gone(pids)


def test_cancelled_separate_process_gets_sigterm_if_it_does_not_check(cluster: Cluster) -> None:
    cluster.start_node()
    cluster.add(
        "nap",
        "nap",
        every=3600,
        first=next_second(),
        isolation="own",
        kill_grace_seconds=4,
        arguments={"seconds": 600},
    )
    run = cluster.wait_for_run("nap", state="running")
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")
    ctl(cluster, "cancel", str(run["id"]), "--reason", "enough")
    ended = cluster.wait_for_run("nap", state="cancelled")
    assert ended["reason"] == "cancelled"
    assert ended["error"].endswith(": enough; stopped by SIGTERM.")


@pytest.mark.parametrize(
    ("delivery", "state"), [("at_most_once", "failed"), ("at_least_once", "succeeded")]
)
def test_killing_a_separate_process_affects_only_its_run(
    cluster: Cluster, delivery: str, state: str
) -> None:
    cluster.start_node()
    gate = cluster.gate()
    for key, isolation in (("killed", "own"), ("spared", "own"), ("thread", "shared")):
        cluster.add(
            key,
            "whoami",
            every=3600,
            first=next_second(),
            isolation=isolation,
            delivery=delivery,
            arguments={"gate": str(gate)},
        )
    victim, *others = [reported_pids(cluster, key)[0] for key in ("killed", "spared", "thread")]
    assert len({victim, *others}) == 3
    os.kill(victim, signal.SIGKILL)
    if state == "succeeded":
        wait_for(lambda: cluster.runs("killed", attempt=2), PATIENCE_SECONDS, "the second attempt")
        gate.touch()
    ended = cluster.wait_for_run("killed", state=state)
    if state == "failed":
        assert (ended["reason"], ended["attempt"]) == ("worker_died", 1)
        assert_mentions(ended["error"], "SIGKILL", "memory")
        gate.touch()
    spared = [cluster.wait_for_run(key, state="succeeded") for key in ("spared", "thread")]
    assert [run["result"] for run in spared] == others
    assert cluster.finish_and_check() == []


def test_an_externally_terminated_process_is_recovered_if_allowed(
    cluster: Cluster,
) -> None:
    cluster.start_node()
    gate = cluster.gate()
    cluster.add(
        "stranger",
        "whoami",
        every=3600,
        first=next_second(),
        isolation="own",
        delivery="at_least_once",
        arguments={"gate": str(gate)},
    )
    (pid,) = reported_pids(cluster, "stranger")
    os.kill(pid, signal.SIGTERM)
    wait_for(lambda: cluster.runs("stranger", attempt=2), PATIENCE_SECONDS, "the second attempt")
    gate.touch()
    done = cluster.wait_for_run("stranger", state="succeeded")
    (attempt,) = cluster.attempts(done["id"])
    assert (attempt["reason"], done["recoveries"]) == ("worker_died", 1)
    assert cluster.finish_and_check() == []


def test_job_over_its_memory_limit_fails_with_memory_error(cluster: Cluster) -> None:
    cluster.start_node()
    cluster.add(
        "allocate",
        "allocate",
        every=3600,
        first=next_second(),
        isolation="own",
        memory_limit_mb=300,
        arguments={"megabytes": 500},
    )
    failed = cluster.wait_for_run("allocate", state="failed")
    assert failed["error"].startswith("MemoryError:")
    assert_mentions(failed["error"], "limit", "300 MB")


def test_a_killed_node_leaves_no_process_of_its_jobs_behind(cluster: Cluster) -> None:
    node = cluster.start_node()
    cluster.add(
        "ignore_sigterm", "ignore_sigterm", every=3600, first=next_second(), isolation="own"
    )
    pids = reported_pids(cluster, "ignore_sigterm")
    node.kill9()
    wait_until_gone(pids)


def test_interrupted_drain_kills_separate_processes(cluster: Cluster) -> None:
    node = cluster.start_node("--drain-seconds", "0.5")
    cluster.add(
        "ignore_sigterm", "ignore_sigterm", every=3600, first=next_second(), isolation="own"
    )
    pids = reported_pids(cluster, "ignore_sigterm")
    assert node.terminate() == 3
    (run,) = cluster.runs("ignore_sigterm")
    assert (run["state"], run["reason"]) == ("lost", "shutdown")
    wait_until_gone(pids)


def test_overdue_job_interrupted_by_a_drain_is_recorded_as_timed_out(cluster: Cluster) -> None:
    node = cluster.start_node("--drain-seconds", "0.5")
    cluster.add(
        "stubborn",
        "ignore_sigterm",
        every=3600,
        first=next_second(),
        delivery="at_least_once",
        run_timeout_seconds=1,
    )
    node.wait_for_event("over_limit")
    assert node.terminate() == 3
    (run,) = cluster.runs("stubborn")
    assert (run["state"], run["reason"], run["attempt"]) == ("failed", "timeout", 1)


def test_workers_are_recycled_under_load_and_nothing_is_lost(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(config={"WORKER_MAX_RUNS": 15})
    nodes = cluster.start_nodes(2)
    for number in range(8):
        cluster.add(f"touch-{number}", "touch", every=1)
        cluster.add(f"own-{number}", "touch", every=2, isolation="own")
    wait_for(
        lambda: sum(len(node.events("worker_recycled")) for node in nodes) >= 4,
        PATIENCE_SECONDS,
        "workers to be recycled",
    )
    assert [event for node in nodes for event in node.events("worker_died")] == []
    assert cluster.finish_and_check() == []
