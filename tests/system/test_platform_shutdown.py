"""SIGTERM to every process of a node, and a drain while the database is silent."""

import json
import os
import signal
from pathlib import Path

import pytest

from tests.processes import is_running
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, next_second
from tests.system.network import start_proxied_node

HOURLY = {"every": 3600}
# The 15 s that a stop timeout must allow after the drain period, and a margin.
SECONDS_AFTER_DRAIN = 20


def add_builtin(cluster, key, job, arguments):
    cluster.add(key, "touch", **HOURLY, first=next_second(3600))
    cluster.database.rows(
        "UPDATE distcron_schedule SET job = %s, arguments = %s, next_run_at = now() WHERE key = %s",
        [job, json.dumps(arguments), key],
    )


def command_line(pid):
    return Path(f"/proc/{pid}/cmdline").read_bytes()


def wait_for_jobs(cluster, count):
    wait_for(lambda: len(cluster.marks()) >= count, PATIENCE_SECONDS, "the jobs to begin")


def signal_all(cluster, node, order):
    others = [pid for pid in node.members() if pid != node.pid]
    if order == "node first":
        node.send(signal.SIGTERM)
        node.wait_for_event("draining")
    for pid in others:
        os.kill(pid, signal.SIGTERM)
    if order == "node last":
        cluster.pass_seconds(0.5)
        node.send(signal.SIGTERM)
        node.wait_for_event("draining")


@pytest.mark.parametrize(("order", "method"), [("node first", "spawn"), ("node last", "fork")])
def test_every_kind_of_worker_finishes_its_job(make_cluster, order, method):
    config = {"PROCESSES": 8, "MANAGEMENT_COMMANDS": ["hold"], "WORKER_START_METHOD": method}
    cluster = make_cluster(config=config)
    node = cluster.start_node(LOOP_JOBS="1")
    gate = str(cluster.gate())
    held = {**HOURLY, "arguments": {"gate": gate}}
    cluster.add("loop", "loop_hold", **held)
    cluster.add("thread", "hold", **held)
    cluster.add("dedicated", "hold", **held, run_timeout_seconds=600)
    cluster.add("single-use", "hold", **held, isolation="own")
    add_builtin(
        cluster, "command", "distcron.management_command", {"command": "hold", "args": [gate]}
    )
    cluster.wait_for_run("loop", state="running")  # Its job leaves no trace record.
    wait_for_jobs(cluster, 4)

    signal_all(cluster, node, order)
    cluster.pass_seconds(4)  # longer than a worker waits for the node's signal
    cluster.gate().touch()

    assert node.wait() == 0
    assert [(run["state"], run["error"]) for run in cluster.runs()] == [("succeeded", "")] * 5


@pytest.mark.parametrize("order", ["node first", "node last"])
def test_program_that_dies_of_the_signal_has_the_reason_shutdown(make_cluster, order):
    cluster = make_cluster(config={"SHELL_COMMANDS": ["/bin/sleep"]})
    node = cluster.start_node()
    add_builtin(cluster, "shell", "distcron.shell_command", {"argv": ["/bin/sleep", "600"]})
    cluster.add("child", "run_program", **HOURLY)
    cluster.add("repeated", "run_program", **HOURLY, delivery="at_least_once")
    cluster.add("worker", "hold_unprotected", **HOURLY, arguments={"gate": str(cluster.gate())})
    wait_for_jobs(cluster, 3)
    wait_for(lambda: any(command_line(pid).startswith(b"/bin/sleep") for pid in node.members()))

    signal_all(cluster, node, order)

    assert node.wait() == 0
    assert {run["key"]: (run["state"], run["reason"]) for run in cluster.runs()} == {
        **dict.fromkeys(("shell", "child", "worker"), ("failed", "shutdown")),
        "repeated": ("queued", "recovery"),
    }


def test_signal_without_the_node_is_no_shutdown(cluster):
    node = cluster.start_node()
    cluster.add("child", "run_program", **HOURLY)
    cluster.add("worker", "hold_unprotected", **HOURLY, arguments={"gate": str(cluster.gate())})
    wait_for_jobs(cluster, 2)
    (program,) = [pid for pid in node.members() if command_line(pid).startswith(b"sleep")]

    os.kill(program, signal.SIGTERM)
    assert cluster.wait_for_run("child", state="failed")["reason"] == "exit_code"
    for pid in node.workers():
        os.kill(pid, signal.SIGTERM)
    assert cluster.wait_for_run("worker", state="failed")["reason"] == "worker_died"


def test_run_of_a_worker_that_dies_while_it_loads_still_executes(make_cluster):
    cluster = make_cluster(config={"WORKER_START_METHOD": "spawn"})
    node = cluster.start_node()
    earlier = set(node.workers())
    cluster.add("single-use", "touch", **HOURLY, isolation="own")

    def loading():
        return [pid for pid in set(node.workers()) - earlier if b"manage.py" in command_line(pid)][
            :1
        ]

    wait_for(loading, PATIENCE_SECONDS, "a new worker")
    node.send_group(signal.SIGTERM)

    assert node.wait() == 0
    (run,) = cluster.runs()
    assert run["state"] in ("succeeded", "queued")


def test_job_that_outlasts_the_drain_is_still_stopped_by_the_node(cluster):
    node = cluster.start_node("--drain-seconds", "1")
    cluster.add("held", "hold", **HOURLY, isolation="own", arguments={"gate": str(cluster.gate())})
    wait_for_jobs(cluster, 1)

    signal_all(cluster, node, "node first")

    assert node.wait() == 3
    (run,) = cluster.runs()
    assert (run["state"], run["reason"]) == ("failed", "shutdown")


@pytest.mark.usefixtures("default_lease")
def test_drain_counts_from_the_signal_while_the_database_is_silent(cluster, stack):
    node, database, _redis = start_proxied_node(cluster, stack, "--drain-seconds", "2")
    cluster.add("cooperative", "cooperative", **HOURLY, arguments={"gate": str(cluster.gate())})
    cluster.add("held", "hold", **HOURLY, arguments={"gate": str(cluster.gate())})
    wait_for_jobs(cluster, 2)
    workers = node.workers()

    database.partition()
    cluster.pass_seconds(1.5)
    node.send(signal.SIGTERM)

    wait_for(lambda: cluster.marks()[-1].kind == "stop", PATIENCE_SECONDS, "the job to stop")
    assert node.events("database_away") == []  # the loop is still waiting
    assert node.wait(SECONDS_AFTER_DRAIN) == 3
    wait_for(lambda: not any(map(is_running, workers)), PATIENCE_SECONDS, "the workers to end")
