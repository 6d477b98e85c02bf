"""Holiday calendars."""

import random
from datetime import UTC, date, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from distcron_app.errors import TimetableError
from distcron_app.timetable.calendars import Excluding, Exclusions
from distcron_app.timetable.events import Event
from distcron_app.timetable.kinds import Cron, Once, Timetable
from distcron_app.timetable.rules import union
from tests import oracle
from tests.clock import utc
from tests.cost import at_most_calls
from tests.messages import assert_mentions
from tests.sizes import size
from tests.unit.timetable.scheduled_times import listed

NEW_YORK = "America/New_York"
WEEKEND = Exclusions(weekdays=frozenset({6, 7}), timezone=NEW_YORK)


def day(text: str) -> date:
    return date.fromisoformat(text)


def unnamed(first: str, last: str = "") -> Event:
    return Event(day(first), day(last or first), "")


class TestExclusions:
    CALENDAR = Exclusions(
        weekdays=frozenset({7}),
        timezone="Asia/Jakarta",
        events=(
            Event(day("2026-12-25"), day("2026-12-25"), "Natal"),
            unnamed("2026-12-26", "2027-01-02"),
        ),
    )

    @pytest.mark.parametrize(
        ("on", "reason"),
        [
            ("2026-12-25", "2026-12-25 is excluded: Natal"),
            ("2026-12-28", "2026-12-28 is excluded: 2026-12-26 to 2027-01-02"),
            ("2026-12-13", "2026-12-13 is excluded: every Sunday"),
            ("2026-12-19", ""),
            ("2027-01-04", ""),
        ],
    )
    def test_reason_names_the_matching_exclusion(self, on: str, reason: str) -> None:
        assert self.CALENDAR.excluded_day(day(on)) == reason
        assert self.CALENDAR.allows(day(on)) is (reason == "")

    def test_days_are_those_of_the_zone(self) -> None:
        assert self.CALENDAR.excluded(utc("2026-12-12T16:59")) == ""
        assert self.CALENDAR.excluded(utc("2026-12-12T17:00")) != ""

    def test_a_short_range_does_not_hide_a_long_one(self) -> None:
        found = Exclusions(
            events=(
                unnamed("2026-01-01", "2026-12-31"),
                unnamed("2026-02-01", "2026-02-02"),
                unnamed("2026-03-01", "2026-03-02"),
            )
        )
        assert not found.allows(day("2026-06-01"))
        assert found.allows(day("2027-01-01"))

    @pytest.mark.parametrize(
        ("given", "field", "terms"),
        [
            ({"weekdays": frozenset({0})}, "weekdays", ["'0'", "1", "7"]),
            ({"timezone": "Mars/Base"}, "timezone", ["Unknown", "'Mars/Base'"]),
        ],
    )
    def test_error_names_the_field(
        self, given: dict[str, object], field: str, terms: list[str]
    ) -> None:
        with pytest.raises(TimetableError) as caught:
            Exclusions(**given)  # type: ignore[arg-type]
        assert caught.value.field == field
        assert_mentions(caught.value, *terms)


