import subprocess
import sys

import pytest

SCRIPT = """
import os, sys
from distcron_app.scheduler.workers import children, processes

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
