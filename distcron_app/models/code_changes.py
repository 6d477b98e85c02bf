"""Compare a definition in code with its stored schedule, for the sync and for the nodes."""

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from distcron_app.database.exact_json import same_value
from distcron_app.models.schedules import Schedule


def changed_fields(stored: Schedule, defined: Schedule, names: Iterable[str]) -> tuple[str, ...]:
    """Return those of these fields whose value in code has changed since the last sync."""
    code_values, changed = stored.code_values, []
    for name in names:
        column = "calendar_id" if name == "calendar" else name
        synced = code_values.get(name, getattr(stored, column))
        if not same_value(synced, getattr(defined, column)):
            changed.append(name)
    return tuple(changed)


def split_calendar_start(columns: dict[str, Any]) -> None:
    """Replace a definition's ``calendar_start`` with the two fields that store it."""
    start = columns.pop("calendar_start", None)
    if isinstance(start, datetime):
        columns["calendar_date"], columns["calendar_time"] = start.date(), start.time()
