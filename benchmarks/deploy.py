"""Benchmark deploys during a long job under Supervisor, beside django-celery-beat and django-ox.

    python -m benchmarks.deploy [--quick] [--rounds 3] [--seconds 45]

Prints one JSON line. One node or worker runs a job every two seconds. In each round, a job of
``--seconds`` begins, and the system is restarted with a new release. The jobs write the times.
"""

import contextlib
import dataclasses
import itertools
import shlex
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from benchmarks.figures import Target, machine, target
from benchmarks.host.systems import MANAGE, System, host_project
from benchmarks.nodes import ROOT, process_tree
from benchmarks.peers.running import BEAT_PYTHON
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import PostgresServer, RedisServer, server_versions
from benchmarks.small_site import anonymous_mb

INTERVAL_SECONDS = 2
HOT, PLAIN = "distcron --hot-restart", "distcron"
_CELERY = ["-m", "celery", "--app", "benchmarks.deployed.celery_app"]
_CONTROL = [*MANAGE, "schedulerctl"]
_SHELL = [*MANAGE, "shell", "-c"]
_SUPERVISOR = """
[supervisord]
nodaemon=true
logfile=%(here)s/supervisord.log
pidfile=%(here)s/supervisord.pid
childlogdir=%(here)s
[unix_http_server]
file=%(here)s/socket
[supervisorctl]
serverurl=unix://%(here)s/socket
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
"""
# The stop timeout lets each peer finish its long job, as in Celery's own Supervisor file.
_PROGRAM = """
[program:{name}]
command={command}
directory={directory}
autostart=false
stopwaitsecs=600
killasgroup=true
"""


@dataclasses.dataclass(frozen=True, slots=True)
class Recipe:
    """Without ``restart``, Supervisor restarts the system's programs one after the other."""

    system: System
    start_long: list[str]
    restart: list[str] | None = None


RECIPES = {
    HOT: Recipe(
        System("distcron_app", [[*MANAGE, "runscheduler", "--hot-restart"]]),
        [*_CONTROL, "run", "long"],
        [*_CONTROL, "restart"],
    ),
    PLAIN: Recipe(System("distcron_app", [[*MANAGE, "runscheduler"]]), [*_CONTROL, "run", "long"]),
    # The worker first, so that beat keeps queueing tasks while the long one finishes.
    "django-celery-beat": Recipe(
        System(
            "django_celery_beat", [[*_CELERY, "worker", "-c", "2"], [*_CELERY, "beat"]], BEAT_PYTHON
        ),
        [*_CELERY, "call", "long"],
    ),
    "django-ox": Recipe(
        System("django_ox", [[*MANAGE, "ox_worker", "--concurrency", "4"]]),
        [*_SHELL, "from benchmarks.deployed.ox_tasks import long; long.enqueue()"],
    ),
}


