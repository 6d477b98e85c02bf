"""Command-line options, progress messages and JSON output for the benchmarks."""

import argparse
import json
import signal
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from benchmarks.figures import Target, verdict


def read_options(
    doc: str | None,
    sizes: Mapping[str, int],
    quick: Mapping[str, int],
    targets: Sequence[str] = (),
) -> argparse.Namespace:
    """Parse the command line.

    ``sizes`` maps integer options to their defaults, and ``quick`` overrides those under
    ``--quick``. ``targets`` lists the allowed positional arguments.
    """
    # Stop the servers on SIGTERM too.
    signal.signal(signal.SIGTERM, lambda signum, frame: sys.exit(128 + signum))
    parser = argparse.ArgumentParser(description=(doc or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="short trial with smaller sizes")
    for name, size in sizes.items():
        text = f"default {size:,}, with --quick {quick.get(name, size):,}"
        parser.add_argument(f"--{name}", type=int, help=text)
    if targets:
        parser.add_argument("targets", nargs="*", metavar="|".join(targets), help="default: all")
    options = parser.parse_args()
    for name, size in {**sizes, **(quick if options.quick else {})}.items():
        if getattr(options, name) is None:
            setattr(options, name, size)
    if targets:
        options.targets = options.targets or list(targets)
        unknown = sorted(set(options.targets) - set(targets))
        if unknown:
            parser.error(f"{', '.join(unknown)}: choose from {', '.join(targets)}.")
    return options


def report(
    benchmark: str,
    options: argparse.Namespace,
    environment: Mapping[str, Any],
    results: Mapping[str, Any],
    targets: Sequence[Target],
) -> None:
    """Print the results, options, environment and targets as one JSON line."""
    progress("")
    sizes = {name: size for name, size in vars(options).items() if name != "targets"}
    line = {"benchmark": benchmark, "machine": environment, "options": sizes}
    print(json.dumps({**line, **results, **verdict(targets)}), flush=True)


def progress(message: str) -> None:
    """Show a progress message if stderr is a terminal."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{message}", end="", file=sys.stderr, flush=True)


def show(title: str, table: Mapping[str, Mapping[str, float]]) -> None:
    """Print a table to stderr. Rows may omit columns."""
    progress("")
    columns = list(dict.fromkeys(column for row in table.values() for column in row))
    width = max(22, *map(len, table))
    print(f"{title:<{width + 2}}" + "".join(f"{column:>19}" for column in columns), file=sys.stderr)
    for name, row in table.items():
        cells = "".join(f"{_format_number(row.get(column)):>19}" for column in columns)
        print(f"  {name:<{width}}{cells}", file=sys.stderr)


def _format_number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.0f}" if value == int(value) or value >= 1000 else f"{value:.3f}"
