"""Read a schedule by key with a precompiled query. Compiling would dominate the request time."""

from typing import Any

from django.db.models import CharField, QuerySet

from distcron_app.database.compiled import Placeholder, compiled
from distcron_app.models import Schedule

_COLUMNS = [field.attname for field in Schedule._meta.concrete_fields]


def find_schedule(key: str) -> Schedule | None:
    """Return the schedule with this key, as the database's collation compares it, or None."""
    alias = Schedule.objects.db
    rows = _by_key(alias).rows(key=key)
    return Schedule.from_db(alias, _COLUMNS, rows[0]) if rows else None


@compiled
def _by_key(alias: str) -> QuerySet[Any, Any]:
    schedules = Schedule.objects.using(alias).filter(key=Placeholder("key", CharField()))
    return schedules.order_by().values_list(*_COLUMNS)
