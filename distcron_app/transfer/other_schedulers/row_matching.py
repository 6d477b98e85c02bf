"""Match another scheduler's rows with the schedules that earlier imports created."""

from __future__ import annotations

import json
import zlib
from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from typing import Any

from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import AuditEntry, Schedule
from distcron_app.transfer.other_schedulers.calls import Draft

# The combinations of values on which a source row is matched with a schedule, from the most to the
# least certain. An id alone is not enough, because a rebuilt table reuses ids. The last four also
# find schedules that were imported without ``imported_from``.
_PASSES = (
    ("name", "id", "function"),
    ("name", "function"),
    ("id", "function"),
    ("name", "id"),
    ("title", "job", "arguments", "timing"),
    ("title", "job", "arguments", "is_unrecorded"),
    ("title", "job", "is_named", "is_unrecorded"),
    ("title", "has_problem", "is_unrecorded"),
)


def source_record(draft: Draft, source: str) -> dict[str, Any]:
    """Return the part of ``imported_from`` that identifies a row."""
    return {"source": source, "id": draft.pk, "name": draft.name, "function": draft.function}


def settings_id(name: object) -> int:
    """Return a stand-in id for a ``beat_schedule`` entry, derived from its name.

    It is negative, so that it differs from the id of every database row.
    """
    return -1 - zlib.crc32(str(name).encode())


def imported_schedules(source: str) -> list[Schedule]:
    """Return the schedules that were imported from a scheduler."""
    rows = Schedule.objects.filter(defined_in="")
    # Schedules that 0.1.0 stored may lack imported_from. Their source is named only in the default
    # reason of the audit entry, so search those too.
    additions = AuditEntry.objects.filter(
        object_type="schedule", verb=AuditEntry.Verb.ADD, via="cli", reason__endswith=f" {source}"
    )
    ids = [int(pk) for pk in additions.values_list("object_id", flat=True)]
    unrecorded = rows.filter(imported_from__isnull=True).in_bulk(ids)
    return [*rows.filter(imported_from__source=source), *unrecorded.values()]


def match_rows(drafts: Sequence[Draft], source: str) -> dict[int, Schedule]:
    """Return the stored schedule of each row that was imported before, by the row's id."""
    free = {
        row: _row_traits(row)
        for row in Schedule.objects.of(SCHEDULES).filter(defined_in="").order_by("-pk")
        if not row.imported_from or row.imported_from.get("source") == source
    }
    unmatched = {draft.pk: _draft_traits(draft, source) for draft in drafts}
    matched = {}
    for names in _PASSES:
        index: dict[Hashable, list[Schedule]] = defaultdict(list)
        for row, traits in free.items():
            if all(map(traits.get, names)):
                index[tuple(map(traits.get, names))].append(row)
        for pk, traits in list(unmatched.items()):
            if rows := index.get(tuple(map(traits.get, names))):
                matched[pk] = rows.pop()
                del free[matched[pk]], unmatched[pk]
    return matched


def _row_traits(row: Schedule) -> dict[str, Any]:
    flags = {"title": row.name, "is_named": True, "is_unrecorded": not row.imported_from}
    flags["has_problem"] = True
    return {**(row.imported_from or {}), **_content(vars(row)), **flags}


def _draft_traits(draft: Draft, source: str) -> dict[str, Any]:
    flags = {"title": draft.title[:200], "is_named": bool(draft.name), "is_unrecorded": True}
    flags["has_problem"] = bool(draft.problem)
    return source_record(draft, source) | _content(draft.columns) | flags


def _content(columns: Mapping[str, Any]) -> dict[str, Any]:
    run_at = Schedule._meta.get_field("run_at").to_python(columns.get("run_at"))
    names = ("kind", "cron", "interval_seconds", "calendar_every", "calendar_time")
    return {
        "job": columns.get("job"),
        "arguments": json.dumps(columns.get("arguments"), sort_keys=True),
        "timing": (run_at, *(str(columns.get(name)) for name in names)),
    }
