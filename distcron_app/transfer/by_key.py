"""Read and write batches of schedules that are given by key."""

from collections.abc import Callable, Collection, Sequence

from django.core.exceptions import ValidationError
from django.db import DatabaseError, IntegrityError

from distcron_app.database.error_kinds import is_rejection
from distcron_app.models import Schedule
from distcron_app.models.schedule_batches import in_transaction, load_calendars, lock_schedules
from distcron_app.transfer.values import comparable


def read_by_key(keys: Collection[str], *, lock: bool) -> dict[str, Schedule]:
    """Return the schedule for each key, as the database matches keys. MySQL ignores case."""
    found = Schedule.objects.filter(key__in=keys).order_by()
    if lock:
        # Lock the rows by primary key, not through the index on "key". On MySQL, transactions that
        # lose a race to insert a key hold a shared lock on its index entry, and would deadlock if
        # they upgraded that lock.
        rows = lock_schedules(found.values_list("pk", flat=True))
    else:
        rows = list(found)
        load_calendars(rows)
    by_key = {comparable(row.key): row for row in rows}
    matched = {key: by_key[name] for key in keys if (name := comparable(key)) in by_key}
    # A collation may also ignore accents and trailing spaces. If some rows are still unmatched, ask
    # the database which key each belongs to.
    if others := {row.pk: row for row in set(rows).difference(matched.values())}:
        for key in set(keys).difference(matched):
            if row := others.get(found.filter(key=key).values_list("pk", flat=True).first() or 0):
                matched[key] = row
    return matched


def write_in_parts[T, R](
    items: Sequence[T],
    write: Callable[[Sequence[T]], list[R]],
    refuse: Callable[[T, DatabaseError | ValidationError], R],
    *,
    is_retry: bool = False,
) -> list[R]:
    """Call ``write`` in a transaction, or on ever smaller parts if an item is rejected.

    A single item that the database or a project's signal receiver rejects is passed to ``refuse``.
    ``write`` must reread its rows, since another transaction may have just created one of them.
    """
    try:
        return in_transaction(lambda: write(items))
    except (DatabaseError, ValidationError) as error:
        if isinstance(error, DatabaseError) and not is_rejection(error):
            raise
        if len(items) == 1 and (is_retry or not isinstance(error, IntegrityError)):
            return [refuse(items[0], error)]
    if len(items) == 1:
        return write_in_parts(items, write, refuse, is_retry=True)
    halves = items[: len(items) // 2], items[len(items) // 2 :]
    return [result for half in halves for result in write_in_parts(half, write, refuse)]
