"""The part of ``footprint`` for a site with a few jobs: idle memory and a fresh node's delay.

Memory is ``Pss_Anon``, relative to a web process of the same project and scheduler.
"""

import contextlib
import re
import shlex
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.host.systems import NODE, System
from benchmarks.nodes import process_tree
from benchmarks.peers.running import Peer

_WEB = ["-m", "benchmarks.host.web", "--stay"]
_SHELL = ["-m", "django", "shell", "--no-imports", "-c"]
# Time for the shell to create the schedule and to exit.
_LEAD_SECONDS = 5


def idle_memory(sites: Sequence[tuple[Peer, System]], settle: float) -> list[tuple[float, float]]:
    """Return the megabytes of each site's idle programs, and of its web process.

    The sites run at the same time, because they share no anonymous memory.
    """
    with contextlib.ExitStack() as stack:
        for project, system in sites:
            stack.enter_context(project.running(_WEB, *system.programs))
        with ThreadPoolExecutor() as threads:
            with_nodes = [project for project, system in sites if system.app == NODE.app]
            list(threads.map(_run_command_now, with_nodes))
        time.sleep(settle)
        figures = []
        for project, _system in sites:
            project.check()
            web, *others = [anonymous_mb(process_tree(pid)) for pid in project.pids]
            figures.append((sum(others), web))
    return figures


def parent_memory(project: Peer, node: list[str]) -> float:
    """Return the megabytes that ``--with`` adds: the parent and the server's watchdog."""
    with project.running([*node, "--with", shlex.join([sys.executable, *_WEB])]):
        _run_command_now(project)
        added = [project.pid]
        for pid in process_tree(project.pid):
            if "watchdog.py" in Path(f"/proc/{pid}/cmdline").read_text():
                added.append(pid)
        megabytes = anonymous_mb(added)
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


def _run_command_now(project: Peer) -> None:
    _scheduled_delay(project, lead_seconds=0)


def _scheduled_delay(project: Peer, lead_seconds: int = _LEAD_SECONDS) -> float:
    due = int(time.time()) + lead_seconds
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


def anonymous_mb(pids: Sequence[int]) -> float:
    """Return the ``Pss_Anon`` of these processes."""
    text = "".join(Path(f"/proc/{each}/smaps_rollup").read_text() for each in pids)
    return sum(map(int, re.findall(r"Pss_Anon:\s*(\d+)", text))) * 1024 / 1e6
