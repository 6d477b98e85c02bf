"""The forecast reads schedules as the scheduler does: one count for each occurrence."""

import itertools
import random
from collections import Counter
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from distcron_app.models import Calendar, Schedule
from distcron_app.queries.scheduling import forecast
from distcron_app.queries.scheduling.forecast import Agenda
from distcron_app.testing import frozen_clock
from tests.cost import at_most_calls
from tests.factories import make_schedule

pytestmark = pytest.mark.django_db

NOW = datetime(2090, 3, 5, 9, 17, 23, tzinfo=UTC)
START = NOW.replace(second=0)
MINUTE = timedelta(minutes=1)


def counts_by_iteration(schedule: Schedule, hours: int) -> list[int]:
    """Return the counts by iterating over the schedule's times."""
    found = [0] * (hours * 60)
    at = schedule.first_after(START - timedelta(seconds=1 + schedule.spread_seconds))
    left = None if schedule.max_runs is None else schedule.max_runs - schedule.runs_planned
    while at is not None and at < START + hours * 60 * MINUTE and left != 0:
        due_at = schedule.spread(at)
        if START <= due_at < START + hours * 60 * MINUTE and not schedule.excluded(at):
            found[(due_at - START) // MINUTE] += 1
            left = None if left is None else left - 1
        at = schedule.first_after(at)
    return found


@pytest.mark.parametrize(
    "values",
    [
        {"cron": "*/7 * * * *"},
        {"cron": "0 9 * * *\n*/20 10-12 * * *"},
        {"kind": "interval", "cron": "", "interval_seconds": 45, "interval_anchor": NOW},
        {"kind": "once", "cron": "", "run_at": NOW + timedelta(hours=3)},
        {"cron": "*/5 * * * *", "starts_at": NOW + timedelta(hours=2)},
        {"cron": "*/5 * * * *", "ends_at": NOW + timedelta(hours=2)},
        {"cron": "*/5 * * * *", "spread_seconds": 900, "spread_key": "tenant-7"},
        {"cron": "*/5 * * * *", "spread_seconds": 900, "spread_by": "random"},
        {"cron": "30 2 * * *", "gap": "skip", "timezone": "America/New_York"},
    ],
    ids=str,
)
def test_each_kind_is_counted_as_it_runs(values: dict[str, Any]) -> None:
    schedule = make_schedule(**{"timezone": "UTC"} | values)
    found = forecast.build_forecast(NOW, 24)
    assert list(found.counts) == counts_by_iteration(schedule, 24)
    assert found.total


def random_values(pick: random.Random, calendar: Calendar) -> dict[str, Any]:
    def soon() -> datetime:
        return NOW + timedelta(seconds=pick.randrange(1, 86_400), microseconds=pick.choice([0, 5]))

    seconds = pick.choice([45, 60, 77, 300, 5400])
    values: dict[str, Any] = pick.choice(
        [
            {"cron": pick.choice(["*/7 * * * *", "0 12 * * *", "0 9 * * *\n*/20 8-12 * * *"])},
            {"kind": "interval", "cron": "", "interval_seconds": seconds, "interval_anchor": NOW},
        ]
    )
    options = [
        {"starts_at": soon()},
        {"ends_at": soon() + timedelta(hours=1)},
        {"max_runs": pick.choice([1, 3, 200])},
        {"spread_seconds": pick.choice([30, 900]), "spread_by": pick.choice(["hashed", "random"])},
        {"calendar": calendar, "calendar_action": pick.choice(["skip", "skip", "next"])},
        {"state": "paused", "paused_until": soon()},
    ]
    for option in options:
        values |= option if pick.random() < 0.35 else {}
    return values


def due_times(schedule: Schedule, end: datetime) -> list[datetime]:
    found: list[datetime] = []
    at = schedule.first_after(schedule.paused_until or START)
    while at is not None and at < end and len(found) != schedule.max_runs:
        found += [] if schedule.excluded(at) else [schedule.spread(at)]
        at = schedule.first_after(at)
    return sorted(at for at in found if at < end)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("seed", range(4))
def test_counts_and_lists_agree_with_a_walk_for_combined_options(seed: int) -> None:
    pick, end = random.Random(seed), START + timedelta(hours=24)
    sundays = Calendar.objects.create(name="x", weekdays="7", timezone="Asia/Jakarta")
    with frozen_clock(START):
        made = [make_schedule(**random_values(pick, sundays)) for _number in range(30)]
    runs = sorted((at, each.pk) for each in made for at in due_times(each, end))
    since = NOW + timedelta(seconds=pick.randrange(40_000))
    until = since + timedelta(seconds=pick.randrange(40_000))

    found = forecast.build_forecast(NOW)
    agenda = Agenda(found.planned, since, until)

    minutes = Counter((at - START) // MINUTE for at, _pk in runs)
    assert list(found.counts) == [minutes[minute] for minute in range(1440)]
    assert found.schedules == len({pk for _at, pk in runs})
    chosen = [(at, pk) for at, pk in runs if since <= at < until]
    assert [(entry.at, *entry.schedules) for entry in agenda.by_run()] == chosen
    assert {entry.schedules[0]: entry.runs for entry in agenda.by_schedule()} == Counter(
        pk for _at, pk in chosen
    )


def test_a_five_second_schedule_starts_twelve_times_a_minute_after_its_pause() -> None:
    every = {"kind": "interval", "cron": "", "interval_seconds": 5, "interval_anchor": NOW}
    make_schedule(**every, state="paused", paused_until=START + 40 * MINUTE)

    found = forecast.build_forecast(NOW)

    assert list(found.counts) == [0] * 40 + [12] * 1400
    assert {(load.most, load.together) for load in found.loads()} == {(0, 0), (12, 1)}


def test_missed_runs_are_counted_at_the_end_of_the_pause() -> None:
    policy = {"on_resume": "misfire", "misfire": "run_all", "catchup_window_seconds": 3600}
    with frozen_clock(NOW):
        pause = {"state": "paused", "paused_until": START + 30 * MINUTE}
        make_schedule(cron="*/10 * * * *", max_runs=4, **policy, **pause)

    counts = forecast.build_forecast(NOW).counts

    assert {minute: count for minute, count in enumerate(counts) if count} == {30: 3, 33: 1}


@pytest.mark.tier("ci")
def test_frequent_schedules_are_counted_and_listed_without_walking_their_runs() -> None:
    holidays = Calendar.objects.create(name="x", weekdays="1", timezone="UTC")
    options = [{}, {"spread_seconds": 4}, {"calendar": holidays}, {"max_runs": 15_000}]
    for number, values in enumerate(options * 5):
        anchor = NOW - timedelta(seconds=number)
        make_schedule(kind="interval", interval_seconds=5, interval_anchor=anchor, **values)
    Schedule.objects.update(next_run_at=NOW)

    with at_most_calls(100_000):
        found = forecast.build_forecast(NOW)
        agenda = Agenda(found.planned, NOW, NOW + timedelta(hours=12))
        first = list(itertools.islice(agenda.by_run(), 50))

    assert (agenda.schedules, len(first)) == (20, 50)
    assert found.total > 300_000


def test_excluded_days_are_not_counted() -> None:
    make_schedule(
        cron="* * * * *", calendar=Calendar.objects.create(name="x", weekdays="7", timezone="UTC")
    )
    # 5 March 2090 is a Sunday, until midnight UTC.
    assert list(forecast.build_forecast(NOW, 24).counts) == [0] * (14 * 60 + 43) + [1] * (
        9 * 60 + 17
    )


def test_days_that_are_moved_are_counted_where_they_run() -> None:
    weekend = Calendar.objects.create(name="x", weekdays="7", timezone="UTC")
    make_schedule(cron="0 12 * * *", timezone="UTC", calendar=weekend, calendar_action="next")
    found = forecast.build_forecast(NOW, 48)
    assert found.busiest(9) == [(datetime(2090, 3, 6, 12, tzinfo=UTC), 1)]


def test_no_more_than_the_runs_that_are_left_are_counted() -> None:
    schedule = make_schedule(cron="* * * * *", timezone="UTC", max_runs=5)
    Schedule.objects.filter(pk=schedule.pk).update(runs_planned=2, next_run_at=START)
    assert list(forecast.build_forecast(NOW, 1).counts) == [1, 1, 1] + [0] * 57


@pytest.mark.parametrize("state", ["paused", "invalid", "exhausted"])
def test_only_active_schedules_count(state: str) -> None:
    schedule = make_schedule(cron="* * * * *")
    Schedule.objects.filter(pk=schedule.pk).update(state=state)
    found = forecast.build_forecast(NOW, 1)
    assert (found.total, found.schedules) == (0, 0)


def test_a_broken_row_does_not_stop_the_others() -> None:
    make_schedule(cron="* * * * *")
    broken = make_schedule()
    Schedule.objects.filter(pk=broken.pk).update(cron="gone", next_run_at=NOW)
    assert forecast.build_forecast(NOW, 1).total == 60


def test_hours_follow_the_clock_of_the_zone() -> None:
    make_schedule(cron="* * * * *")
    hours = forecast.build_forecast(NOW, 2).by_hour(ZoneInfo("Asia/Kolkata"))
    # 09:17 UTC is 14:47 in Kolkata: 13 minutes are left of that hour.
    assert hours == [
        (START, 13),
        (START + 13 * MINUTE, 60),
        (START + 73 * MINUTE, 47),
    ]


def test_an_hour_that_dst_repeats_is_two_hours() -> None:
    make_schedule(cron="* * * * *")
    fold = datetime(2090, 11, 5, 5, tzinfo=UTC)
    hours = forecast.build_forecast(fold, 2).by_hour(ZoneInfo("America/New_York"))
    assert hours == [(fold, 60), (fold + timedelta(hours=1), 60)]


def test_the_busiest_minutes_come_first_and_the_earlier_of_equal_ones() -> None:
    for _number in range(2):
        make_schedule(cron="30 10 * * *", timezone="UTC")
    make_schedule(cron="0 10,11,12 * * *", timezone="UTC")
    assert forecast.build_forecast(NOW).busiest(3) == [
        (datetime(2090, 3, 5, 10, 30, tzinfo=UTC), 2),
        (datetime(2090, 3, 5, 10, 0, tzinfo=UTC), 1),
        (datetime(2090, 3, 5, 11, 0, tzinfo=UTC), 1),
    ]


@pytest.mark.tier("ci")
def test_a_thousand_schedules_are_counted_by_one_query_with_little_work(
    django_assert_num_queries: Any,
) -> None:
    numbers = random.Random(7)
    zones = ("Asia/Jakarta", "America/New_York", "Australia/Lord_Howe", "UTC")
    Schedule.objects.bulk_create(
        Schedule(
            key=f"s{number}",
            name="x",
            job="project.demo.heartbeat",
            cron=f"{numbers.randrange(60)} {numbers.choice(('*', '*/2', '3', '8-17'))} * * *",
            timezone=numbers.choice(zones),
        )
        for number in range(1000)
    )
    forecast.build_forecast(NOW)  # parses the rules and reads the zones
    with at_most_calls(300_000), django_assert_num_queries(2):  # one is for maintenance mode
        found = forecast.build_forecast(NOW)
    assert found.schedules == 1000
