"""The part of ``footprint`` for a site that waits for one daily schedule.

Each site has its own SQLite database, and distcron an alert recipient. All sites wait at the same
time, and their schedules then become due one after the other. Memory is ``Pss_Anon``. CPU time
includes the processes that have exited, but not the Redis of django-q2 and Celery.
"""

import contextlib
import dataclasses
import shutil
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from benchmarks.figures import Target, ratio_target, summary, target
from benchmarks.host.systems import BEAT, DJANGO_Q, FRESH, MANAGE, NODE, SLEEP, System, host_project
from benchmarks.nodes import exact_cpu_seconds, process_tree
from benchmarks.reporting import progress
from benchmarks.servers import RedisServer, SqliteFile
from benchmarks.small_site import anonymous_mb

SLEEPING = "distcron --sleep"
SLEEPING_LARGE = "distcron --sleep, 100 MB project"
AWAKE = "distcron --fresh"
DEFAULT = "distcron"
NO_RECIPIENT = ", no recipient"
CHECK, ONCE, ONCE_FRESH = "check", "runscheduler --once", "runscheduler --once --fresh"

_APSCHEDULER = System("")
_DAILY = ["-m", "benchmarks.peers.daily"]
_WAKE = "from distcron_app.locks.wakeup import wake_nodes; wake_nodes()"
_HOUR_SECONDS = 3600
# To add the schedules and start all programs.
_START_SECONDS = 25
# A node must have slept for longer than this when its schedule is due.
_MIN_SLEEP_SECONDS = 45
# Between the end of the window and the first due time, so that no node wakes within the window.
_MARGIN_SECONDS = 15
_TURN_SECONDS = 5
_MAX_COPIES = 3

# The values of each round, by measurement and then by system.
type Rounds = Mapping[str, Mapping[str, Sequence[float]]]


@dataclasses.dataclass(frozen=True, slots=True)
class _Case:
    """A kind of site. The schedule becomes due during the benchmark only if it ``is_timed``."""

    name: str
    system: System
    is_timed: bool = False
    has_recipient: bool = True
    is_large: bool = False


# django-q2 is first, because it may start its run 30 s late.
_SINGLE_CASES = (
    _Case("django-q2", DJANGO_Q, is_timed=True),
    _Case("django-celery-beat", BEAT, is_timed=True),
    _Case("APScheduler", _APSCHEDULER, is_timed=True),
    _Case(DEFAULT, NODE),
    _Case(DEFAULT + NO_RECIPIENT, NODE, has_recipient=False),
    _Case(SLEEPING_LARGE, SLEEP, is_large=True),
)
# These have one site for each round.
_REPEATED_CASES = (
    _Case(SLEEPING, SLEEP, is_timed=True),
    _Case(AWAKE, FRESH, is_timed=True),
    _Case(AWAKE + NO_RECIPIENT, FRESH, has_recipient=False),
)


class _Site:
    """One project with its own database and broker, which ``stack`` removes."""

    def __init__(self, case: _Case, stack: contextlib.ExitStack) -> None:
        self.case = case
        folder = (database := stack.enter_context(SqliteFile())).folder
        has_broker = case.system in (BEAT, DJANGO_Q)
        self.project = host_project(
            case.system,
            database.url,
            stack.enter_context(RedisServer()).url if has_broker else "",
            is_large=case.is_large,
            DJANGO_SETTINGS_MODULE="benchmarks.host.waiting_settings",
            DISTCRON_BENCH_NOTIFY="ops@example.com" if case.has_recipient else "",
            DISTCRON_BENCH_YEARLY="0",
            DISTCRON_BENCH_LOCKS=str(folder / "locks"),
        )
        self.database = folder / "db.sqlite3"
        self.due = int(time.time()) + 12 * _HOUR_SECONDS
        self._stamp = folder / "stamp"

    def add_schedule(self) -> Sequence[list[str]]:
        """Add the daily schedule, and return the programs that execute it."""
        system, values = self.case.system, [str(self.due), str(self._stamp)]
        if system is _APSCHEDULER:
            return [[*_DAILY, "apscheduler", *values]]
        self.project.run([*_DAILY, system.app, *values])
        return system.programs

    def cpu_seconds(self) -> float:
        return sum(map(exact_cpu_seconds, self.project.pids))

    def memory_mb(self) -> float:
        return sum(anonymous_mb(process_tree(pid)) for pid in self.project.pids)

    def delay_seconds(self) -> float:
        """Wait for the run, and return the time from when it was due to its first line."""
        time.sleep(max(0.0, self.due - time.time()))
        self.project.until(
            lambda: self._stamp.exists() and bool(self._stamp.read_text()), self.case.name
        )
        return float(self._stamp.read_text()) - self.due

    def wait_until_asleep(self, count: int = 1) -> None:
        """Wait until the node has gone to sleep ``count`` times, and has exited."""

        def is_asleep() -> bool:
            return self._sleep_count() >= count and len(process_tree(self.project.pid)) == 1

        self.project.until(is_asleep, "the node to sleep")

    def wake_seconds(self) -> float:
        """Wake the node for nothing, and return the CPU time until it sleeps again."""
        count, before = self._sleep_count(), self.cpu_seconds()
        self.project.run([*MANAGE, "shell", "--no-imports", "-c", _WAKE])
        self.wait_until_asleep(count + 1)
        return self.cpu_seconds() - before

    def _sleep_count(self) -> int:
        return self.project.output.count('"sleeping"')


