"""Run the benchmarks in sequence and store their results.

    python -m benchmarks [--quick] [workloads] [lag] …

Runs all benchmarks by default. Prints their JSON lines, and then each target's figure and verdict
to stderr. A full run also updates ``benchmarks/results/``, which ``python -m benchmarks.table``
reads. Exits with status 1 if a benchmark could not finish. A missed target is not an error.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Mapping
from typing import Any

from benchmarks.nodes import ROOT
from benchmarks.table import RESULTS
from benchmarks.verdicts import summary_lines

# Typical duration in minutes on two cores.
BENCHMARKS: Mapping[str, int] = {
    "schedulers": 7,
    "workloads": 9,
    "schedule_options": 6,
    "waiting_runs": 4,
    "task_backends": 8,
    "task_loads": 7,
    "task_enqueues": 2,
    "task_backlogs": 3,
    "task_interfaces": 2,
    "celery_workers": 4,
    "databases": 3,
    "soak": 37,
    "idle": 8,
    "footprint": 8,
    "light_node": 3,
    "many_schedules": 8,
    "lag": 4,
    "locks": 3,
    "timetable": 1,
    "contention": 3,
    "memory": 4,
    "pages": 20,
    "call_search": 15,
    "failover": 6,
    "deploy": 12,
    "latency": 8,
    "scale": 10,
}


def main() -> int:
    """Run the selected benchmarks and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("--quick", action="store_true", help="short trial; results are not stored")
    parser.add_argument("names", nargs="*", metavar="|".join(BENCHMARKS), help="default: all")
    options = parser.parse_args()
    unknown = sorted(set(options.names) - set(BENCHMARKS))
    if unknown:
        parser.error(f"{', '.join(unknown)}: choose from {', '.join(BENCHMARKS)}.")
    names = options.names or list(BENCHMARKS)
    failed, results = [], []
    for number, name in enumerate(names, 1):
        estimate = "a few minutes" if options.quick else f"about {BENCHMARKS[name]} min"
        print(f"[{number}/{len(names)}] {name}, {estimate}", file=sys.stderr, flush=True)
        if lines := run(name, options.quick):
            results += lines
        else:
            failed.append(name)
    for result in results:
        print("", *summary_lines(result), sep="\n", file=sys.stderr)
    if failed:
        print(f"Not finished: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


def run(name: str, is_quick: bool) -> list[dict[str, Any]]:
    """Run a benchmark in a subprocess and return its results, or [] if it did not finish."""
    command = [sys.executable, "-m", f"benchmarks.{name}", *(["--quick"] if is_quick else [])]
    result = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    print(result.stdout, end="", flush=True)
    if result.returncode:
        return []
    if not is_quick:
        RESULTS.mkdir(exist_ok=True)
        (RESULTS / f"{name}.jsonl").write_text(result.stdout)
    return [json.loads(line) for line in result.stdout.splitlines()]


if __name__ == "__main__":
    sys.exit(main())
