"""Compare the working tree's costs with those of commits, in short alternating bursts.

    python -m benchmarks.compare COMMIT [COMMIT …] [--seconds 170] [--job noop query celery …]

A machine's speed drifts within seconds, so each version keeps a node and servers of its own
running, and they take turns. All use the working tree's schema and jobs. Each figure is divided by
that of the first commit, with a margin of two standard errors.

Exits with status 1 if the working tree is over 10% worse at a job's first figure, beyond the
margin. Stores nothing.
"""

import argparse
import contextlib
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks.figures import paired_ratio
from benchmarks.nodes import ROOT, Nodes
from benchmarks.peers.queues import Figures
from benchmarks.reporting import progress
from benchmarks.servers import SqliteFile
from benchmarks.turns import WORKLOADS

MAXIMUM_RATIO = 1.1
_CURRENT = "working tree"
_WARM_UP_ROUNDS = 2
# A margin needs two rounds, and each schedule's executions are counted in one byte.
_MIN_ROUNDS, _MAX_ROUNDS = 2, 250


def main() -> int:
    # Stop the servers on SIGTERM too.
    signal.signal(signal.SIGTERM, lambda signum, frame: sys.exit(128 + signum))
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("commits", nargs="+", metavar="COMMIT")
    parser.add_argument("--job", choices=WORKLOADS, nargs="+", default=["noop", "query", "celery"])
    parser.add_argument("--seconds", type=int, default=170, help="for each job")
    parser.add_argument("--flags", default="", help="for the node of the working tree")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="distcron-bench-commits-") as folder:
        roots = {
            each: _export(each, Path(tempfile.mkdtemp(dir=folder))) for each in options.commits
        }
        roots[_CURRENT] = ROOT
        flags = options.flags.split()
        are_worse = [
            _report(job, _measure(job, roots, options.seconds, flags)) for job in options.job
        ]
    return int(any(are_worse))


def _measure(
    job: str, roots: Mapping[str, Path], seconds: int, flags: Sequence[str]
) -> dict[str, list[Figures]]:
    """Return the figures of each burst after the warm-up, by version."""
    with contextlib.ExitStack() as stack:
        workloads = {}
        for name, root in roots.items():
            database = SqliteFile() if job.endswith("-sqlite") else None
            options = flags if name == _CURRENT else ()
            nodes = stack.enter_context(Nodes(1, *options, database=database))
            nodes.root = root
            workloads[name] = WORKLOADS[job](nodes)
            stack.enter_context(workloads[name].running())
        bursts: dict[str, list[Figures]] = {name: [] for name in roots}
        deadline = time.monotonic() + seconds
        for number in range(1, _MAX_ROUNDS + 1):
            progress(f"{job}, round {number}")
            for name in list(roots)[:: 1 if number % 2 else -1]:
                bursts[name].append(workloads[name].burst())
            if number >= _WARM_UP_ROUNDS + _MIN_ROUNDS and time.monotonic() > deadline:
                break
    progress("")
    return {name: each[_WARM_UP_ROUNDS:] for name, each in bursts.items()}


def _report(job: str, bursts: Mapping[str, Sequence[Figures]]) -> bool:
    """Print a job's means and ratios, and return whether the working tree is clearly worse."""
    (first, baseline), *others = bursts.items()
    print(f"{job}, {len(baseline)} rounds, beside {first}")
    for name, own in others:
        print(f"  {name}")
        results = []
        for column in baseline[0]:
            ours, theirs = [each[column] for each in own], [each[column] for each in baseline]
            ratio, margin = paired_ratio(ours, theirs)
            results.append(ratio - margin)
            means = f"{statistics.mean(theirs):9.1f} → {statistics.mean(ours):9.1f}"
            print(f"    {column:<20}{means}   {ratio:.2f} ± {margin:.2f}", flush=True)
    return results[0] > MAXIMUM_RATIO


def _export(commit: str, folder: Path) -> Path:
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode:
        raise SystemExit(f"Cannot export {commit!r}. Name a commit of this repository.")
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    shutil.copytree(ROOT / "benchmarks", folder / "benchmarks", dirs_exist_ok=True)
    return folder


if __name__ == "__main__":
    sys.exit(main())
