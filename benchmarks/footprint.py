"""Benchmark what distcron and its peers cost the project that installs them.

    python -m benchmarks.footprint [--quick] [--rounds 7] [--settle 25] [--seconds 40]

Prints one JSON line. The systems take turns to start a web process of ``benchmarks.host`` and to
migrate an empty database. Then each runs its scheduler, with two worker processes and nothing due.
The last part compares them with a fresh node; see ``small_site``.
"""

from __future__ import annotations

import dataclasses
import resource
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence

from benchmarks import small_site
from benchmarks.figures import Target, machine, ratio_target, ratios, summary, target
from benchmarks.nodes import memory_mb
from benchmarks.peers.running import Peer
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import PostgresServer, RedisServer, server_versions
from benchmarks.table import FOOTPRINT_ROWS

BASELINE = "Django alone"
_MANAGE = ["-m", "django"]
_CELERY = ["-m", "celery", "--app", "benchmarks.host.celery_app"]
_TRANSACTIONS = "SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = %s"

# The values of each round, by measurement and then by system.
Rounds = Mapping[str, Mapping[str, Sequence[float]]]


@dataclasses.dataclass(frozen=True, slots=True)
class System:
    """A scheduler's Django app, and the Python arguments that start each of its processes."""

    app: str
    programs: Sequence[list[str]] = ()


SYSTEMS = {
    BASELINE: System(""),
    "distcron": System("distcron_app", [[*_MANAGE, "runscheduler", "--processes", "2"]]),
    "django-celery-beat": System(
        "django_celery_beat",
        [[*_CELERY, "beat", "--pidfile", ""], [*_CELERY, "worker", "--concurrency", "2"]],
    ),
    "django-q2": System("django_q", [[*_MANAGE, "qcluster"]]),
}
FRESH = System("distcron_app", [[*_MANAGE, "runscheduler", "--fresh"]])
# Whether each project is large, and the most memory of a fresh node, in web processes.
_PROJECTS = {"Small project": (False, 2.2), "100 MB project that cannot fork": (True, 1.5)}


def main() -> None:
    options = read_options(
        __doc__,
        {"rounds": 7, "settle": 25, "seconds": 40},
        {"rounds": 1, "settle": 8, "seconds": 5},
    )
    environment = machine("celery", "django-celery-beat", "django-q2", **server_versions())
    rounds: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))

    def record(name: str, values: Mapping[str, float]) -> None:
        for key, value in values.items():
            rounds[key][name].append(value)

    with RedisServer() as cache, PostgresServer() as server:
        projects = {name: host_project(each, server, cache) for name, each in SYSTEMS.items()}
        for number in range(options.rounds + 1):
            for name, project in projects.items():
                progress(f"{name}, round {number} of {options.rounds}")
                values = {**start_web_process(project), **migrate(project, server)}
                if number:  # Round 0 caches the bytecode.
                    record(name, values)
        for name, system in SYSTEMS.items():
            if system.programs:
                progress(f"{name}, idle")
                migrate(projects[name], server)
                with projects[name].running(*system.programs):
                    time.sleep(options.settle)
                    record(name, idle(projects[name], server, options.seconds))
        site, site_targets = measure_small_site(server, cache, options.rounds, options.settle)
    table = compare(rounds)
    show("", {label: table[key] for key, label in FOOTPRINT_ROWS.items()})
    show("Idle memory (× a web process)", site["idle_ratio"])
    results = {"footprint": table, "small_site": site, "medians": _medians(rounds)}
    report("footprint", options, environment, results, targets(rounds) + site_targets)


def measure_small_site(
    server: PostgresServer, cache: RedisServer, rounds: int, settle: float
) -> tuple[dict[str, dict[str, dict[str, float]]], list[Target]]:
    """Return the idle memory by project and system, and the targets of a fresh node."""
    tables: dict[str, dict[str, dict[str, float]]] = defaultdict(lambda: defaultdict(dict))
    goals = []
    systems = {name: each for name, each in SYSTEMS.items() if each.programs}
    for name, system in {"distcron --fresh": FRESH, **systems}.items():
        migrate(host_project(system, server, cache), server)
        for label, (is_large, limit) in _PROJECTS.items():
            progress(f"{name}, {label}")
            project = host_project(system, server, cache, is_large=is_large)
            used, web = small_site.idle_memory(
                project, system.programs, settle, runs_job=system.app == FRESH.app
            )
            for key, value in {"idle_mb": used, "web_mb": web, "idle_ratio": used / web}.items():
                tables[key][label][name] = round(value, 2)
            if system is FRESH:
                what = f"idle fresh node: {label}"
                goals.append(ratio_target("a web process", what, [used], [web], limit, unit="MB"))
                parent = small_site.parent_memory(project, system.programs[0])
                tables["parent_mb"][label][name] = round(parent, 2)
                goals.append(target(f"parent of --with: {label}", [parent], 15, unit="MB"))
    project = host_project(FRESH, server, cache)
    migrate(project, server)
    delays = small_site.start_delays(project, FRESH.programs[0], rounds)
    return tables, [*goals, ratio_target("a shell", "fresh start delay", *delays, 1.5, unit="s")]


