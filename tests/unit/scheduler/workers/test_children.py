import os
import subprocess
import sys

import pytest

from distcron_app.workers import processes

SCRIPT = """
import os, sys
from distcron_app.workers import processes
from distcron_app.workers.job_side import children

processes.adopt_orphans()
if os.fork():
    os.wait()
    sys.exit()
processes.become_worker(os.getppid())
tracker = children.ChildTracker(())
print(tracker.has_leftovers(), tracker.has_leftovers())
read, write = os.pipe()
if not os.fork():
    os.close(write)
    if sys.argv[1] == "child" or not os.fork():
        os.read(read, 1)  # Returns when the worker exits.
    os._exit(0)
if sys.argv[1] == "orphan":
    os.wait()
print(tracker.has_leftovers(), tracker.has_leftovers())
"""


@pytest.mark.parametrize("kind", ["child", pytest.param("orphan", marks=pytest.mark.tier("ci"))])
def test_leftover_is_found_after_clean_runs(kind):
    output = subprocess.check_output([sys.executable, "-c", SCRIPT, kind], text=True, timeout=60)
    assert output.split() == ["False", "False", "True", "True"]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize("padding", [0, 100_000])
def test_detached_process_keeps_its_worker_during_exec(padding):
    environment = {"PADDING": "x" * padding, "DISTCRON_WORKER_PID": "-1"}
    command = [*["/usr/bin/env"] * 100, "/bin/sleep", "600"]
    with subprocess.Popen(command, env=environment, start_new_session=True) as child:
        try:
            table = processes.ProcessTable(os.getpid())
            for _ in range(300):
                assert table.started_by([-1]) == {child.pid}
        finally:
            child.kill()
