"""Benchmark cron evaluation against croniter and cronsim.

    python -m benchmarks.timetable [--quick] [--rounds 5] [--starts 2000] [--schedules 100000]

Prints one JSON line. All times are thread CPU time.

- ``us_per_next``: finding the next time in America/New_York from random starts within a year,
  averaged over 11 expressions. distcron and croniter reuse the parsed expression but no results;
  cronsim has to parse on every call.
- ``seconds_of_all``: finding the next time of many schedules: cold, from a different start, and
  from the same start again (cached).
"""

import os
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from croniter import croniter
from cronsim import CronSim

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")

from benchmarks.figures import Target, machine, ratio_target, summary, target
from benchmarks.reporting import progress, read_options, report, show
from distcron_app.timetable import kinds
from distcron_app.timetable.kinds import Cron
from distcron_app.timetable.zones import tzdata_version

SEED = 1
ZONE = "America/New_York"
NOW = datetime(2026, 11, 29, 10, 17, tzinfo=UTC)
RULES = [
    "* * * * *",
    "*/5 * * * *",
    "0 0 * * *",
    "30 2 * * *",
    "0 9 * * 1-5",
    "30 4 1,15 * 5",
    "0 0 29 2 *",
    "0 0 * * 1#5",
    "0 0 L * *",
    "15,45 3-7/2,22 */3 * *",
    "0 */6 * * *",
]
POPULAR = [
    *["* * * * *", "*/5 * * * *", "*/10 * * * *", "*/15 * * * *", "*/30 * * * *", "0 * * * *"],
    *["0 */2 * * *", "0 */4 * * *", "0 */6 * * *", "0 */12 * * *", "0 0 * * *", "0 1 * * *"],
    *["0 2 * * *", "0 3 * * *", "0 6 * * *", "0 9 * * 1-5", "0 0 * * 0", "0 0 * * 1"],
    *["0 0 1 * *", "0 0 1 1 *", "0 9 * * 1", "0 8-18 * * 1-5", "*/5 9-17 * * 1-5"],
]
OTHER_ZONES = [
    *["Asia/Makassar", "Asia/Jayapura", "Asia/Singapore", "Asia/Tokyo", "Australia/Sydney"],
    *["Europe/London", "Europe/Berlin", "America/New_York"],
]


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 5, "starts": 2_000, "schedules": 100_000}, {"rounds": 1, "starts": 500}
    )
    environment = machine("croniter", "cronsim", tzdata=tzdata_version())
    rng = random.Random(SEED)
    starts = [NOW + timedelta(seconds=rng.randrange(365 * 86_400)) for _ in range(options.starts)]
    results: dict[str, list[float]] = {"distcron": [], "croniter": [], "cronsim": []}
    for number in range(1, options.rounds + 1):
        progress(f"round {number} of {options.rounds}")
        for name, us in side_by_side(starts).items():
            results[name].append(us)
    bulk = measure_schedules(list(random_schedules(rng, options.schedules)))
    us_per_next = {name: round(summary(each).median, 2) for name, each in results.items()}
    show("us per next", {name: {"median": us} for name, us in us_per_next.items()})
    report(
        "timetable",
        options,
        environment,
        {"us_per_next": us_per_next, "seconds_of_all": bulk},
        targets(results, options.schedules, bulk["again"]),
    )


def targets(results: Mapping[str, Sequence[float]], schedules: int, seconds: float) -> list[Target]:
    """Evaluate the targets, given the microseconds per call and the seconds for all schedules."""
    rates = {name: [1e6 / us for us in each] for name, each in results.items()}
    what = "next times"
    return [
        *(
            ratio_target(
                peer, what, rates["distcron"], rates[peer], limit, unit="/s", at_least=True
            )
            for peer, limit in (("croniter", 15), ("cronsim", 8))
        ),
        target(f"next times of {schedules:,} schedules", [seconds], 0.5, unit="s"),
    ]


def side_by_side(starts: Sequence[datetime]) -> dict[str, float]:
    """Return each library's microseconds per call."""
    local = [start.astimezone(ZoneInfo(ZONE)) for start in starts]
    sample = local[: max(1, len(local) // 10)]  # croniter is slow
    return {
        "distcron": mean_us(distcron_next, starts),
        "croniter": mean_us(croniter_next, sample),
        "cronsim": mean_us(cronsim_next, sample),
    }


def mean_us(
    prepare: Callable[[str], Callable[[datetime], object]], starts: Sequence[datetime]
) -> float:
    """Return the mean microseconds per call, using the best of three passes per expression."""
    total = 0.0
    for rule in RULES:
        next_after = prepare(rule)
        next_after(starts[0])
        total += min(time_calls(next_after, starts) for _ in range(3)) / len(starts)
    return total / len(RULES) * 1e6


def time_calls(next_after: Callable[[datetime], object], starts: Sequence[datetime]) -> float:
    """Return the CPU seconds needed to call ``next_after`` for every start."""
    kinds._next.cache_clear()
    started_at = time.thread_time()
    for start in starts:
        next_after(start)
    return time.thread_time() - started_at


def distcron_next(rule: str) -> Callable[[datetime], object]:
    """Return distcron's function. Every call is a cache miss, since the starts differ."""
    return Cron(expression=rule, timezone=ZONE).next_after


def croniter_next(rule: str) -> Callable[[datetime], object]:
    """Return croniter's next from an object that is parsed once."""
    parsed = croniter(rule, NOW)
    return lambda start: parsed.get_next(datetime, start_time=start)


def cronsim_next(rule: str) -> Callable[[datetime], object]:
    """Return cronsim's parse and next: its objects are bound to their start."""
    return lambda start: next(CronSim(rule, start))


def random_schedules(rng: random.Random, number: int) -> Iterator[Cron]:
    """Yield schedules: half popular rules, 40 % random daily or weekly, 10 % hourly."""
    for _ in range(number):
        share, minute = rng.random(), rng.randrange(60)
        if share < 0.5:
            rule = rng.choice(POPULAR)
        elif share < 0.9:
            weekday = rng.choice(["*", "*", str(rng.randrange(7))])
            rule = f"{minute} {rng.randrange(24)} * * {weekday}"
        else:
            rule = f"{minute} * * * *"
        yield Cron(expression=rule, timezone=random_zone(rng))


def random_zone(rng: random.Random) -> str:
    """Return a zone: 60 parts Jakarta, 15 UTC, 24 others."""
    share = rng.randrange(99)
    if share < 60:
        return "Asia/Jakarta"
    return "UTC" if share < 75 else rng.choice(OTHER_ZONES)


def measure_schedules(schedules: Sequence[Cron]) -> dict[str, float]:
    """Time the computation of every schedule's next run."""

    def all_next(at: datetime) -> float:
        started_at = time.thread_time()
        for schedule in schedules:
            schedule.next_after(at)
        return time.thread_time() - started_at

    results = {
        "first": all_next(NOW),
        "again": min(all_next(NOW + timedelta(minutes=later)) for later in range(1, 4)),
        "remembered": all_next(NOW + timedelta(minutes=3)),
    }
    return {name: round(seconds, 3) for name, seconds in results.items()}


if __name__ == "__main__":
    main()
