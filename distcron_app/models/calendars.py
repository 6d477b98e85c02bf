"""Holiday calendars: days on which schedules do not run.

Nodes cache a calendar by its revision, so each write, even in bulk, ends in ``Calendar.save()``,
which changes the revision and replans the schedules.
"""

import contextlib
import functools
import uuid
from collections.abc import Iterable, Iterator
from datetime import date, datetime, timedelta
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ValidationError
from django.db import models
from django.db.models import Q

from distcron_app.database.connection import atomic
from distcron_app.database.serialization import calling_serializer
from distcron_app.errors import TimetableError
from distcron_app.models.base import PrimaryModel, PrimaryQuerySet
from distcron_app.models.fields import KeptId, from_dump, to_dump
from distcron_app.models.relations import related_rows
from distcron_app.models.zones import zone_or_default
from distcron_app.text.language import WEEKDAYS_ABBR
from distcron_app.text.language import gettext_lazy as _
lazy from distcron_app.timetable import calendars as calendar_rules
lazy from distcron_app.timetable import events as calendar_events
lazy from distcron_app.timetable import zones

_EXPIRY_NOTICE = timedelta(days=30)


class CalendarQuerySet(PrimaryQuerySet["Calendar"]):
    """A queryset whose bulk writes change the calendars' revisions and replan their schedules."""

    def get_by_natural_key(self, name: str) -> Calendar:
        return self.filter(name=name).first() or self.get(name=from_dump(name))

    def update(self, **values: Any) -> int:
        with _revising(self.db, self.values_list("pk", flat=True)):
            return super().update(**values)

    def bulk_create(self, objs: Iterable[Calendar], *args: Any, **options: Any) -> list[Calendar]:
        calendars = list(objs)
        existing = self.filter(name__in=[each.name for each in calendars])
        ids = [*existing.values_list("pk", flat=True), *(each.pk for each in calendars)]
        with _revising(self.db, ids):
            return super().bulk_create(calendars, *args, **options)


class CalendarEntryQuerySet(PrimaryQuerySet["CalendarEntry"]):
    """A queryset whose bulk writes also save the calendars that the entries belong to.

    Saving a calendar makes its schedules recompute their next run.
    """

    def get_by_natural_key(self, name: str, first: str, last: str, summary: str) -> CalendarEntry:
        # No constraint forbids duplicate entries, so return the first match instead of using get().
        same = self.filter(calendar__name=name, first=first, last=last, summary=summary)
        return same.earliest("pk")

    def update(self, **values: Any) -> int:
        owners = dict(self.values_list("pk", "calendar"))
        with _revising(self.db, owners.values()) as ids:
            count = super().update(**values)
            if values.keys() & {"calendar", "calendar_id"}:
                moved = self.model.objects.using(self.db).in_bulk(owners)
                ids.update(entry.calendar_id for entry in moved.values())
        return count

    def bulk_create(
        self, objs: Iterable[CalendarEntry], *args: Any, **options: Any
    ) -> list[CalendarEntry]:
        with _revising(self.db, ()) as ids:
            entries = super().bulk_create(list(objs), *args, **options)
            ids.update(entry.calendar_id for entry in entries)
        return entries

    def delete(self) -> tuple[int, dict[str, int]]:
        with _revising(self.db, self.values_list("calendar", flat=True)):
            return super().delete()

    delete.queryset_only = True  # type: ignore[attr-defined]


@contextlib.contextmanager
def _revising(alias: str, calendar_ids: Iterable[int]) -> Iterator[set[int]]:
    """Run the block in a transaction, and then give the affected calendars a new revision.

    Yields a set of ``calendar_ids``, to which the block may add more ids.
    """
    with atomic(using=alias):
        ids = set(calendar_ids)
        yield ids
        calendars = apps.get_model("distcron", "Calendar").objects.using(alias)
        for calendar in calendars.filter(pk__in=ids).order_by("pk"):
            calendar.save(update_fields=["revision"])


def default_timezone() -> str:
    """Return the project's ``TIME_ZONE``."""
    return settings.TIME_ZONE


