"""Benchmark writing many schedules at two sizes, beside django-celery-beat.

    python -m benchmarks.many_schedules [--quick] [--rounds 1] [--schedules 20000]

Prints one JSON line. The smaller size is a tenth of the larger, which shows whether the cost is
linear.
"""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence

from benchmarks.figures import Target, machine, ratio_target, summary, target
from benchmarks.footprint import SYSTEMS
from benchmarks.host.systems import MANAGE, host_project
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import PostgresServer, RedisServer, server_versions

_CREATE = "`apply()`, create"
_BEAT = "django-celery-beat, `save()`"

# The values of each round, by operation and then by the number of schedules.
type Rounds = Mapping[str, Mapping[int, Sequence[float]]]


def main() -> None:
    options = read_options(__doc__, {"rounds": 1, "schedules": 20_000}, {"schedules": 2000})
    environment = machine("django-celery-beat", **server_versions())
    cpu_ms: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
    seconds: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
    sizes = options.schedules // 10, options.schedules
    with RedisServer() as cache, PostgresServer() as server:
        for size in sizes * options.rounds:
            for name in ("distcron", "django-celery-beat"):
                progress(f"{name}, {size:,} schedules")
                project = host_project(SYSTEMS[name], server.url, cache.url)
                server.copy_database("template0", "distcron")
                project.run([*MANAGE, "migrate"])
                timings = json.loads(project.run(["-m", "benchmarks.host.bulk", str(size)]))
                for operation, (cpu, elapsed) in timings.items():
                    cpu_ms[operation][size].append(1000 * cpu / size)
                    seconds[operation][size].append(elapsed)
    results = {"cpu_ms": _medians(cpu_ms), "seconds": _medians(seconds)}
    show("CPU ms per schedule", results["cpu_ms"])
    show("Seconds", results["seconds"])
    report("many_schedules", options, environment, results, targets(cpu_ms, seconds))


def targets(cpu_ms: Rounds, seconds: Rounds) -> list[Target]:
    """Evaluate the targets."""
    most = max(cpu_ms[_CREATE])
    return [
        *(
            target(f"{operation}, CPU time for each of {size:,}", values, 2, unit="ms")
            for operation in (_CREATE, "`apply()`, update", "Import")
            for size, values in cpu_ms[operation].items()
        ),
        target(f"pausing {most:,}", seconds["Pause"][most], 10, unit="s"),
        ratio_target(
            _BEAT, "creating", seconds[_CREATE][most], seconds[_BEAT][most], None, unit="s"
        ),
    ]


def _medians(rounds: Rounds) -> dict[str, dict[str, float]]:
    return {
        operation: {str(size): round(summary(values).median, 3) for size, values in sizes.items()}
        for operation, sizes in rounds.items()
    }


if __name__ == "__main__":
    main()
