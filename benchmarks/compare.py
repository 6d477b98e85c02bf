"""Compare the working tree's throughput with that of a commit, in alternating rounds.

    python -m benchmarks.compare COMMIT [--rounds 4] [--seconds 4] [--job noop query]

The nodes of both versions work through the same backlog on the current schema, as they do during a
deploy. Exits with status 1 if the working tree is more than 10% slower at a job. Stores nothing.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from benchmarks.backlog import Backlogs
from benchmarks.figures import ratios
from benchmarks.nodes import ROOT, Nodes
from benchmarks.peers.queues import Figures
from benchmarks.reporting import show
from benchmarks.workloads import JOBS, combine, measure_job

MINIMUM_RATIO = 0.9
_CURRENT = "working tree"
_CPU_COLUMNS = ("nodes_us", "workers_us", "database_us", "redis_us")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("commit")
    parser.add_argument("--job", choices=JOBS, nargs="+", default=["noop", "query"])
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=int, default=4)
    options = parser.parse_args()
    with Nodes(2) as nodes:
        roots = {_CURRENT: ROOT, options.commit: _export(options.commit, nodes.folder / "commit")}
        backlogs = Backlogs(nodes)
        rates = [_compare(job, backlogs, roots, options) for job in options.job]
    return int(min(rates) < MINIMUM_RATIO)


def _compare(
    job: str, backlogs: Backlogs, roots: Mapping[str, Path], options: argparse.Namespace
) -> float:
    """Print a job's figures, and return the working tree's rate relative to the commit's."""
    rounds: dict[str, list[Figures]] = {name: [] for name in roots}
    for number in range(1, options.rounds + 1):
        for name in list(roots)[:: 1 if number % 2 else -1]:
            backlogs.nodes.root = roots[name]
            figures = measure_job(job, backlogs, options.seconds)
            columns = ("per_second", *_CPU_COLUMNS, "lost", "doubled")
            rounds[name].append({column: figures[column] for column in columns})
            show(f"{job}, round {number}", {name: rounds[name][-1]})
    show(f"{job}, median", {name: combine(each) for name, each in rounds.items()})
    rate = ratios(*([row["per_second"] for row in each] for each in rounds.values()))
    cpu = ratios(*([_cpu_us(row) for row in each] for each in rounds.values()))
    for what, ratio in (("runs per second", rate), ("CPU time per run", cpu)):
        spread = f"spread {ratio.spread_percent:.0f}%"
        print(f"{job}, {what}: {ratio.median:.2f}× {options.commit} ({spread})")
    return rate.median


def _export(commit: str, folder: Path) -> Path:
    folder.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode:
        raise SystemExit(f"Cannot export {commit!r}. Name a commit of this repository.")
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    return folder


def _cpu_us(figures: Figures) -> float:
    return sum(figures[column] for column in _CPU_COLUMNS)


if __name__ == "__main__":
    sys.exit(main())
