"""Crashing jobs and the processes they leave behind, with the default isolation."""

import os
import signal

import pytest

from tests.processes import is_running
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS
from tests.system.job_processes import reported_pids, wait_until_gone


def test_a_crashing_job_harms_no_other_run(cluster):
    cluster.start_node()
    release, crash = cluster.gate("release"), cluster.gate("crash")
    for key in ("first", "second"):
        cluster.add(key, "hold", every=1, arguments={"gate": str(release)})
    cluster.add("culprit", "crash", every=1, arguments={"gate": str(crash)})
    wait_for(lambda: len(cluster.marks()) == 2, PATIENCE_SECONDS, "the neighbours to start")
    crash.touch()
    cluster.wait_for_run("culprit", 4, state="failed")
    release.touch()
    for key in ("first", "second"):
        cluster.wait_for_run(key, state="succeeded")
        assert not cluster.runs(key, state="failed")


@pytest.mark.parametrize("victim", ["worker", "node", "process-group", "drain"])
def test_a_program_dies_with_its_job(cluster, victim):
    node = cluster.start_node("--drain-seconds", "0")
    cluster.add("program", "wait_for_program", every=3600)
    worker, program = reported_pids(cluster, "program")
    if victim == "worker":
        os.kill(worker, signal.SIGKILL)
        cluster.wait_for_run("program", state="failed")
    elif victim == "drain":
        node.terminate()
    else:
        (os.kill if victim == "node" else os.killpg)(node.pid, signal.SIGKILL)
        wait_until_gone([program])
    assert not is_running(program)


def test_keyboard_interrupt_fails_the_run_and_the_schedule_continues(cluster):
    cluster.start_node()
    cluster.add("interrupted", "interrupt", every=1)
    assert cluster.wait_for_run("interrupted", 2, state="failed")["error"] == "KeyboardInterrupt"
