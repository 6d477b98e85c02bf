"""A node under a parent that forwards signals gets each signal to their group twice."""

import json
import os
import signal
import sys
from pathlib import Path

import pytest

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, next_second

# The delay keeps the kernel from merging the two signals.
FORWARD = """
import signal, subprocess, sys, time
child = subprocess.Popen(sys.argv[1:])
def forward(signum, frame):
    time.sleep(0.05)
    child.terminate()
    print('{"event": "forwarded"}', flush=True)
for signum in (signal.SIGTERM, signal.SIGINT):
    signal.signal(signum, forward)
sys.exit(child.wait())
"""
PARENT = [sys.executable, "-c", FORWARD]
UV = [str(Path(sys.executable).with_name("uv")), "run", "--no-project", "--offline"]
UV += ["--python", sys.executable]


def start(cluster, parent, *options):
    return cluster.start_node(*options, DISTCRON_SYSTEM_PARENT=json.dumps(parent))


def start_busy(cluster, parent, *options):
    arguments = {"gate": str(cluster.gate())}
    cluster.add("held", "hold", every=3600, arguments=arguments, first=next_second(-2))
    node = start(cluster, parent, *options)
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")
    return node


@pytest.mark.parametrize(
    ("signum", "options", "to_all"),
    [
        (signal.SIGTERM, (), False),
        (signal.SIGINT, (), False),
        (signal.SIGTERM, (), True),
        (signal.SIGTERM, ("--once",), False),
        (signal.SIGTERM, ("--reload", "--drain-seconds", "30"), True),
    ],
)
def test_forwarded_signal_does_not_end_the_drain(cluster, signum, options, to_all):
    node = start_busy(cluster, PARENT, *options)

    if to_all:
        node.send_group(signum)
    else:
        os.killpg(node.pid, signum)
    node.wait_for_event("forwarded")
    cluster.gate().touch()

    assert node.wait() == 0
    assert [run["state"] for run in cluster.runs("held")] == ["succeeded"]


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
def test_node_under_uv_drains_for_the_whole_period(cluster, signum):
    node = start_busy(cluster, UV, "--drain-seconds", "1")

    os.killpg(node.pid, signum)

    assert node.wait() == 3
    assert cluster.runs("held")[0]["reason"] == "shutdown"


@pytest.mark.parametrize("parent", [PARENT, UV], ids=["script", "uv"])
def test_idle_node_exits_normally(cluster, parent):
    node = start(cluster, parent)

    os.killpg(node.pid, signal.SIGINT)

    assert node.wait() == 0


def test_later_ctrl_c_stops_at_once(cluster):
    node = start_busy(cluster, PARENT)

    os.killpg(node.pid, signal.SIGINT)
    node.wait_for_event("forwarded")
    node.wait_for_repeats()
    os.killpg(node.pid, signal.SIGINT)

    assert node.wait() == 130
    assert [run["state"] for run in cluster.runs("held")] == ["lost"]
