"""Benchmark what a backlog of tasks costs a poll, and how much it delays a schedule.

    python -m benchmarks.task_backlogs [--quick] [--calls 50000] [--seconds 15]

Prints one JSON line. The task takes one second, and has a concurrency key. ``--calls`` is the
length of each backlog. Exits with status 1 if a backlog keeps another task from starting.
"""

import time
from typing import Any

from benchmarks.figures import Target, machine
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

MAX_GROWTH = 2
MAX_DELAY_SECONDS = 1
KEY_COUNTS = (1, 10, 1_000, 10_000)

_DELAY = """
SELECT extract(epoch FROM max(greatest(started_at - scheduled_at, gap - interval '1 second')))
FROM (
  SELECT started_at, scheduled_at, started_at - lag(started_at) OVER (ORDER BY started_at) AS gap
  FROM distcron_run WHERE trigger = 'timetable' AND started_at IS NOT NULL
) runs
"""
_MOST_AT_ONCE = """
SELECT max((SELECT count(*) FROM calls b
            WHERE b.started_at <= a.started_at AND a.started_at < b.finished_at)) FROM calls a
"""
_CALLS = """
WITH calls AS (SELECT * FROM distcron_run WHERE concurrency_key <> '' AND state = 'succeeded')
"""
_OTHER = "SELECT count(*) FROM distcron_run WHERE job LIKE '%.other' AND state = 'succeeded'"


def main() -> None:
    sizes = {"calls": 50_000, "seconds": 15}
    options = read_options(__doc__, sizes, {"calls": 10_000, "seconds": 3})
    environment = machine(**server_versions())
    rows, cases = {}, {}
    with Nodes(1) as nodes:
        nodes.overrides = {"DJANGO_SETTINGS_MODULE": "benchmarks.backlog_settings"}
        nodes.postgres.copy_database("distcron", "empty")
        for name, calls in (("short", options.calls // 10), ("long", options.calls)):
            _load(nodes, calls, 10)
            rows[name] = nodes.call("backlog_tasks.rows_per_poll")
        for keys in KEY_COUNTS:
            progress(f"{keys} keys")
            _load(nodes, options.calls, keys)
            cases[f"{keys} keys"] = _measure_node(nodes, options.seconds)
    show("Backlog", cases)
    delay = max(each["delay_seconds"] for each in cases.values())
    targets = [
        Target(
            what="rows read by a poll with ten times the backlog",
            value=rows["long"] / rows["short"],
            limit=MAX_GROWTH,
            unit="×",
        ),
        Target(
            what="worst delay of a one-second schedule",
            value=delay,
            limit=MAX_DELAY_SECONDS,
            unit="s",
        ),
    ]
    report("task_backlogs", options, environment, {"rows": rows, "cases": cases}, targets)
    if not all(each["other_task"] for each in cases.values()):
        raise SystemExit("A backlog kept the other task from starting.")


def _load(nodes: Nodes, calls: int, keys: int) -> None:
    nodes.postgres.copy_database("empty", "distcron")
    nodes.flush_redis()
    nodes.call("backlog_tasks.queue_backlog", calls, keys)


def _measure_node(nodes: Nodes, seconds: int) -> dict[str, Any]:
    nodes.start()
    every_second = {"kind": "interval", "interval_seconds": 1, "overlap": "allow"}
    nodes.call("backlog_tasks.add_schedule", {"job": "benchmarks.noop", **every_second})
    time.sleep(seconds)
    nodes.drain()
    return {
        "delay_seconds": round(float(nodes.postgres.value(_DELAY)), 3),
        "most_at_once": nodes.postgres.value(_CALLS + _MOST_AT_ONCE),
        "calls": nodes.postgres.value(_CALLS + "SELECT count(*) FROM calls"),
        "other_task": nodes.postgres.value(_OTHER),
    }


if __name__ == "__main__":
    main()