class TestExcluding:
    DAILY = Cron(expression="0 9 * * *", timezone=NEW_YORK)

    @pytest.mark.parametrize(
        ("action", "expected"),
        [
            ("skip", ["2026-11-27T14:00", "2026-11-30T14:00"]),
            ("next", ["2026-11-27T14:00", "2026-11-30T14:00"]),
            ("previous", ["2026-11-27T14:00", "2026-11-30T14:00"]),
        ],
    )
    def test_daily_run_has_its_weekend(self, action: str, expected: list[str]) -> None:
        rule = Excluding(timetable=self.DAILY, exclusions=WEEKEND, action=action)
        assert listed(rule, "2026-11-27", "2026-12-01") == expected

    @pytest.mark.parametrize(
        ("action", "expected"),
        [
            ("skip", []),
            ("next", ["2026-11-02T14:00"]),
            ("previous", ["2026-10-30T13:00"]),
        ],
    )
    def test_monthly_run_moves_to_the_same_wall_time(
        self, action: str, expected: list[str]
    ) -> None:
        first = Cron(expression="0 9 1 * *", timezone=NEW_YORK)  # 1 November 2026 is a Sunday
        rule = Excluding(timetable=first, exclusions=WEEKEND, action=action)
        assert listed(rule, "2026-10-15", "2026-11-15") == expected

    def test_start_on_an_excluded_day_still_finds_moved_runs(self) -> None:
        saturday = Cron(expression="0 9 * * 6", timezone=NEW_YORK)
        rule = Excluding(timetable=saturday, exclusions=WEEKEND, action="next")
        assert rule.next_after(utc("2026-11-28T20:00")) == utc("2026-11-30T14:00")
        assert rule.next_after(utc("2026-11-29T20:00")) == utc("2026-11-30T14:00")
        assert rule.next_after(utc("2026-11-30T13:59")) == utc("2026-11-30T14:00")
        assert rule.next_after(utc("2026-11-30T14:00")) == utc("2026-12-07T14:00")

    def test_run_moved_into_a_gap_runs_right_after_it(self) -> None:
        saturday = Cron(expression="30 2 * * 6", timezone=NEW_YORK)
        free = Exclusions(events=(unnamed("2026-03-07"),), timezone=NEW_YORK)
        rule = Excluding(timetable=saturday, exclusions=free, action="next")
        assert rule.next_after(utc("2026-03-06")) == utc("2026-03-08T07:00")

    def test_run_moved_by_a_gap_keeps_its_intended_time(self) -> None:
        daily = Cron(expression="30 2 * * *", timezone=NEW_YORK)
        rule = Excluding(timetable=daily, exclusions=WEEKEND, action="next")
        assert listed(rule, "2026-03-07", "2026-03-10") == ["2026-03-09T06:30"]

    def test_run_moved_into_a_fold_runs_once(self) -> None:
        saturday = Cron(expression="30 1 * * 6", timezone=NEW_YORK)
        free = Exclusions(events=(unnamed("2026-10-31"),), timezone=NEW_YORK)
        rule = Excluding(timetable=saturday, exclusions=free, action="next")
        assert listed(rule, "2026-10-31", "2026-11-03") == ["2026-11-01T05:30"]

    def test_no_allowed_day_within_a_year_gives_no_time(self) -> None:
        years = Exclusions(events=(unnamed("2026-01-01", "2028-12-31"),))
        rule = Excluding(
            timetable=Once(at=utc("2026-11-29T10:00")), exclusions=years, action="next"
        )
        assert rule.next_after(utc("2026-01-01")) is None
        near = Excluding(
            timetable=Once(at=utc("2028-11-29T10:00")), exclusions=years, action="next"
        )
        assert near.next_after(utc("2026-01-01")) == utc("2029-01-01T10:00")

    def test_naive_datetime_is_refused(self) -> None:
        naive = datetime(2026, 1, 1)  # noqa: DTZ001
        with pytest.raises(ValueError, match="has no time zone"):
            WEEKEND.excluded(naive)
        with pytest.raises(ValueError, match="has no time zone"):
            Excluding(timetable=self.DAILY, exclusions=WEEKEND).next_after(naive)

    @pytest.mark.tier("ci")
    def test_excluding_all_days_gives_no_occurrences(self) -> None:
        never = Exclusions(weekdays=frozenset(range(1, 8)))
        for action in ("skip", "next", "previous"):
            rule = Excluding(timetable=self.DAILY, exclusions=never, action=action)
            with at_most_calls(1_000_000):
                assert rule.next_after(utc("2026-01-01")) is None
                assert rule.previous_before(utc("2026-01-01")) is None

    def test_minimum_and_maximum_dates_are_handled(self) -> None:
        for action in ("skip", "next", "previous"):
            rule = Excluding(timetable=self.DAILY, exclusions=WEEKEND, action=action)
            assert rule.next_after(datetime.max.replace(tzinfo=UTC)) is None
            assert rule.previous_before(datetime.min.replace(tzinfo=UTC)) is None
            assert rule.next_after(datetime.min.replace(tzinfo=UTC)) is not None
            assert rule.previous_before(datetime.max.replace(tzinfo=UTC)) is not None

    def test_unknown_action_is_refused(self) -> None:
        with pytest.raises(TimetableError, match="skip, next, previous"):
            Excluding(timetable=self.DAILY, exclusions=WEEKEND, action="later")


def moved_naively(
    base: Timetable, excluded: Exclusions, action: str, start: datetime, end: datetime
) -> list[datetime]:
    """Move each occurrence individually; for rules without a gap in the window only."""
    place = ZoneInfo(excluded.timezone)
    found = set()
    for at in base.between(start, end):
        local = at.astimezone(place)
        on, step = local.date(), timedelta(days=-1 if action == "previous" else 1)
        if excluded.allows(on):
            found.add(at)
            continue
        while action != "skip" and not excluded.allows(on):
            on += step
        if action != "skip":
            wall = datetime.combine(on, local.time(), tzinfo=place)  # fold=0, the first pass
            found.add(wall.astimezone(UTC))
    return sorted(found)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("zone", "middle"),
    [
        ("America/New_York", "2026-11-01"),
        ("Australia/Lord_Howe", "2026-04-05"),
        ("America/St_Johns", "2006-10-29"),  # the clock falls from 00:01 to 23:01
        ("America/Sao_Paulo", "2018-02-18"),  # from midnight to 23:00
        ("Asia/Jakarta", "2026-12-25"),
    ],
)
@pytest.mark.parametrize("action", ["skip", "next", "previous"])
def test_moved_occurrences_match_a_naive_implementation(
    zone: str, middle: str, action: str
) -> None:
    pick = random.Random(f"{zone} {action}")
    centre = utc(middle)
    for _ in range(size(3, full=12)):
        text = oracle.random_rule(pick)
        # A wildcard moves into both passes of a fold, which the comparison does not.
        while text[0] == "*" or (text.split()[1][0] == "*" and zone != "Asia/Jakarta"):
            text = oracle.random_rule(pick)
        base: Timetable = Cron(expression=text, timezone=zone)
        if pick.random() < 0.3:
            base = union([base, Cron(expression="7 0,11,22 * * *", timezone=zone)])
        around = [(centre + timedelta(days=offset)).date() for offset in range(-12, 12)]
        first = pick.choice(around)
        events = [Event(each, each, "") for each in pick.sample(around, 6)]
        events.append(Event(first, first + timedelta(days=pick.randint(0, 5)), ""))
        excluded = Exclusions(
            events=tuple(events),
            weekdays=frozenset(pick.sample(range(1, 8), pick.randint(0, 2))),
            timezone=zone,
        )
        rule = Excluding(timetable=base, exclusions=excluded, action=action)
        start, end = centre - timedelta(days=14), centre + timedelta(days=14)
        margin = timedelta(days=30)
        everything = moved_naively(base, excluded, action, start - margin, end + margin)
        expected = [at for at in everything if start < at <= end]
        found = list(rule.between(start, end))
        assert found == expected, (base, excluded)
        assert all(one < two for one, two in pairwise(found))
        assert rule.count(start, end) == len(expected)
        back = []
        before: datetime | None = end + timedelta(microseconds=1)
        while before and (before := rule.previous_before(before)) and before > start:
            back.append(before)
        assert back[::-1] == expected, (base, excluded)
