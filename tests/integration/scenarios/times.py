"""The manual's rules for scheduled times: each kind of schedule, DST and holidays."""

import functools
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

lazy from tests.integration.scenarios.values import Schedule

TICK = timedelta(microseconds=1)
SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)
DAY = timedelta(days=1)
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

# Nine minutes after each start, the clocks change in DST_ZONE and a day begins in HOLIDAY_ZONE.
STARTS = (datetime(2090, 3, 26, 0, 51, tzinfo=UTC), datetime(2090, 10, 29, 0, 51, tzinfo=UTC))
DST_ZONE = "Europe/London"
HOLIDAY_ZONE = "Atlantic/Cape_Verde"
# The excluded days of each calendar.
HOLIDAYS = {
    "ending": [start.date() - DAY for start in STARTS],
    "beginning": [start.date() for start in STARTS],
}


@dataclass(frozen=True)
class Cron:
    """These minutes of the first three hours of each day."""

    minutes: tuple[int, ...]

    def __str__(self) -> str:
        return f"{','.join(map(str, self.minutes))} 0-2 * * *"

    def on(self, day: date) -> list[time]:
        return [time(hour, minute) for hour in range(3) for minute in self.minutes]


@dataclass(frozen=True)
class Dates:
    """Every few days, weeks or months from a local time."""

    every: int
    unit: str
    first: datetime

    def on(self, day: date) -> list[time]:
        first = self.first.date()
        count, rest = divmod((day - first).days, 7 if self.unit == "weeks" else 1)
        if self.unit == "months":
            count = (day.year - first.year) * 12 + day.month - first.month
            rest = day.day - first.day
        return [] if rest or count < 0 or count % self.every else [self.first.time()]


# A timedelta is an interval, a datetime a one-off, and None a follower.
When = timedelta | datetime | Cron | Dates | None


def between(schedule: Schedule, after: datetime, until: datetime) -> list[datetime]:
    """Return the scheduled times in (after, until], including those that a holiday skips."""
    after = max(after, (schedule["starts_at"] or after) - TICK)
    until = min(until, schedule["ends_at"] or until)
    return _moved(schedule, after, until)


def default_window(schedule: Schedule, oldest: datetime) -> timedelta:
    """Return the catch-up window. The period is that of the two times after the oldest due one."""
    for length in (60 * MINUTE, 4 * DAY):
        times = _moved(schedule, oldest, oldest + length)
        times = [at for at in times if not is_holiday(schedule, at)]
        if len(times) > 1:
            return min(max(times[1] - times[0], 5 * MINUTE), DAY)
    return DAY


def _moved(schedule: Schedule, after: datetime, until: datetime) -> list[datetime]:
    times = _unmoved(schedule, after, until)
    if shift := {"next": DAY, "previous": -DAY}.get(schedule["calendar_action"]):
        others = _unmoved(schedule, after - shift, until - shift)
        moved = {at + shift for at in others if is_holiday(schedule, at)}
        return sorted(moved.union(at for at in times if not is_holiday(schedule, at)))
    return times


def is_holiday(schedule: Schedule, at: datetime) -> bool:
    name = schedule["calendar"]
    return bool(name) and at.astimezone(ZoneInfo(HOLIDAY_ZONE)).date() in HOLIDAYS[name]


def _unmoved(schedule: Schedule, after: datetime, until: datetime) -> list[datetime]:
    when = schedule.when
    if isinstance(when, timedelta):
        first = after - (after - schedule["interval_anchor"]) % when + when
        return [first + count * when for count in range((until - first) // when + 1)]
    if isinstance(when, Cron | Dates):
        days = (after.date() + count * DAY for count in range((until - after).days + 3))
        rules = (schedule["timezone"], schedule["gap"], schedule["fold"])
        return [at for day in days for at in _instants(when, day, *rules) if after < at <= until]
    return [when] if when and after < when <= until else []


@functools.cache
def _instants(when: Cron | Dates, day: date, zone: str, gap: str, fold: str) -> list[datetime]:
    instants = set()
    for time_of_day in when.on(day):
        local = datetime.combine(day, time_of_day, ZoneInfo(zone))
        first, second = (local.replace(fold=each).astimezone(UTC) for each in (0, 1))
        if first <= second:
            instants |= {"first": {first}, "second": {second}, "both": {first, second}}[fold]
        elif gap == "shift":
            instants.add(first.replace(minute=0))
    return sorted(instants)
