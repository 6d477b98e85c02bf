"""Find the schedules that are defined in a node's code, but are not stored as defined.

Only a node knows the code that it runs, so it stores these schedules in ``Node.unsynced``.
``queries.monitoring.unsynced`` decides which of them are stalls.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Mapping
from typing import Any, TypedDict

from distcron_app.conf import current_environment
from distcron_app.database.instants import database_now
from distcron_app.database.rejections import escaped
from distcron_app.jobs.defined import all_definitions
from distcron_app.models import Node, Schedule
from distcron_app.models.normalization import normalized

# The state of a schedule that has no row.
MISSING = ""
# Limit the size of ``Node.unsynced``, because every page reads the rows of the nodes.
_MAX_ENTRIES = 100
_ALERT_FIELDS = ("name", "queue", "notify", "notify_on", "owner", "runbook_url")
# The timing fields to compare. Dates are left out, because a definition may compute a different one
# each time it is imported.
_FIELDS_BY_KIND = {
    "cron": ("cron",),
    "interval": ("interval_seconds",),
    "calendar": ("calendar_every", "calendar_unit"),
}
_TIMING_FIELDS = ("kind", *itertools.chain(*_FIELDS_BY_KIND.values()))


class Entry(TypedDict):
    """Describes one unsynced schedule in ``Node.unsynced``.

    ``fields`` has the values from the code that an alert needs if the schedule has no row.
    """

    fields: dict[str, str]
    # The schedule's value in ``stored_states()``. If that changes, a sync has happened since.
    state: str
    # When a node first found the schedule in this state, in ISO 8601.
    since: str


def find_unsynced() -> dict[str, Entry]:
    """Return the schedules in this process's code that are not stored as defined, by key.

    There is no query if the code defines no schedule.
    """
    environment = current_environment()
    defined = {
        key: {**definition.columns, "job": job.name}
        for key, job, definition in all_definitions()
        if environment.runs(str(definition.columns.get("environments") or ""))
    }
    states = stored_states(defined)
    keys = sorted(key for key, state in states.items() if state != _timing(defined[key]))
    if not keys:
        return {}
    # ``since`` is when a node first found a schedule unsynced, and the deploy allowance before an
    # alert counts from it. Take it over from other nodes' rows, so that a restart, a wake or the
    # next --once process does not start the allowance again.
    latest = Node.objects.scheduling().here().order_by("-heartbeat_at")
    earlier = [node.unsynced for node in (*latest[:1], *latest.leased()) if node.unsynced]
    now, entries = database_now().isoformat(), {}
    for key in keys[:_MAX_ENTRIES]:
        known = [each[key] for each in earlier if key in each]
        since = min((each["since"] for each in known if each["state"] == states[key]), default=now)
        columns = defined[key]
        names = [name for name in ("job", *_ALERT_FIELDS) if columns.get(name)]
        fields = {name: escaped(str(columns[name])) for name in names}
        entries[key] = Entry(fields=fields, state=states[key], since=since)
    return entries


def stored_states(keys: Collection[str]) -> dict[str, str]:
    """Return a text that describes the stored state of each schedule, by key.

    The text is ``MISSING`` if there is no row, the time of removal if a sync removed the schedule,
    and otherwise its timing. Schedules that a user has created, paused, or resumed after their
    removal are left out.
    """
    names = ("key", "state", "state_at", "left_code_at", "defined_in", *_TIMING_FIELDS)
    rows = Schedule.objects.only(*names).order_by().in_bulk(list(keys), field_name="key")
    states = {}
    for key in keys:
        if key not in rows:
            states[key] = MISSING
        elif rows[key].is_paused_by_code:
            states[key] = f"removed {rows[key].left_code_at.timestamp()}"
        elif rows[key].is_in_code and rows[key].state != Schedule.State.PAUSED:
            states[key] = _timing({name: getattr(rows[key], name) for name in _TIMING_FIELDS})
    return states


def _timing(values: Mapping[str, Any]) -> str:
    """Return a schedule's timing as text, to compare a definition in code with its row."""
    timing = {name: values[name] for name in ("kind", *_FIELDS_BY_KIND.get(values["kind"], ()))}
    words = " ".join(map(str, (timing | normalized(timing)).values())).split()
    return escaped(" ".join(words))
