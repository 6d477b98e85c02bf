"""Bulk writes of calendars and their entries.

Nodes cache a calendar by its revision, so each write ends in ``Calendar.save()``, which
changes the revision and replans the schedules.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from django.apps import apps

from distcron_app.db import atomic
from distcron_app.models.base import PrimaryQuerySet
from distcron_app.models.fields import from_dump

if TYPE_CHECKING:
    from distcron_app.models.calendars import Calendar, CalendarEntry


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
