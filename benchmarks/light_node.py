"""Benchmark the memory and the database connections of a default node.

    python -m benchmarks.light_node [--quick] [--tasks 2000] [--settle 15]

Prints one JSON line. The project imports SciPy, and has tasks that make one query and wait for
10 ms. In the second case, it also starts a thread, so its node cannot fork. Memory is the PSS of
all of the node's processes, divided by that of one process that has loaded the project. It is read
``--settle`` seconds after the node's start, at its peak during a backlog, and once more after the
workers' idle time.
"""

import subprocess
import sys
import time

from benchmarks.counting import executions
from benchmarks.figures import Target, machine
from benchmarks.nodes import ROOT, Nodes, memory_mb
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions, until

FORKS, SPAWNS = "Project that forks", "Project that cannot fork"
_LIMITS = {
    FORKS: {"idle": 1.5, "backlog": 2.5, "idle_again": 1.5, "connections": 8},
    SPAWNS: {"idle": 2.2, "idle_again": 2.2, "connections": 8},
}
# A little more than the time after which idle workers exit.
_IDLE_SECONDS = {FORKS: 35, SPAWNS: 70}
_LOAD = "from django.core import checks; checks.run_checks(); print(flush=True); input()"
_ENQUEUE = """
from django.db import transaction
from benchmarks.queued import tasks
with transaction.atomic():
    for _ in range({count}):
        tasks.slow.enqueue(0.01)
"""
_CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'node-1'"


def main() -> None:
    options = read_options(__doc__, {"tasks": 2000, "settle": 15}, {"tasks": 200, "settle": 2})
    environment = machine("scipy", **server_versions())
    figures = {case: measure(case, options.tasks, options.settle) for case in _LIMITS}
    show("Multiples of one process", figures)
    targets = [
        Target(what=f"{case}: {name}", value=figures[case][name], limit=limit)
        for case, limits in _LIMITS.items()
        for name, limit in limits.items()
    ]
    report("light_node", options, environment, {"figures": figures}, targets)


def measure(case: str, task_count: int, settle_seconds: int) -> dict[str, float]:
    progress(case)
    with Nodes(1) as nodes:
        nodes.overrides = {
            "DJANGO_SETTINGS_MODULE": "benchmarks.light_settings",
            "DISTCRON_BENCH_THREAD": "1" if case == SPAWNS else "",
            "DISTCRON_BENCH_SYSTEM": "distcron",
            "DISTCRON_BENCH_SCHEDULE": "",
            "REDIS_URL": "",
        }
        process_mb = _one_process_mb(nodes)
        nodes.start()

        def multiple() -> float:
            return memory_mb(nodes.pid("node-1"))["pss_mb"] / process_mb

        time.sleep(settle_seconds)
        figures = {"process_mb": process_mb, "idle": multiple(), "backlog": 0, "connections": 0}
        nodes.manage("shell", "--verbosity", "0", "--command", _ENQUEUE.format(count=task_count))

        def has_drained() -> bool:
            figures["backlog"] = max(figures["backlog"], multiple())
            figures["connections"] = max(figures["connections"], nodes.database.value(_CONNECTIONS))
            return executions(nodes.trace) >= task_count

        until(has_drained, 600, "the backlog", pause_seconds=0.2)
        time.sleep(_IDLE_SECONDS[case])
        figures["idle_again"] = multiple()
        nodes.drain()
    return figures


def _one_process_mb(nodes: Nodes) -> float:
    command = [sys.executable, "manage.py", "shell", "--verbosity", "0", "--command", _LOAD]
    pipe, environment = subprocess.PIPE, nodes.environment
    with subprocess.Popen(command, cwd=ROOT, env=environment, stdin=pipe, stdout=pipe) as process:
        assert process.stdout is not None
        process.stdout.readline()
        size = memory_mb(process.pid)["pss_mb"]
        process.communicate(b"\n")
    return size


if __name__ == "__main__":
    main()
