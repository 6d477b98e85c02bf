"""Benchmark what distcron and its peers cost the project that installs them.

    python -m benchmarks.footprint [--quick] [--rounds 5] [--settle 25] [--seconds 60]

Prints one JSON line. The systems take turns to start a web process of ``benchmarks.host``, to run
``check`` and to migrate an empty database. Then each runs its scheduler, with two worker processes
and nothing due. Meanwhile, ``small_site`` compares them with a fresh node. The last part,
``waiting``, compares them with a sleeping node and APScheduler, and measures the idle CPU time for
``--seconds``.
"""

import contextlib
import itertools
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from benchmarks import small_site, waiting
from benchmarks.figures import Target, machine, ratio_target, ratios, summary, target
from benchmarks.host.systems import BEAT, DJANGO_Q, FRESH, MANAGE, NODE, System, host_project
from benchmarks.nodes import memory_mb
from benchmarks.peers.running import Peer
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import PostgresServer, RedisServer, server_versions
from benchmarks.table import FOOTPRINT_ROWS, WAITING_COLUMNS
from benchmarks.waiting import Rounds

BASELINE = "Django alone"
_TRANSACTIONS = "SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = %s"

_SCHEDULERS = {"distcron": NODE, "django-celery-beat": BEAT, "django-q2": DJANGO_Q}
# django-celery-beat runs on an older Django, so its costs are counted from that Django's.
_BEAT_BASELINE = "Django alone, for django-celery-beat"
SYSTEMS = {BASELINE: System(""), _BEAT_BASELINE: System("", python=BEAT.python), **_SCHEDULERS}
# Whether each project is large, and the most memory of a fresh node, in web processes.
_PROJECTS = {"Small project": (False, 2.2), "100 MB project that cannot fork": (True, 1.5)}

type _Values = dict[str, dict[str, list[float]]]


class Sites:
    """Creates projects that run side by side, each with its own database and Redis."""

    def __init__(self, server: PostgresServer, stack: contextlib.ExitStack) -> None:
        self._server = server
        self._stack = stack
        self._numbers = itertools.count()
        self._databases: dict[Peer, str] = {}

    def create(self, system: System, *, is_large: bool = False) -> Peer:
        """Return a project with a copy of the database that ``measure_starts()`` has migrated."""
        name = f"site_{next(self._numbers)}"
        self._server.copy_database(_template(system), name)
        cache = self._stack.enter_context(RedisServer())
        project = host_project(system, self._server.url_of(name), cache.url, is_large=is_large)
        self._databases[project] = name
        return project

    def transactions(self, project: Peer) -> int:
        """Return the number of the project's transactions so far."""
        # From another database, so that this query is not counted.
        with self._server.connect("postgres") as connection:
            (row,) = connection.execute(_TRANSACTIONS, [self._databases[project]])
        return int(row[0])


def main() -> None:
    options = read_options(
        __doc__,
        {"rounds": 5, "settle": 25, "seconds": 60},
        {"rounds": 1, "settle": 15, "seconds": 10},
    )
    peers = ("APScheduler", "celery", "django-celery-beat", "django-q2")
    environment = machine(*peers, **server_versions())
    with PostgresServer() as server, contextlib.ExitStack() as stack:
        rounds = measure_starts(server, options.rounds)
        sites = Sites(server, stack)
        with contextlib.ExitStack() as running:
            idle = {name: sites.create(system) for name, system in _SCHEDULERS.items()}
            for name, project in idle.items():
                running.enter_context(project.running(*_SCHEDULERS[name].programs))
            site, site_targets = measure_small_site(sites, options.settle)
            with counting_transactions(sites, idle, rounds):
                site_targets.append(measure_start_delay(sites, options.rounds))
            measure_idle_memory(idle, rounds)
    waited = waiting.measure(options.rounds, options.settle, options.seconds)
    table, waiting_table = compare(rounds), waiting.medians(waited)
    show("", {label: table[key] for key, label in FOOTPRINT_ROWS.items()})
    show("Idle memory (× a web process)", site["idle_ratio"])
    show("Waiting", _by_system(waiting_table))
    results = {
        "footprint": table,
        "small_site": site,
        "waiting": waiting_table,
        "medians": _medians(rounds),
    }
    goals = targets(rounds) + site_targets + waiting.targets(waited)
    report("footprint", options, environment, results, goals)


def measure_starts(server: PostgresServer, count: int) -> _Values:
    """Time each system's web process, ``check`` and first ``migrate``, ``count`` times."""
    rounds: _Values = defaultdict(lambda: defaultdict(list))
    with RedisServer() as cache:
        for number in range(count + 1):
            for name, system in SYSTEMS.items():
                progress(f"{name}, round {number} of {count}")
                project = host_project(system, server.url_of(_template(system)), cache.url)
                values = start_web_process(project)
                values["check_seconds"] = project.cpu_seconds_of([*MANAGE, "check"])
                server.copy_database("template0", _template(system))
                values["migrate_seconds"] = project.cpu_seconds_of([*MANAGE, "migrate"])
                if number:  # Round 0 caches the bytecode.
                    for key, value in values.items():
                        rounds[key][name].append(value)
    return rounds