class Calendar(PrimaryModel):
    """A named set of excluded days: weekdays, and entries of one day or a range."""

    id = KeptId(auto_created=True, primary_key=True, verbose_name="ID")
    name = models.CharField(_("name"), max_length=100, unique=True)
    timezone = models.CharField(
        _("time zone"),
        max_length=64,
        blank=True,
        help_text=_("Leave blank to use each schedule's own time zone."),
    )
    weekdays = models.CharField(
        _("excluded weekdays"),
        max_length=13,
        blank=True,
        help_text=_("Monday is 1, Sunday is 7; for example 6,7 for weekends."),
    )
    # Changes on every save, which invalidates the nodes' caches.
    revision = models.UUIDField(default=uuid.uuid4, editable=False)

    objects = CalendarQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("holiday calendar")
        verbose_name_plural = _("holiday calendars")
        ordering = ["name"]

    def __str__(self) -> str:
        return self.name

    def save(self, *args: Any, **options: Any) -> None:
        """Save the calendar with a new revision, and recompute its schedules' next runs."""
        if options.get("update_fields"):
            options["update_fields"] = {*options["update_fields"], "revision"}
        with atomic():
            self.revision = uuid.uuid4()
            super().save(*args, **options)
            self.schedules.replan_active()

    def natural_key(self) -> tuple[str]:
        return (to_dump(self.name, calling_serializer()),)

    def clean(self) -> None:
        """Validate the time zone and the weekdays."""
        problems: dict[str, Any] = {}
        try:
            self.timezone = self.timezone and zones.parse_zone(self.timezone)
        except TimetableError as error:
            problems["timezone"] = [error.message]
        try:
            self.weekday_numbers()
        except ValueError:
            problems["weekdays"] = [
                _(
                    "Invalid weekdays %(given)r. Enter numbers from 1 to 7 separated by "
                    "commas, for example 6,7."
                )
                % {"given": self.weekdays}
            ]
        if problems:
            raise ValidationError(problems)

    def weekday_numbers(self) -> frozenset[int]:
        """Return the excluded weekdays, Monday = 1. Raise ValueError for anything else."""
        numbers = frozenset(int(part) for part in self.weekdays.split(",") if part.strip())
        if not numbers <= set(range(1, 8)):
            raise ValueError(self.weekdays)
        return numbers

    def get_weekdays_display(self) -> str:
        """Return the names of the excluded weekdays."""
        days = WEEKDAYS_ABBR.items()
        return ", ".join(str(name) for index, name in days if str(index + 1) in self.weekdays)

    def day_of(self, at: datetime) -> date:
        """Return the date of ``at`` in the calendar's time zone.

        If it has none or an invalid one, the project's is used.
        """
        return at.astimezone(zone_or_default(self.timezone)).date()

    def is_expiring(self, last_day: date | None, now: datetime) -> bool:
        """Return whether ``last_day``, the last listed holiday, is past or under 30 days away.

        A calendar that excludes only weekdays has no last day, and never expires.
        """
        return last_day is not None and last_day < self.day_of(now) + _EXPIRY_NOTICE

    def expiry_warning(self, now: datetime) -> str:
        """Return a warning if the calendar is running out of dates, or "". One query."""
        last_day = self.entries.aggregate(day=models.Max("last"))["day"]
        if not self.is_expiring(last_day, now):
            return ""
        message = _("The calendar “%(name)s” has no dates after %(day)s. Add the next holidays.")
        return message % {"name": self.name, "day": last_day}

    def date_warning(self, at: datetime, timezone: str) -> str:
        """Return a warning if the date of ``at`` differs between two time zones, or "".

        The zones are the calendar's and ``timezone``, which is the schedule's.
        """
        if not self.timezone or self.day_of(at) == at.astimezone(zone_or_default(timezone)).date():
            return ""
        message = _(
            "At this time of day, the date is different in the calendar “%(name)s” (%(zone)s). "
            "To use the schedule's date, clear the calendar's time zone."
        )
        return message % {"name": self.name, "zone": self.timezone}

    def add_entries(self, events: Iterable[calendar_events.Event]) -> int:
        """Store the events that the calendar does not have yet, and return their number."""
        known = set(self.entries.values_list("first", "last", "summary"))
        rows = [
            CalendarEntry(calendar=self, first=first, last=last, summary=summary[:200])
            for first, last, summary in events
            if (first, last, summary[:200]) not in known
        ]
        return len(CalendarEntry.objects.bulk_create(rows, batch_size=500))

    def replace_entries(self, events: Iterable[calendar_events.Event]) -> int:
        """Replace the entries with ``events``, and return the number of events.

        An old entry is kept if a foreign key in the project's own models protects it, or if
        deleting it would cascade to the project's rows.
        """
        with atomic():
            # Use a plain queryset, so that schedules are not replanned while the calendar is empty.
            entries: models.QuerySet[CalendarEntry] = models.QuerySet(CalendarEntry)
            stored = entries.filter(calendar=self)
            related = related_rows(CalendarEntry, list(stored.values_list("pk", flat=True)))
            kept = [pk for pk, each in related.items() if each.deleted or each.protecting]
            known = set(stored.filter(pk__in=kept).values_list("first", "last", "summary"))
            stored.exclude(pk__in=kept).delete()
            rows = [
                CalendarEntry(calendar=self, first=first, last=last, summary=summary[:200])
                for first, last, summary in events
            ]
            new = [row for row in rows if (row.first, row.last, row.summary) not in known]
            entries.bulk_create(new, batch_size=500)
            self.save()
        return len(rows)


