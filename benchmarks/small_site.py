"""The part of ``footprint`` for a site with a few jobs: idle memory and a fresh node's delay.

Memory is ``Pss_Anon``, relative to a web process of the same project and scheduler.
"""

from __future__ import annotations

import re
import shlex
import sys
import tempfile
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.nodes import process_tree
from benchmarks.peers.running import Peer

_WEB = ["-m", "benchmarks.host.web", "--stay"]
_SHELL = ["-m", "django", "shell", "--no-imports", "-c"]
# Time for the shell to create the schedule and to exit.
_LEAD_SECONDS = 5


def idle_memory(
    project: Peer, programs: Sequence[list[str]], settle: float, *, runs_job: bool
) -> tuple[float, float]:
    """Return the megabytes of the idle programs, and of a web process."""
    with project.running(_WEB, *programs):
        if runs_job:
            _scheduled_delay(project)
        time.sleep(settle)
        project.check()
        web, *others = [_anonymous_mb(process_tree(pid)) for pid in project.pids]
    return sum(others), web


def parent_memory(project: Peer, node: list[str]) -> float:
    """Return the megabytes that ``--with`` adds: the parent and the server's watchdog."""
    with project.running([*node, "--with", shlex.join([sys.executable, *_WEB])]):
        _scheduled_delay(project)
        added = [project.pid]
        for pid in process_tree(project.pid):
            if "watchdog.py" in Path(f"/proc/{pid}/cmdline").read_text():
                added.append(pid)
        megabytes = _anonymous_mb(added)
        project.stop()
    return megabytes


def start_delays(project: Peer, node: list[str], rounds: int) -> tuple[list[float], list[float]]:
    """Return the seconds to a command's first line, from its due time and from a shell."""
    on_node, from_shell = [], []
    with project.running(node):
        for _round in range(rounds + 1):
            on_node.append(_scheduled_delay(project))
            before = time.time()
            printed = project.run(["-m", "django", "stamp", "/dev/stdout"])
            from_shell.append(float(printed) - before)
    return on_node[1:], from_shell[1:]


def _scheduled_delay(project: Peer) -> float:
    due = int(time.time()) + _LEAD_SECONDS
    with tempfile.NamedTemporaryFile() as file:
        fields = {
            "key": f"stamp-{due}",
            "job": "distcron.management_command",
            "arguments": {"command": "stamp", "args": [file.name]},
            "kind": "once",
            "run_at": datetime.fromtimestamp(due, UTC),
        }
        imports = "import datetime; from distcron_app.models import Schedule"
        project.run([*_SHELL, f"{imports}; Schedule.objects.create(**{fields})"])
        project.until(lambda: bool(Path(file.name).read_text()), "the scheduled command")
        time.sleep(1)  # for its process to exit
        return float(file.read()) - due


def _anonymous_mb(pids: Sequence[int]) -> float:
    text = "".join(Path(f"/proc/{each}/smaps_rollup").read_text() for each in pids)
    return sum(map(int, re.findall(r"Pss_Anon:\s*(\d+)", text))) * 1024 / 1e6