def measure_small_site(
    sites: Sites, settle: float
) -> tuple[dict[str, dict[str, dict[str, float]]], list[Target]]:
    """Return the idle memory by project and system, and the targets of a fresh node."""
    progress("idle memory")
    tables: dict[str, dict[str, dict[str, float]]] = defaultdict(lambda: defaultdict(dict))
    goals = []
    projects: dict[tuple[str, str], tuple[Peer, System]] = {}
    for name, system in {"distcron --fresh": FRESH, **_SCHEDULERS}.items():
        for label, (is_large, _limit) in _PROJECTS.items():
            projects[name, label] = sites.create(system, is_large=is_large), system
    figures = small_site.idle_memory(list(projects.values()), settle)
    for (name, label), (used, web) in zip(projects, figures, strict=True):
        for key, value in {"idle_mb": used, "web_mb": web, "idle_ratio": used / web}.items():
            tables[key][label][name] = round(value, 2)
        if projects[name, label][1] is FRESH:
            what, (is_large, limit) = f"idle fresh node: {label}", _PROJECTS[label]
            goals.append(ratio_target("a web process", what, [used], [web], limit, unit="MB"))
            project = sites.create(FRESH, is_large=is_large)
            parent = small_site.parent_memory(project, FRESH.programs[0])
            tables["parent_mb"][label][name] = round(parent, 2)
            goals.append(target(f"parent of --with: {label}", [parent], 15, unit="MB"))
    return tables, goals


def measure_start_delay(sites: Sites, rounds: int) -> Target:
    """Compare a command's start on a fresh node with its start from a shell."""
    progress("start delay")
    delays = small_site.start_delays(sites.create(FRESH), FRESH.programs[0], rounds)
    return ratio_target("a shell", "fresh start delay", *delays, 1.5, unit="s")


def start_web_process(project: Peer) -> dict[str, float]:
    """Return the CPU time and memory of a web process that has loaded its URLconf."""
    seconds, megabytes = map(float, project.run(["-m", "benchmarks.host.web"]).split())
    return {"start_seconds": seconds, "web_mb": megabytes}


@contextlib.contextmanager
def counting_transactions(
    sites: Sites, idle: Mapping[str, Peer], rounds: _Values
) -> Iterator[None]:
    """Record each idle project's transaction rate during the block."""
    before = {name: sites.transactions(project) for name, project in idle.items()}
    started_at = time.monotonic()
    yield
    seconds = time.monotonic() - started_at
    for name, project in idle.items():
        project.check()
        rounds["idle_rate"][name].append((sites.transactions(project) - before[name]) / seconds)


def measure_idle_memory(idle: Mapping[str, Peer], rounds: _Values) -> None:
    """Record the PSS of each project and stop it. distcron is last, so it shares no libraries."""
    megabytes = {}
    for name, project in reversed(list(idle.items())):
        megabytes[name] = sum(memory_mb(pid)["pss_mb"] for pid in project.pids)
        project.stop()
    for name in idle:
        rounds["idle_mb"][name].append(megabytes[name])


def compare(rounds: Rounds) -> dict[str, dict[str, float]]:
    """Return the table: each figure by system, with those of Django alone taken out."""
    columns = {
        name: {
            "start_ratio": _ratio(rounds["start_seconds"], name),
            "added_mb": summary(_added_mb(rounds, name)).median,
            "check_ratio": _ratio(rounds["check_seconds"], name),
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
    check = rounds["check_seconds"]
    return [
        ratio_target(BASELINE, "start-up", start["distcron"], start[BASELINE], 1.35, unit="s"),
        target("memory added to a web process", _added_mb(rounds, "distcron"), 10, unit="MB"),
        ratio_target(BASELINE, "check", check["distcron"], check[BASELINE], 1.4, unit="s"),
        ratio_target(BASELINE, "first migrate", first["distcron"], first[BASELINE], 2.3, unit="s"),
        target("idle transactions", rounds["idle_rate"]["distcron"], 3, unit="/s"),
        target("idle memory (PSS)", rounds["idle_mb"]["distcron"], 137, unit="MB"),
    ]


def _template(system: System) -> str:
    return f"migrated_{system.app}"


def _by_system(table: Mapping[str, Mapping[str, float]]) -> dict[str, dict[str, float]]:
    rows = defaultdict[str, dict[str, float]](dict)
    for key in WAITING_COLUMNS:
        for name, value in table[key].items():
            rows[name][key] = value
    return rows


def _baseline(name: str) -> str:
    return _BEAT_BASELINE if _SCHEDULERS.get(name) is BEAT else BASELINE


def _ratio(seconds: Mapping[str, Sequence[float]], name: str) -> float:
    return ratios(seconds[name], seconds[_baseline(name)]).median


def _added_mb(rounds: Rounds, name: str) -> list[float]:
    memory = rounds["web_mb"]
    return [each - alone for each, alone in zip(memory[name], memory[_baseline(name)], strict=True)]


def _medians(rounds: Rounds) -> dict[str, dict[str, float]]:
    return {
        key: {name: round(summary(values).median, 3) for name, values in systems.items()}
        for key, systems in rounds.items()
    }


if __name__ == "__main__":
    main()