class CalendarEntry(PrimaryModel):
    """One excluded day, or all days from the first to the last."""

    calendar = models.ForeignKey(
        Calendar, on_delete=models.CASCADE, related_name="entries", verbose_name=_("calendar")
    )
    first = models.DateField(_("first day"))
    last = models.DateField(_("last day"))
    summary = models.CharField(_("name"), max_length=200, blank=True)

    objects = CalendarEntryQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("excluded day")
        verbose_name_plural = _("excluded days")
        ordering = ["first", "last"]
        constraints = [
            models.CheckConstraint(
                name="distcron_calendarentry_order", condition=Q(last__gte=models.F("first"))
            )
        ]

    def __str__(self) -> str:
        days = str(self.first) if self.first == self.last else f"{self.first} – {self.last}"
        return f"{days} {self.summary}".strip()

    def save(self, *args: Any, **options: Any) -> None:
        """Save the entry and replan the schedules of its calendar."""
        super().save(*args, **options)
        self.calendar.save()

    def natural_key(self) -> tuple[str, str, str, str]:
        return self.calendar.name, str(self.first), str(self.last), self.summary

    def delete(self, *args: Any, **options: Any) -> tuple[int, dict[str, int]]:
        """Delete the entry and replan the schedules of its calendar."""
        deleted = super().delete(*args, **options)
        self.calendar.save()
        return deleted

    def clean(self) -> None:
        """Reject a range that ends before it starts."""
        if self.first and self.last and self.last < self.first:
            raise ValidationError({"last": [_("The last day must not be before the first day.")]})


@functools.lru_cache(maxsize=256)
def stored_days(calendar_id: int, revision: uuid.UUID) -> dict[str, Any]:
    """Return a calendar as the arguments of ``Exclusions``. Two queries, cached by ``revision``."""
    calendar = Calendar.objects.get(pk=calendar_id)
    rows = calendar.entries.values_list("first", "last", "summary")
    return {
        "weekdays": calendar.weekday_numbers(),
        "timezone": calendar.timezone,
        "events": tuple(calendar_events.Event(*row) for row in rows),
    }


@functools.lru_cache(maxsize=1024)
def exclusions_of(
    calendar_id: int, revision: uuid.UUID, timezone: str
) -> calendar_rules.Exclusions:
    """Return the days that a calendar excludes for a schedule in ``timezone``."""
    days = stored_days(calendar_id, revision)
    days = days if days["timezone"] else {**days, "timezone": timezone}
    return calendar_rules.Exclusions(**days)
