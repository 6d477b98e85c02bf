"""A stop signal while a node is starting, also as process 1 of a PID namespace."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes import AS_PROCESS_1, may_unshare
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, ROOT, next_second

NODE = ("manage.py", "runscheduler")
SCRIPT = (
    "-c",
    "import django; from django.core.management import call_command; django.setup(); "
    "call_command('runscheduler', skip_checks=False)",
)


@pytest.mark.parametrize(
    ("is_process_1", "command", "stage", "signum"),
    [
        (True, NODE, "ready", signal.SIGTERM),
        (True, NODE, "check", signal.SIGINT),
        (True, NODE, "database", signal.SIGTERM),
        (True, (*NODE, "--once"), "ready", signal.SIGTERM),
        (True, (*NODE, "--once"), "check", signal.SIGTERM),
        (True, (*NODE, "--once"), "database", signal.SIGINT),
        (True, SCRIPT, "check", signal.SIGTERM),
        (False, NODE, "check", signal.SIGTERM),
        (False, NODE, "check", signal.SIGINT),
        (False, NODE, "database", signal.SIGTERM),
    ],
)
def test_the_node_exits_without_claiming(cluster, is_process_1, command, stage, signum):
    if is_process_1 and not may_unshare():
        pytest.skip("PID namespaces are not allowed here.")
    cluster.add("due", "touch", every=1, first=next_second(-5))
    held = cluster.gate("held")
    process = subprocess.Popen(
        [*(AS_PROCESS_1 if is_process_1 else ()), sys.executable, *command],
        cwd=ROOT,
        env=cluster.env | {"HOLD_START_UP": f"{stage} {held}"},
    )
    try:
        wait_for(held.exists, PATIENCE_SECONDS, f"the stage {stage}")
        pid = process.pid
        if is_process_1:
            pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
        os.kill(pid, signum)
        assert process.wait(PATIENCE_SECONDS) == 0
    finally:
        process.kill()
        process.wait()
    assert cluster.runs() == []