def start_web_process(project: Peer) -> dict[str, float]:
    """Return the CPU time and memory of a web process that has loaded its URLconf."""
    seconds, megabytes = map(float, project.run(["-m", "benchmarks.host.web"]).split())
    return {"start_seconds": seconds, "web_mb": megabytes}


def migrate(project: Peer, server: PostgresServer) -> dict[str, float]:
    """Empty the database, and return the CPU time of the process that migrates it."""
    server.copy_database("template0", "distcron")
    before = _children_cpu_seconds()
    project.run([*_MANAGE, "migrate"])
    return {"migrate_seconds": _children_cpu_seconds() - before}


def idle(project: Peer, server: PostgresServer, seconds: float) -> dict[str, float]:
    """Return the transaction rate and the memory (PSS) of the running processes."""
    before, started_at = _transactions(server), time.monotonic()
    time.sleep(seconds)
    rate = (_transactions(server) - before) / (time.monotonic() - started_at)
    project.check()
    return {"idle_rate": rate, "idle_mb": sum(memory_mb(pid)["pss_mb"] for pid in project.pids)}


def compare(rounds: Rounds) -> dict[str, dict[str, float]]:
    """Return the table: each figure by system, with those of Django alone taken out."""
    columns = {
        name: {
            "start_ratio": _ratio(rounds["start_seconds"], name),
            "added_mb": summary(_added_mb(rounds, name)).median,
            "migrate_ratio": _ratio(rounds["migrate_seconds"], name),
            "idle_per_second": rounds["idle_rate"][name][0],
            "idle_mb": rounds["idle_mb"][name][0],
        }
        for name in rounds["idle_mb"]
    }
    return {
        key: {name: round(column[key], 3) for name, column in columns.items()}
        for key in columns["distcron"]
    }


def targets(rounds: Rounds) -> list[Target]:
    """Evaluate the targets."""
    start, first = rounds["start_seconds"], rounds["migrate_seconds"]
    return [
        ratio_target(BASELINE, "start-up", start["distcron"], start[BASELINE], 1.35, unit="s"),
        target("memory added to a web process", _added_mb(rounds, "distcron"), 10, unit="MB"),
        ratio_target(BASELINE, "first migrate", first["distcron"], first[BASELINE], 2.3, unit="s"),
        target("idle transactions", rounds["idle_rate"]["distcron"], 3, unit="/s"),
        target("idle memory (PSS)", rounds["idle_mb"]["distcron"], 137, unit="MB"),
    ]


def host_project(
    system: System, server: PostgresServer, cache: RedisServer, *, is_large: bool = False
) -> Peer:
    """Return the project of ``benchmarks.host`` with this scheduler installed."""
    return Peer(
        DJANGO_SETTINGS_MODULE="benchmarks.host.settings",
        DISTCRON_BENCH_APP=system.app,
        DISTCRON_BENCH_LARGE="1" if is_large else "",
        DATABASE_URL=server.url,
        REDIS_URL=cache.url,
        PYTHONDONTWRITEBYTECODE="",
    )


def _children_cpu_seconds() -> float:
    """Return the CPU time of the subprocesses that have exited, which excludes the servers."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _transactions(server: PostgresServer) -> int:
    # From another database, so that this query is not counted.
    with server.connect("postgres") as connection:
        (row,) = connection.execute(_TRANSACTIONS, ["distcron"])
    return int(row[0])


def _ratio(seconds: Mapping[str, Sequence[float]], name: str) -> float:
    return ratios(seconds[name], seconds[BASELINE]).median


def _added_mb(rounds: Rounds, name: str) -> list[float]:
    memory = rounds["web_mb"]
    return [each - alone for each, alone in zip(memory[name], memory[BASELINE], strict=True)]


def _medians(rounds: Rounds) -> dict[str, dict[str, float]]:
    return {
        key: {name: round(summary(values).median, 3) for name, values in systems.items()}
        for key, systems in rounds.items()
    }


if __name__ == "__main__":
    main()
