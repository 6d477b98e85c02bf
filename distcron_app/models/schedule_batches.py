"""Lock and save many schedules like ``Schedule.save()``, in a fixed number of statements."""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from django.db import OperationalError
from django.db.models import prefetch_related_objects

from distcron_app.database import instances
from distcron_app.database.bulk import batches, inline_ids
from distcron_app.database.connection import atomic, connection
from distcron_app.database.error_kinds import is_deadlock
from distcron_app.database.instants import database_now
from distcron_app.models import replanning
from distcron_app.models.schedules import Schedule
from distcron_app.models.wakeups import wake_nodes_on_commit

# Keep transactions short, because nodes give up after waiting a second for a locked row.
ROWS_PER_TRANSACTION = 200
_MAX_DEADLOCKS = 10


class Save(NamedTuple):
    """A schedule to save with ``store_rows()``.

    ``stored`` is an unedited copy of its locked row, or None if the schedule is new. ``fields`` is
    passed as ``update_fields``.
    """

    schedule: Schedule
    stored: Schedule | None
    fields: Collection[str] | None


def in_transaction[R](write: Callable[[], R]) -> R:
    """Call ``write`` in a transaction, and retry after a deadlock.

    On MySQL and MariaDB, transactions that wait to insert the same key deadlock if the first one
    rolls back. There is no retry inside a transaction of the caller.
    """
    retries = _MAX_DEADLOCKS if connection.get_autocommit() else 0
    while True:
        try:
            with atomic():
                return write()
        except OperationalError as error:
            if not (retries and is_deadlock(error)):
                raise
            retries -= 1


def lock_schedules(ids: Iterable[int]) -> list[Schedule]:
    """Lock schedules in primary key order, as claims do. Deleted ones are left out."""
    rows = Schedule.objects.select_for_update().order_by("pk")
    locked = [row for part in batches(sorted(ids)) for row in rows.filter(pk__in=inline_ids(part))]
    load_calendars(locked)
    return locked


def load_calendars(schedules: Iterable[Schedule]) -> None:
    """Load the schedules' calendars in one query. A join would lock the calendars too."""
    prefetch_related_objects([each for each in schedules if each.calendar_id], "calendar")


def store_rows(saves: Sequence[Save]) -> None:
    """Save and replan schedules in the caller's transaction. Nodes are woken on commit."""
    if not instances.is_batch([each.schedule for each in saves]):
        for each in saves:
            each.schedule.save(update_fields=each.fields)
        return
    now = database_now()
    history = replanning.History([each.schedule for each in saves])
    new, edited = [], []
    for schedule, stored, fields in saves:
        schedule.normalize_timing()
        if stored is None:
            schedule.prepare_insert(now)
            new.append(schedule)
        else:
            written = schedule.prepare_update(stored, fields, now, history, schedule.calendar)
            edited.append(instances.Update(schedule, stored, written))
    history.write()
    instances.update(edited)
    instances.insert(new, unique="key")
    replanning.record_missed_one_offs(new, now)
    wake_nodes_on_commit()
