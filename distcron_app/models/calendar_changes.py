"""Notice calendars that changed without a new revision, as after ``loaddata`` or a restore."""

from collections.abc import Iterable
from typing import Any

from django.db.models import QuerySet

from distcron_app.database.bulk import inline_ids
from distcron_app.database.compiled import compiled
from distcron_app.database.digests import CombinedDigest, Digest
from distcron_app.models.calendars import Calendar
from distcron_app.models.timetables import clear_calendar_caches

# Maps a calendar's id to its content at the last check.
_checked: dict[int, tuple[Any, ...]] = {}


def forget_changed_calendars(calendar_ids: Iterable[int | None]) -> None:
    """Clear this process's calendar caches if any of these calendars has changed.

    Makes at most one query.
    """
    ids = frozenset(pk for pk in calendar_ids if pk is not None)
    if not ids:
        return
    current = {row[0]: row for row in _contents(ids).rows()}
    if not current.items() <= _checked.items():
        clear_calendar_caches()
        _checked.update(current)


@compiled
def _contents(ids: frozenset[int]) -> QuerySet[Any, Any]:
    entry = Digest("entries__id", "entries__first", "entries__last", "entries__summary")
    calendars = Calendar.objects.filter(pk__in=inline_ids(ids)).order_by()
    return calendars.values_list("pk", "timezone", "weekdays").annotate(days=CombinedDigest(entry))
