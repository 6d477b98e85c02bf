"""Note the schedules that a node's code defines, but that no sync has created or restored.

Only a node knows the code that it runs, so it stores them in ``Node.unsynced`` when it starts.
``queries.unsynced`` decides which of them are stalls.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TypedDict

from distcron_app.conf import current_environment
from distcron_app.database.instants import database_now
from distcron_app.database.rejections import escaped
from distcron_app.jobs.defined import all_definitions
from distcron_app.models import Node, Schedule

# Every page reads the rows of the nodes.
_MAX_ENTRIES = 100
_FIELDS = ("queue", "notify", "notify_on")


class Entry(TypedDict):
    """One value of ``Node.unsynced``. ``fields`` has what an alert needs if there is no row."""

    fields: dict[str, str]
    # The value of ``gaps()``, which shows whether a sync has happened since.
    gap: str
    # When a node first found this gap, in ISO 8601.
    since: str


def find_unsynced() -> dict[str, Entry]:
    """Return this process's value for ``Node.unsynced``. No query if the code defines nothing."""
    environment, defined = current_environment(), {}
    for key, job, definition in all_definitions():
        columns = definition.columns
        if environment.runs(str(columns.get("environments") or "")):
            fields = {name: escaped(str(columns[name])) for name in _FIELDS if columns.get(name)}
            defined[key] = fields | {"job": job.name}
    found = gaps(defined)
    if not found:
        return {}
    # A restart, a wake or the next --once process must not start the deploy allowance again.
    previous = Node.objects.scheduling().here().order_by("-heartbeat_at").first()
    earlier = (previous and previous.unsynced) or {}
    now, entries = database_now().isoformat(), {}
    for key in sorted(found)[:_MAX_ENTRIES]:
        is_known = key in earlier and earlier[key]["gap"] == found[key]
        since = earlier[key]["since"] if is_known else now
        entries[key] = Entry(fields=defined[key], gap=found[key], since=since)
    return entries


def gaps(keys: Collection[str]) -> dict[str, str]:
    """Return the keys that only a sync would make run.

    The value is "" if the schedule does not exist, or else the time when a sync of other code
    paused it. A schedule that a user has paused is left out.
    """
    stored = Schedule.objects.only("key", "state", "state_at", "left_code_at").order_by()
    rows = stored.in_bulk(list(keys), field_name="key")
    found = {}
    for key in keys:
        if key not in rows:
            found[key] = ""
        elif rows[key].is_paused_by_code:
            found[key] = str(rows[key].left_code_at.timestamp())
    return found
