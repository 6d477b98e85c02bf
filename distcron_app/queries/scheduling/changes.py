"""Describe schedule changes for users: the timing as a sentence, and only changed arguments."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import tzinfo
from typing import Any, NamedTuple

from django.core.exceptions import ValidationError

from distcron_app.database.exact_json import same_value
from distcron_app.errors import TimetableError
from distcron_app.lifecycle import audit
from distcron_app.models import TIMETABLE_FIELDS, AuditEntry, Schedule
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.text.language import gettext as _

_SENTENCE_INPUTS = (*TIMETABLE_FIELDS, "ends_at", "max_runs")
# The timing fields that the sentence describes in full. They get no rows of their own if the
# sentence is shown.
_STATED = frozenset(TIMETABLE_FIELDS) - {"timezone", "interval_anchor", "gap", "fold"}
_MAX_LATER_EDITS = 2000


class Changes(NamedTuple):
    """A schedule edit, prepared for display.

    ``rows`` describe the changes to the timing and the arguments. ``before`` and ``after`` have the
    masked values of the other changed fields.
    """

    rows: list[audit.Difference]
    before: dict[str, Any]
    after: dict[str, Any]

    def differences(self, zone: tzinfo, object_type: str = "schedule") -> list[audit.Difference]:
        """Return ``rows``, followed by a row for each of the other changed fields."""
        return [*self.rows, *audit.differences(self.before, self.after, zone, object_type)]


def read_changes(entries: Iterable[AuditEntry]) -> dict[int, Changes]:
    """Return the changes by entry id. This takes two queries if any entry changes a timing."""
    entries = list(entries)
    edits = [
        each
        for each in entries
        if each.object_type == "schedule" and each.after and _STATED.intersection(each.before or ())
    ]
    timings = _timings_before(edits) if edits else {}
    return {
        each.pk: describe_changes(each.before or {}, each.after or {}, timings.get(each.pk, {}))
        for each in entries
    }


def describe_changes(
    before: Mapping[str, Any], after: Mapping[str, Any], unchanged: Mapping[str, Any]
) -> Changes:
    """Describe an edit, given the ``before`` and ``after`` values from ``audit.changes()``.

    ``unchanged`` has the timing fields that the edit did not change. The timing is shown as raw
    field values instead of a sentence if it is invalid or unknown, or if the sentence is the same
    before and after.
    """
    sides = before, after = audit.masked(before), audit.masked(after)
    rows: list[audit.Difference] = []
    described: set[str] = set()
    if _STATED.intersection(after or before):
        old, new = (_sentence({**unchanged, **side}) if side else "" for side in sides)
        if old is not None and new is not None and old != new:
            rows.append(audit.Difference(_("Schedule"), old, new))
            described |= _STATED
    if all(isinstance(side.get("arguments"), dict) for side in sides):
        secret = audit.Difference(_("Arguments"), "", _("a masked value changed"))
        rows += [*_argument_rows(before["arguments"], after["arguments"])] or [secret]
        described.add("arguments")
        if "overridden" in after:
            # Show only the names of the overridden fields. Their values would repeat all the
            # arguments.
            for side in sides:
                side["overridden"] = ", ".join(sorted(side.get("overridden") or ()))
    rest = ({name: side[name] for name in side if name not in described} for side in sides)
    return Changes(rows, *rest)


def _timings_before(edits: Sequence[AuditEntry]) -> dict[int, dict[str, Any]]:
    """Return what is known of the schedule's timing before each edit, by entry id.

    An audit entry has only the changed fields. The other fields are reconstructed from the current
    schedule by undoing all later edits.
    """
    ids = {each.object_id for each in edits if each.object_id.isdecimal()}
    since = AuditEntry.objects.filter(
        object_type="schedule",
        object_id__in=ids,
        pk__gte=min(each.pk for each in edits),
        before__has_any_keys=_SENTENCE_INPUTS,
    )
    later = list(since.order_by("pk").values_list("pk", "object_id", "before")[:_MAX_LATER_EDITS])
    current = Schedule.objects.filter(pk__in=ids if len(later) < _MAX_LATER_EDITS else ())
    known = {str(row["pk"]): row for row in current.values("pk", *_SENTENCE_INPUTS)}
    timings = {}
    for pk, object_id, before in reversed(later):
        timings[pk] = known[object_id] = known.get(object_id, {}) | before
    return timings


def _sentence(values: Mapping[str, Any]) -> str | None:
    is_cron = "cron" in values and values.get("kind", "cron") == Schedule.Kind.CRON
    if not is_cron and not values.keys() >= _STATED:
        return None
    schedule = Schedule(**{name: values[name] for name in _SENTENCE_INPUTS if values.get(name)})
    try:
        schedule.normalize_timing()
        schedule.timetable()
    except TimetableError, ValidationError:
        return None
    return schedule.in_words()


def _argument_rows(
    before: Mapping[str, Any], after: Mapping[str, Any], prefix: str = ""
) -> Iterator[audit.Difference]:
    for name in {**before, **after}:
        old, new = before.get(name), after.get(name)
        if isinstance(old, dict) and isinstance(new, dict):
            yield from _argument_rows(old, new, f"{prefix}{name}.")
        elif (name in before) != (name in after) or not same_value([old], [new]):
            # Show the values as JSON, so that 5 and "5" look different, as do an empty value and a
            # missing one.
            texts = (
                json.dumps(side[name], ensure_ascii=False) if name in side else ""
                for side in (before, after)
            )
            yield audit.Difference(
                _("Argument %s") % escape_control_characters(prefix + name), *texts
            )
