"""A job's ``lock()`` is released early only if its node has stopped all of the job's work."""

import os
import signal

import pytest

from distcron_app.workers.processes import ProcessTable
from tests.system.cluster import next_second
from tests.system.scenarios import wait
from tests.system.schedulerctl import ctl
from tests.system.stopped_jobs import lock_ttls, long_statements

pytestmark = pytest.mark.usefixtures("default_lease")

ONCE = {"every": 3600, "max_recoveries": 0, "kill_grace_seconds": 1}
# The node's flags and settings, and the schedule's options.
MODES = {
    "thread": ([], {"PROCESSES": 1, "THREADS": 4}, {}),
    "default": ([], {}, {}),
    "own": ([], {}, {"isolation": "own"}),
    "spawn": ([], {"WORKER_START_METHOD": "spawn"}, {}),
    "fresh": (["--fresh"], {}, {}),
}


def force_stop(cluster, run, mode):
    words = ["cancel", str(run["id"]), "--reason", "hung"]
    ctl(cluster, *words)
    if mode == "thread":  # a separate process is killed without being forced
        cluster.pass_seconds(ONCE["kill_grace_seconds"] + 1)
        ctl(cluster, *words, "--force")


def start(make_cluster, mode="thread", **arguments):
    """Return the cluster, its node, the run that holds the lock, and the job's processes."""
    flags, config, options = MODES[mode]
    cluster = make_cluster(config={"DRAIN_SECONDS": 1, **config})
    node = cluster.start_node(*flags)
    cluster.add("export", "keep_lock", first=next_second(), arguments=arguments, **ONCE, **options)
    run = cluster.wait_for_run("export", progress_percent=1)
    assert lock_ttls(cluster)
    return cluster, node, run, [int(pid) for pid in run["progress_message"].split()]


@pytest.mark.parametrize(
    ("mode", "end"),
    [
        pytest.param("thread", "drain", marks=pytest.mark.tier("ci")),
        ("thread", "cancel"),
        *(("own", end) for end in ("drain", "cancel")),
        ("fresh", "drain"),
        ("spawn", "drain"),
    ],
)
def test_the_lock_is_released_after_the_jobs_processes_have_ended(make_cluster, mode, end):
    cluster, node, run, pids = start(make_cluster, mode, child="subprocess.Popen")
    if end == "drain":
        node.send(signal.SIGTERM)
    else:
        force_stop(cluster, run, mode)
    wait(lambda: not lock_ttls(cluster), "the release")
    assert not ProcessTable().descendants(pids)


def start_statement(make_cluster, job, mode, **arguments):
    flags, config, options = MODES[mode]
    cluster = make_cluster(config={"DRAIN_SECONDS": 1, **config})
    node = cluster.start_node(*flags)
    cluster.add("export", job, first=next_second(), arguments=arguments, **ONCE, **options)
    wait(lambda: long_statements(cluster), "the statement")
    return cluster, node, cluster.wait_for_run("export", state="running")


@pytest.mark.parametrize(
    ("mode", "killed"),
    [
        pytest.param("thread", "workers", marks=pytest.mark.tier("ci")),
        ("thread", "node"),
        ("own", "workers"),
        ("fresh", "workers"),
        ("fresh", "node"),
    ],
)
def test_the_lock_outlasts_a_kill_that_leaves_a_statement_running(make_cluster, mode, killed):
    cluster, node, _run = start_statement(make_cluster, "query_under_lock", mode)
    if killed == "node":
        os.killpg(node.pid, signal.SIGKILL)
    else:
        for worker in node.workers():
            os.kill(worker, signal.SIGKILL)
        wait(lambda: not cluster.runs("export", state="running"), "the end of the run")
        node.terminate()
    wait(lambda: not node.members(), "the node's processes to exit")
    assert long_statements(cluster) == 1
    assert lock_ttls(cluster)


@pytest.mark.parametrize(
    ("mode", "job", "arguments", "has_stopped"),
    [
        ("thread", "query_under_lock", {}, True),
        ("thread", "query_under_lock", {"repeats": True}, True),
        ("own", "query_under_lock", {}, True),
        pytest.param(
            "own", "query_under_lock", {"repeats": True}, False, marks=pytest.mark.tier("ci")
        ),
        pytest.param("own", "program_queries_under_lock", {}, False, marks=pytest.mark.tier("ci")),
    ],
)
def test_a_stop_releases_the_lock_only_if_no_statement_is_left(
    make_cluster, mode, job, arguments, has_stopped
):
    cluster, node, run = start_statement(make_cluster, job, mode, **arguments)
    force_stop(cluster, run, mode)
    cluster.wait_for_run("export", state="cancelled")
    node.terminate()
    wait(lambda: long_statements(cluster) == (not has_stopped), "the cancellation")
    assert bool(lock_ttls(cluster)) != has_stopped


@pytest.mark.parametrize(("level", "quorum"), [("standard", 0), ("critical", 0), ("quorum", 3)])
def test_the_lock_is_free_when_a_timeout_is_recorded(make_cluster, level, quorum):
    cluster = make_cluster(quorum=quorum)
    cluster.start_node()
    # New servers of a quorum vote only after LOCK_TTL_SECONDS, which is also its longest TTL.
    cluster.add("first", "touch", every=1, lock_level=level)
    cluster.wait_for_run("first", count=2, state="succeeded")
    arguments = {"level": level, "ttl": 3 if quorum else 3600}
    cluster.add("export", "keep_lock", run_timeout_seconds=8, arguments=arguments, **ONCE)
    run = cluster.wait_for_run("export", state="failed")
    assert (run["reason"], run["progress_percent"]) == ("timeout", 1), run["error"]
    assert len(lock_ttls(cluster)) <= quorum // 2


def test_a_minimum_hold_outlasts_the_job(make_cluster):
    cluster, node, _run, _pids = start(make_cluster, hold=900)
    node.terminate()
    (ttl,) = lock_ttls(cluster)
    assert 0 < ttl <= 900


def test_the_lock_of_a_later_holder_is_kept(make_cluster):
    cluster, node, _run, _pids = start(make_cluster)
    with cluster.redis.client() as client:
        client.set(client.keys("*:name:export")[0], "another owner", ex=3600)
    node.terminate()
    assert lock_ttls(cluster)


@pytest.mark.tier("ci")
def test_a_process_that_outlives_its_worker_keeps_its_lock(cluster):
    node = cluster.start_node()
    cluster.add("export", "lock_in_daemon", isolation="own", **ONCE)
    cluster.wait_for_run("export", state="succeeded")
    node.terminate()
    assert lock_ttls(cluster)


def test_a_program_that_another_runs_success_has_spared_keeps_the_lock(make_cluster):
    cluster = make_cluster(config={"DRAIN_SECONDS": 1})
    node = cluster.start_node()
    cluster.add("export", "lock_around_program", first=next_second(), **ONCE)
    program = int(cluster.wait_for_run("export", progress_percent=1)["progress_message"])
    cluster.add("other", "run_short_program", first=next_second(), **ONCE)
    cluster.wait_for_run("other", state="succeeded")

    node.terminate()

    is_alive = bool(ProcessTable().descendants([program]))
    is_locked = bool(lock_ttls(cluster))
    if is_alive:
        os.kill(program, signal.SIGKILL)
    assert is_locked == is_alive
