"""Benchmark the memory use of an idle node.

    python -m benchmarks.memory [--quick] [--rounds 3] [--ticks 100000]

Prints one JSON line. Compares the node's main process with one that has only called
``django.setup()``. Also measures memory growth over many ticks, after a warm-up.
"""

import re
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.figures import Target, machine, summary, target
from benchmarks.nodes import ROOT, Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

# Time for the node to run each of its periodic tasks once.
SETTLED_SECONDS = 20.0
_SET_UP = "import django; django.setup(); print(flush=True); input()"


def main() -> None:
    options = read_options(__doc__, {"rounds": 3, "ticks": 100_000}, {"rounds": 1, "ticks": 5_000})
    environment = machine(**server_versions())
    baseline, parents = [], []
    for number in range(1, options.rounds + 1):
        progress(f"round {number} of {options.rounds}: an idle node")
        with Nodes(1) as nodes:
            nodes.start()
            time.sleep(SETTLED_SECONDS)
            parents.append(resident_mib(nodes.pid("node-1")))
            baseline.append(baseline_mib(nodes))
            nodes.drain()
    with Nodes(0) as nodes:
        progress(f"{options.ticks:,} ticks")
        growth = nodes.call("ticking.grown_mb", options.ticks)
    results = {
        "node_mib": round(summary(parents).median, 1),
        "django_setup_mib": round(summary(baseline).median, 1),
        "grown_mb": round(growth, 1),
    }
    show("memory", {name: {"median": value} for name, value in results.items()})
    report(
        "memory",
        options,
        environment,
        results,
        targets(parents, baseline, growth, options.ticks),
    )


def baseline_mib(nodes: Nodes) -> float:
    """Return the RSS of a process that has only set up Django with the nodes' settings."""
    with subprocess.Popen(
        [sys.executable, "-c", _SET_UP],
        cwd=ROOT,
        env=nodes.environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        rss = resident_mib(process.pid)
        process.communicate(b"\n")
    return rss


def resident_mib(pid: int) -> float:
    """Return a process's RSS, including shared pages."""
    match = re.search(r"^VmRSS:\s*(\d+) kB$", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    assert match is not None
    return int(match[1]) / 1024


def targets(
    parents: Sequence[float], baseline: Sequence[float], growth: float, ticks: int
) -> list[Target]:
    """Evaluate the targets, given each round's RSS in MiB and the growth in MB."""
    overhead = [parent - setup for parent, setup in zip(parents, baseline, strict=True)]
    return [
        target("idle main process, above django.setup()", overhead, 12, unit="MiB"),
        target(f"growth over {ticks:,} ticks", [growth], 20, unit="MB"),
    ]


if __name__ == "__main__":
    main()
