"""The result of reading a holiday source, such as an iCalendar file: its events."""

from dataclasses import dataclass, field
from datetime import date
from typing import NamedTuple

FIRST_YEAR, LAST_YEAR = 1900, 2200
MAX_DATES = 20_000  # the maximum number of dates in one import
_MAX_NAME = 200  # the length of CalendarEntry.summary


class Event(NamedTuple):
    """A named range of days, from ``first`` to ``last`` inclusive."""

    first: date
    last: date
    summary: str


@dataclass(slots=True)
class Listing:
    """The events that were read from a holiday source, by category ("" for none).

    ``notes`` describe anything that was left out. ``optional`` names the categories that are
    usually working days, such as observances.
    """

    categories: dict[str, set[Event]] = field(default_factory=dict)
    optional: set[str] = field(default_factory=set)
    notes: list[str] = field(default_factory=list)

    @property
    def events(self) -> list[Event]:
        """Return the distinct events of all categories in date order."""
        return sorted(set().union(*self.categories.values()))

    def add(self, first: date, last: date, name: str, category: str = "") -> None:
        """Add an event, with its name on one line and short enough to be stored."""
        event = Event(first, last, " ".join(name.split())[:_MAX_NAME])
        self.categories.setdefault(category, set()).add(event)
