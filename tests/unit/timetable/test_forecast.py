"""Counts per minute against a listing of the same timetables."""

import random
from datetime import datetime, timedelta

import pytest

from distcron_app.timetable import forecast
from distcron_app.timetable.kinds import CalendarInterval, Cron, Interval, Once, Timetable, Union
from tests import oracle
from tests.clock import utc
from tests.cost import at_most_calls

ZONES = ["Asia/Jakarta", "UTC", "America/New_York", "Australia/Lord_Howe", "Asia/Kathmandu"]
DAYS = [
    "2026-11-29T10:17:23",
    "2026-03-08T00:00",  # the gap of New York
    "2026-10-31T20:00",  # its fold
    "2026-04-04T10:00",  # the half-hour fold of Lord Howe
    "2026-10-03T10:00",  # and its gap
]


def counts(timetables: list[Timetable], start: datetime, hours: int = 24) -> list[int]:
    counter, tick = forecast.MinuteCounter(start, hours), timedelta(microseconds=1)
    for timetable in timetables:
        counter.add([forecast.Stretch(timetable, counter.start - tick, counter.end - tick)])
    return counter.counts()


def mixed(pick: random.Random, number: int) -> list[Timetable]:
    return [random_timetable(pick) for _ in range(number)]


def random_timetable(pick: random.Random) -> Timetable:
    zone = pick.choice(ZONES)
    kind = pick.random()
    if kind < 0.7:
        return Cron(
            expression=oracle.random_rule(pick), timezone=zone, fold=pick.choice(["first", "both"])
        )
    if kind < 0.8:
        anchor = utc("2026-03-08T05:00") + timedelta(seconds=pick.randrange(10**7))
        return Interval(seconds=pick.choice([7, 45, 60, 90, 300, 3600, 86_400]), anchor=anchor)
    if kind < 0.85:
        return Once(at=utc(pick.choice(DAYS)) + timedelta(seconds=pick.randrange(86_400)))
    if kind < 0.95:
        start = datetime(2026, 1, 31, pick.randrange(24), pick.randrange(60))  # noqa: DTZ001
        return CalendarInterval(every=1, unit="days", start=start, timezone=zone)
    return Union(tuple(Cron(expression=oracle.random_rule(pick), timezone=zone) for _ in range(2)))


@pytest.mark.tier("ci")
@pytest.mark.parametrize("start", DAYS)
def test_counts_match_a_listing_across_dst_transitions(start: str) -> None:
    timetables = mixed(random.Random(start), 120)
    first = utc(start).replace(second=0)
    expected = [0] * 1440
    for timetable in timetables:
        before = timedelta(microseconds=1)
        for at in timetable.between(first - before, first + timedelta(days=1) - before):
            expected[(at - first) // timedelta(minutes=1)] += 1
    assert counts(timetables, utc(start)) == expected


def test_first_minute_contains_the_start() -> None:
    hourly = Cron(expression="17 * * * *", timezone="UTC")
    found = counts([hourly, hourly], utc("2026-11-29T10:17:59.5"), hours=2)
    assert len(found) == 120
    assert [minute for minute, count in enumerate(found) if count] == [0, 60]
    assert sum(found) == 4


def test_no_timetable_gives_no_occurrence() -> None:
    assert counts([], utc("2026-11-29T10:17"), hours=1) == [0] * 60


@pytest.mark.parametrize("hours", [0, -1, 745])
def test_span_outside_its_limits_is_refused(hours: int) -> None:
    with pytest.raises(ValueError, match="1 to 744"):
        counts([], utc("2026-11-29T10:17"), hours=hours)


def test_naive_start_is_refused() -> None:
    with pytest.raises(ValueError, match="has no time zone"):
        counts([], datetime(2026, 1, 1))  # noqa: DTZ001


@pytest.mark.tier("ci")
def test_a_thousand_timetables_take_little_work() -> None:
    timetables = mixed(random.Random("speed"), 1000)
    counts(timetables, utc(DAYS[0]))  # parses the rules and reads the zones
    with at_most_calls(1_000_000):
        counts(timetables, utc(DAYS[0]))
