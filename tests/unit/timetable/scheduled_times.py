"""The times of a timetable, as text that a test can compare."""

from distcron_app.timetable.kinds import Timetable
from tests.clock import utc


def listed(rule: Timetable, start: str, end: str) -> list[str]:
    return [f"{at:%Y-%m-%dT%H:%M}" for at in rule.between(utc(start), utc(end))]
