"""The second part of the soak benchmark: jobs that fail, time out and are cancelled.

Each job holds memory, an open file and a database connection when it ends. Two default nodes run
them in threads, in separate processes and on the shared event loop.
"""

import contextlib
import os
import statistics
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from benchmarks.counting import executions
from benchmarks.figures import Target, target, zero_targets
from benchmarks.nodes import Nodes, memory_mb, process_tree

SAMPLE_SECONDS = 2
STALL_SECONDS = 60
# The last third of the samples is compared with the second third. Steady growth would give 1.7.
MAX_GROWTH = 1.1
LEVELS = {"nodes_mb": "memory", "descriptors": "descriptors", "connections": "connections"}
ENDINGS = ("error", "timeout", "cancelled")

_TIMEOUT = {"interval_seconds": 2, "run_timeout_seconds": 1, "arguments": {"seconds": 60}}
# Each run cancels the one before it.
_CANCELLED = {"interval_seconds": 2, "overlap": "replace", "arguments": {"seconds": 60}}
_ERROR = {"interval_seconds": 1, "arguments": {"seconds": 0}}
# The key, number, job and options of each group of schedules.
_SCHEDULES: list[tuple[str, int, str, dict[str, Any]]] = [
    ("error", 8, "hold_and_fail", _ERROR),
    ("timeout", 2, "hold_and_fail", _TIMEOUT),
    ("cancelled", 4, "hold_and_fail", _CANCELLED),
    ("loop-error", 4, "hold_and_fail_on_loop", _ERROR),
    ("loop-timeout", 10, "hold_and_fail_on_loop", _TIMEOUT),
    ("loop-cancelled", 10, "hold_and_fail_on_loop", _CANCELLED),
]
_ENDED = """
SELECT count(*) FILTER (WHERE reason = 'error'), count(*) FILTER (WHERE reason = 'timeout'),
       count(*) FILTER (WHERE state = 'cancelled' AND started_at IS NOT NULL),
       (SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'node-%')
FROM distcron_run
"""

type Sample = Mapping[str, float]


def soak(runs: int) -> list[Sample]:
    """Take samples until ``runs`` runs have ended badly."""
    with Nodes(2) as nodes:
        kept = {"keep_failed": runs, "keep_succeeded": runs}
        for key, count, job, options in _SCHEDULES:
            fields = {"job": f"benchmarks.{job}", "kind": "interval", **kept, **options}
            nodes.add_schedules(key, count, **fields)
        nodes.start()
        samples = [_take_sample(nodes)]
        while samples[-1]["runs"] < runs:
            time.sleep(SAMPLE_SECONDS)
            samples.append(_take_sample(nodes))
            earlier = samples[: -STALL_SECONDS // SAMPLE_SECONDS]
            if earlier and earlier[-1]["runs"] == samples[-1]["runs"]:
                raise SystemExit(f"No run has ended for {STALL_SECONDS} s.")
    return samples


def thirds(samples: Sequence[Sample]) -> dict[str, Sample]:
    """Return the mean levels in each third of the samples."""
    size = len(samples) // 3
    parts = {"first": samples[:size], "middle": samples[size:-size], "last": samples[-size:]}
    return {
        name: {key: round(statistics.fmean(each[key] for each in part), 1) for key in LEVELS}
        for name, part in parts.items()
    }


def targets(means: Mapping[str, Sample], last: Sample) -> list[Target]:
    growth = {name: means["last"][key] / means["middle"][key] for key, name in LEVELS.items()}
    found = [
        target(f"with failures, final {name} relative to the middle", [ratio], MAX_GROWTH)
        for name, ratio in growth.items()
    ]
    # The garbage collector bounds the growth, so level figures do not show that objects are freed.
    return [*found, *zero_targets(**{"not freed": int(last["not_freed"])})]


def _take_sample(nodes: Nodes) -> Sample:
    with nodes.postgres.connect() as connection:
        [(*ended, connections)] = connection.execute(_ENDED).fetchall()
    pids = [nodes.pid(name) for name in nodes.names]
    sample = {
        "runs": sum(ended),
        **dict(zip(ENDINGS, ended, strict=True)),
        "nodes_mb": round(sum(memory_mb(pid)["pss_mb"] for pid in pids), 1),
        "descriptors": sum(map(_count_descriptors, pids)),
        "connections": connections,
        "not_freed": executions(nodes.trace),
    }
    print(*(f"{name}={value}" for name, value in sample.items()), file=sys.stderr)
    return sample


def _count_descriptors(pid: int) -> int:
    count = 0
    for process in process_tree(pid):
        with contextlib.suppress(OSError):
            count += len(os.listdir(f"/proc/{process}/fd"))
    return count
