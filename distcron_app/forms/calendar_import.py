"""The preview of a calendar import, in which the user selects the events to keep.

The events are kept in a signed form field, so that any web server can handle the confirmation.
Nothing is saved until then, not even the calendar.
"""

from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import date
from typing import Any

from django.conf import settings
from django.core import signing
from django.utils.translation import gettext as _

from distcron_app.timetable.events import Event, Listing

_SALT = "distcron.calendar-import"
_MAX_CHOICES = 900
_OTHER_FIELDS = 10


@dataclass(frozen=True, slots=True)
class _Choice:
    """One checkbox in the preview, with the events of one category that it selects.

    The events share the ``label``, which is normally their name; see ``PendingImport.of()``.
    """

    category: str
    label: str
    is_suggested: bool
    events: list[Event]


@dataclass(frozen=True, slots=True)
class PendingImport:
    """The events of a calendar import that await the user's confirmation."""

    choices: list[_Choice]
    notes: list[str]

    @classmethod
    def of(cls, listing: Listing, other_inputs: int) -> PendingImport:
        """Build the preview from the events in ``listing``, with one checkbox per event name.

        If that would exceed the limit on form fields, use one checkbox per year, or else per
        category.
        """
        limit = settings.DATA_UPLOAD_MAX_NUMBER_FIELDS
        allowed = limit - other_inputs - _OTHER_FIELDS if limit else _MAX_CHOICES
        labels: tuple[Callable[[Event], str], ...] = (
            lambda event: event.summary or _days(event),
            lambda event: str(event.first.year),
            lambda event: _("All events"),
        )
        for label in labels:
            choices = _grouped(listing, label)
            if len(choices) <= min(allowed, _MAX_CHOICES):
                break
        return cls(choices, listing.notes)

    @classmethod
    def load(cls, token: str) -> PendingImport:
        """Return the import that ``dump()`` signed, or raise BadSignature."""
        rows, notes = signing.loads(token, salt=_SALT)
        day = date.fromordinal
        choices = [
            _Choice(
                category, label, suggested, [Event(day(a), day(b), name) for a, b, name in days]
            )
            for category, label, suggested, days in rows
        ]
        return cls(choices, notes)

    def dump(self) -> str:
        """Return the signed value of the hidden form field."""
        rows = [
            (
                choice.category,
                choice.label,
                choice.is_suggested,
                [
                    (first.toordinal(), last.toordinal(), name)
                    for first, last, name in choice.events
                ],
            )
            for choice in self.choices
        ]
        return signing.dumps((rows, self.notes), salt=_SALT, compress=True)

    @property
    def last_day(self) -> date:
        """Return the last day of any event."""
        return max(event.last for choice in self.choices for event in choice.events)

    def selected(self, values: Collection[str]) -> list[Event]:
        """Return the distinct events of the checkboxes with these values."""
        chosen = (choice for index, choice in enumerate(self.choices) if str(index) in values)
        return sorted({event for choice in chosen for event in choice.events})

    def sections(self, today: date) -> list[tuple[str, list[dict[str, Any]]]]:
        """Return the table rows of each category, the next event first and past ones last."""
        sections = defaultdict(list)
        for index, choice in enumerate(self.choices):
            upcoming = [_days(event) for event in choice.events if event.last >= today]
            past = [_days(event) for event in reversed(choice.events) if event.last < today]
            row = {"value": str(index), "choice": choice, "is_past": not upcoming}
            sections[choice.category].append(row | {"dates": upcoming + past})
        return [
            (category, sorted(rows, key=lambda row: (row["is_past"], row["dates"])))
            for category, rows in sections.items()
        ]


def _grouped(listing: Listing, label: Callable[[Event], str]) -> list[_Choice]:
    groups = defaultdict(list)
    for category in sorted(listing.categories, key=lambda name: (name in listing.optional, name)):
        for event in sorted(listing.categories[category]):
            groups[category, label(event)].append(event)
    return [
        _Choice(category, text, category not in listing.optional, events)
        for (category, text), events in groups.items()
    ]


def _days(event: Event) -> str:
    return str(event.first) if event.first == event.last else f"{event.first} – {event.last}"