class Site:
    """One system under its own Supervisor."""

    def __init__(self, recipe: Recipe, folder: Path, urls: tuple[str, str], seconds: int) -> None:
        self._recipe, self._folder, self._seconds = recipe, folder, seconds
        self._config = folder / "supervisord.conf"
        self._programs = {f"p{index}": each for index, each in enumerate(recipe.system.programs)}
        for name, text in {"release": "0", "frequent": "", "begin": "", "end": ""}.items():
            (folder / name).write_text(text)
        self._project = host_project(
            recipe.system,
            *urls,
            DJANGO_SETTINGS_MODULE="benchmarks.deployed.settings",
            DISTCRON_BENCH_FOLDER=str(folder),
            DISTCRON_BENCH_INTERVAL=str(INTERVAL_SECONDS),
            DISTCRON_BENCH_SECONDS=str(seconds),
        )

    def measure(self, rounds: int) -> dict[str, float]:
        self._project.migrate()
        with self._supervised():
            started_at = time.time()
            self._control("start", "all")
            start_seconds = self._wait("frequent", 0) - started_at
            settled_at = self._wait("frequent", 0, after=time.time() + 3 * INTERVAL_SECONDS)
            pids = set(process_tree(self._project.pid)) - {self._project.pid}
            memory_mb = anonymous_mb(list(pids))
            seconds = [self._deploy(release) for release in range(1, rounds + 1)]
            times = sorted(at for at, _release in self._read("frequent") if at >= settled_at)
        due = round((times[-1] - times[0]) / INTERVAL_SECONDS) + 1
        longest_gap = max(later - at for at, later in itertools.pairwise(times))
        return {
            "killed": len(self._read("begin")) - len(self._read("end")),
            "due": due,
            "missed": max(0, due - len(times)),
            "delay_seconds": round(longest_gap - INTERVAL_SECONDS, 2),
            "new_code_seconds": round(statistics.median(seconds), 1),
            "start_seconds": round(start_seconds, 1),
            "memory_mb": round(memory_mb, 1),
        }

    def _deploy(self, release: int) -> float:
        """Return the time from the command until the frequent job runs the new release."""
        self._project.run(self._recipe.start_long)
        long_ends_at = self._wait("begin", release - 1) + self._seconds
        (self._folder / "release").write_text(str(release))
        started_at = time.time()
        if self._recipe.restart:
            self._project.run(self._recipe.restart)
        else:
            for name in self._programs:
                self._control("restart", name)
        self._wait("frequent", release, after=max(long_ends_at, time.time()) + 2 * INTERVAL_SECONDS)
        return self._wait("frequent", release) - started_at

    @contextlib.contextmanager
    def _supervised(self) -> Iterator[None]:
        text = _SUPERVISOR
        for name, arguments in self._programs.items():
            command = shlex.join([self._project.python, *arguments])
            text += _PROGRAM.format(name=name, command=command, directory=ROOT)
        self._config.write_text(text)
        execute = "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])"
        with self._project.running(["-c", execute, "supervisord", "-c", str(self._config)]):
            try:
                self._project.until((self._folder / "socket").exists, "Supervisor")
                yield
            finally:
                self._project.stop()

    def _control(self, *words: str) -> None:
        command = ["supervisorctl", "-c", str(self._config), *words]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def _read(self, kind: str) -> list[tuple[float, int]]:
        lines = (self._folder / kind).read_text().split("\n")[:-1]
        return [(float(at), int(release)) for at, release in map(str.split, lines)]

    def _wait(self, kind: str, release: int, *, after: float = 0) -> float:
        def times() -> list[float]:
            return [at for at, number in self._read(kind) if number == release and at > after]

        self._project.until(lambda: bool(times()), f"{kind} in release {release}")
        return min(times())


def main() -> None:
    options = read_options(__doc__, {"rounds": 3, "seconds": 45}, {"rounds": 1, "seconds": 10})
    environment = machine("celery", "django-celery-beat", "django-ox", **server_versions())
    systems = {}
    for name, recipe in RECIPES.items():
        progress(name)
        with PostgresServer() as db, RedisServer() as redis, tempfile.TemporaryDirectory() as path:
            site = Site(recipe, Path(path), (db.url, redis.url), options.seconds)
            systems[name] = site.measure(options.rounds)
    show("Deploys", systems)
    report("deploy", options, environment, {"systems": systems}, targets(systems))


def targets(systems: Mapping[str, Mapping[str, float]]) -> list[Target]:
    hot, plain = systems[HOT], systems[PLAIN]
    added_seconds = hot["new_code_seconds"] - plain["start_seconds"]
    return [
        target("long runs killed", [hot["killed"]], 0),
        target("frequent runs missed", [hot["missed"]], 0),
        target("time until new code, beyond a node's start", [added_seconds], 5, unit="s"),
        target("longest start delay", [hot["delay_seconds"]], 2, unit="s"),
        target("idle memory added", [hot["memory_mb"] - plain["memory_mb"]], 15, unit="MB"),
    ]


if __name__ == "__main__":
    main()