def measure(rounds: int, settle: int, seconds: int) -> Rounds:
    """Return the values. ``seconds`` is the length of the window for the idle CPU time."""
    values: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    cases = [*_SINGLE_CASES, *_REPEATED_CASES * min(rounds, _MAX_COPIES)]
    with contextlib.ExitStack() as stack:
        sites = [_Site(case, stack) for case in cases]
        sleepers = [site for site in sites if site.case.system is SLEEP]
        timed = [site for site in sites if site.case.is_timed]
        _migrate(sites)
        window_at = time.time() + _START_SECONDS + settle
        first_due = int(window_at) + max(seconds, _MIN_SLEEP_SECONDS) + _MARGIN_SECONDS
        for number, site in enumerate(timed):
            site.due = first_due + number * _TURN_SECONDS
        with contextlib.ExitStack() as running:
            _start(sites, running)
            for site in sleepers:
                site.wait_until_asleep()
            _wait_for_window(window_at)
            for site, rate in zip(sites, _cpu_per_hour(sites, seconds), strict=True):
                site.project.check()
                values["rate"][site.case.name].append(rate)
                values["memory_mb"][site.case.name].append(site.memory_mb())
            progress("waiting, the daily runs")
            for site in timed:
                values["delay_seconds"][site.case.name].append(site.delay_seconds())
            for site in sleepers:
                site.wait_until_asleep(2 if site.case.is_timed else 1)
                values["wake_seconds"][site.case.name].append(site.wake_seconds())
        stopped = next(site for site in sites if site.case.name == DEFAULT)
        values["command_seconds"] = _command_seconds(stopped, rounds)
    return values


def _migrate(sites: Sequence[_Site]) -> None:
    first_by_app: dict[str, _Site] = {}
    for site in sites:
        first = first_by_app.setdefault(site.case.system.app, site)
        if first is site:
            site.project.run([*MANAGE, "migrate"])
        else:
            shutil.copy(first.database, site.database)


def _start(sites: Sequence[_Site], running: contextlib.ExitStack) -> None:
    progress("waiting, starting the sites")
    with ThreadPoolExecutor(2) as threads:
        all_programs = list(threads.map(_Site.add_schedule, sites))
    for site, programs in zip(sites, all_programs, strict=True):
        running.enter_context(site.project.running(*programs))
        if site.case.system.app == NODE.app:
            # A killed node would leave its lease, and a killed parent perhaps its node.
            running.callback(site.project.stop)


def _wait_for_window(window_at: float) -> None:
    if (seconds := window_at - time.time()) < 0:
        raise SystemExit("The sites started too slowly. Use an idle machine, or a longer --settle.")
    time.sleep(seconds)


def _cpu_per_hour(sites: Sequence[_Site], seconds: float) -> list[float]:
    progress("waiting, idle")
    before, started_at = [site.cpu_seconds() for site in sites], time.monotonic()
    time.sleep(seconds)
    hours = (time.monotonic() - started_at) / _HOUR_SECONDS
    return [(site.cpu_seconds() - used) / hours for site, used in zip(sites, before, strict=True)]


def _command_seconds(site: _Site, rounds: int) -> dict[str, list[float]]:
    seconds = defaultdict[str, list[float]](list)
    for number in range(rounds):
        progress(f"--once, round {number + 1} of {rounds}")
        for command in (CHECK, ONCE, ONCE_FRESH):
            seconds[command].append(site.project.cpu_seconds_of([*MANAGE, *command.split()]))
    return seconds


def hourly_cpu_seconds(rounds: Rounds, name: str) -> Sequence[float]:
    """Return the idle CPU time of an hour, in which a sleeping node wakes once."""
    rates, wakes = rounds["rate"][name], rounds["wake_seconds"].get(name)
    if not wakes:
        return rates
    return [rate + wake for rate, wake in zip(rates, wakes, strict=True)]


def medians(rounds: Rounds) -> dict[str, dict[str, float]]:
    """Return each figure by system."""
    hourly = {name: hourly_cpu_seconds(rounds, name) for name in rounds["rate"]}
    return {
        key: {name: round(summary(values).median, 3) for name, values in systems.items()}
        for key, systems in {**rounds, "hourly_cpu_seconds": hourly}.items()
    }


def targets(rounds: Rounds) -> list[Target]:
    """Evaluate the targets."""
    goals = []
    for name in (SLEEPING, SLEEPING_LARGE):
        goals.append(target(f"idle memory: {name}", rounds["memory_mb"][name], 15, unit="MB"))
    # A tenth of what an awake node with a recipient took in 0.5.0.
    hourly = hourly_cpu_seconds(rounds, SLEEPING)
    goals.append(target(f"idle CPU time: {SLEEPING}", hourly, 10, unit="s an hour"))
    for name in (AWAKE, DEFAULT):
        rates = rounds["rate"][name], rounds["rate"][name + NO_RECIPIENT]
        what = f"idle CPU time: {name}"
        goals.append(ratio_target("one without a recipient", what, *rates, 1.3, unit="s an hour"))
    commands = rounds["command_seconds"]
    for name in (ONCE, ONCE_FRESH):
        seconds = commands[name], commands[CHECK]
        goals.append(ratio_target(CHECK, f"CPU time: {name}", *seconds, 1.5, unit="s"))
    delays = zip(rounds["delay_seconds"][SLEEPING], rounds["delay_seconds"][AWAKE], strict=True)
    added = [asleep - awake for asleep, awake in delays]
    return [*goals, target("start delay that --sleep adds to --fresh", added, 1, unit="s")]
