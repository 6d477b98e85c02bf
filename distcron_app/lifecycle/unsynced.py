"""Find the schedules that are defined in a node's code, but are not stored as defined.

Only a node knows the code that it runs, so it stores these schedules in ``Node.unsynced``.
``queries.waiting.unsynced`` decides which of them are stalls.

A date in a definition is compared only if its module spells it out, since the module could also
compute it from the clock. Comparing two imports cannot tell the two apart, because nodes that start
together compute the same "today".
"""

import ast
import functools
import inspect
import re
import sys
import zlib
from collections.abc import Collection, Iterator, Mapping
from datetime import date
from typing import Any, TypedDict

from django.db.models import F, OuterRef, Q, Subquery

from distcron_app.clock import EPOCH, utc_now
from distcron_app.conf import current_environment
from distcron_app.database.instants import database_now
from distcron_app.database.rejections import escaped
from distcron_app.jobs import registry
from distcron_app.jobs.defined import all_definitions
from distcron_app.jobs.definitions import After
from distcron_app.models import (
    DEFINED_FIELDS,
    OVERRIDABLE_FIELDS,
    Calendar,
    ChainLink,
    Node,
    Schedule,
)
from distcron_app.models.code_changes import changed_fields, split_calendar_start
from distcron_app.models.normalization import normalized
from distcron_app.models.schedule_fields import PLANNING_FIELDS

# The state of a schedule that has no row.
MISSING = ""
# Limit the size of ``Node.unsynced``, because every page reads the rows of the nodes.
_MAX_ENTRIES = 100
_ALERT_FIELDS = ("name", "job", "queue", "notify", "notify_on", "owner", "runbook_url")
# The fields that decide when a job runs, and that a definition gives in their stored form.
_COMPARED = tuple(
    name
    for name in DEFINED_FIELDS
    if name in PLANNING_FIELDS or name in ("job", "spread_seconds", "spread_by", "spread_key")
)
# A definition may compute these from the day of its import, so only fixed values are compared.
_DATES = ("starts_at", "ends_at", "interval_anchor", "calendar_date")
# These fields count only if they change the next run. For example, an interval ignores its zone.
_CONDITIONAL = ("run_at", "calendar_time", "timezone", "gap", "fold", *_DATES)
_STORED = (*_COMPARED, "environments", "calendar_id")
_DATE_CALL = re.compile(r"\b(date|datetime|fromisoformat|ZoneInfo)$")


class Entry(TypedDict):
    """Describes one unsynced schedule in ``Node.unsynced``.

    ``fields`` has the values that an alert needs if the schedule has no row in this environment.
    """

    fields: dict[str, str]
    # The schedule's value in ``stored_states()``. If that changes, a sync has happened since.
    state: str
    # A checksum of each value in the code that is not stored. A value that is computed anew at each
    # import, such as a random minute, has another checksum in each process.
    changes: list[str]
    # When a node first found the schedule in this state, in ISO 8601.
    since: str


def find_unsynced(reported: Collection[str] | None = None) -> dict[str, Entry]:
    """Return the schedules that are not stored as this process's code defines them, by key.

    The search for schedules that were removed from the code reads the whole table. To skip it, pass
    the keys of the last result as ``reported``.
    """
    defined = {key: (job, definition) for key, job, definition in all_definitions()}
    wanted = Q(key__in=[*defined, *(reported or ())])
    if reported is None:
        wanted |= Q(job__in=registry.names()) & ~Q(defined_in="")
    rows = _read_rows(wanted)
    found = {}
    for key in sorted({*defined, *rows}):
        row = rows.get(key)
        if key in defined:
            job, definition = defined[key]
            columns = {**definition.columns, **normalized(definition.columns), "job": job.name}
            module = job.source.partition(":")[0]
            if changes := _changes(columns, definition.after, row, module):
                found[key] = columns, changes
        elif row and _is_left_running(row):
            found[key] = {"queue": row.queue}, ["removed"]
    if not found:
        return {}
    # ``since`` is when a node first found a schedule unsynced, and the deploy allowance before an
    # alert counts from it. Take it over from other nodes' rows, so that a restart, a wake or the
    # next --once process does not start the allowance again.
    latest = Node.objects.scheduling().here().order_by("-heartbeat_at")
    earlier = [node.unsynced for node in (*latest[:1], *latest.leased()) if node.unsynced]
    now, entries = database_now().isoformat(), {}
    for key, (columns, changes) in list(found.items())[:_MAX_ENTRIES]:
        fields = {name: escaped(str(columns[name])) for name in _ALERT_FIELDS if columns.get(name)}
        entry = Entry(fields=fields, state=_state(rows.get(key)), changes=changes, since=now)
        known = [each[key] for each in earlier if key in each]
        same = [each for each in known if each["state"] == entry["state"] and agree(each, entry)]
        entry["since"] = min((each["since"] for each in same), default=now)
        entries[key] = entry
    return entries


def agree(*entries: Entry) -> bool:
    """Return whether these reports of one schedule have a change in common."""
    first, *others = (set(entry["changes"]) for entry in entries)
    return bool(first.intersection(*others))


def stored_states(keys: Collection[str]) -> dict[str, str]:
    """Return a text for each schedule that changes when a sync changes whether or when it runs.

    Schedules that are under a user's control are left out.
    """
    rows = _read_rows(Q(key__in=list(keys)))
    return {key: _state(rows.get(key)) for key in keys if not _is_with_user(rows.get(key))}


def _read_rows(condition: Q) -> dict[str, Any]:
    """Return schedules by key, with their calendar's name and the link of their ``after()``."""
    # Ignore a link to a parent that has left the code, because a sync keeps such a link while that
    # parent has open runs.
    links = ChainLink.objects.filter(
        follower=OuterRef("pk"), made_by_code=True, schedule__left_code_at=None
    ).order_by("pk")
    names = ("key", "queue", "state", "state_at", "left_code_at", "defined_in", "overridden")
    rows = Schedule.objects.filter(condition).only(*names, *_STORED, *OVERRIDABLE_FIELDS)
    annotated = rows.order_by().annotate(
        calendar_name=F("calendar__name"),
        parent_key=Subquery(links.values("schedule__key")[:1]),
        parent_event=Subquery(links.values("event")[:1]),
    )
    return {row.key: row for row in annotated}


def _state(row: Any) -> str:
    if row is None:
        return MISSING
    if row.left_code_at is not None:
        return f"removed {row.left_code_at.timestamp()}"
    return _checksum(*(getattr(row, name) for name in (*_STORED, "parent_key", "parent_event")))


def _is_with_user(row: Schedule | None) -> bool:
    """Return whether a user has created or paused the schedule, or resumed it after its removal."""
    if row is None or row.is_paused_by_code:
        return False
    if row.state == Schedule.State.EXHAUSTED:
        return not row.defined_in
    return row.state == Schedule.State.PAUSED or not row.is_in_code


def _is_left_running(row: Schedule) -> bool:
    """Return whether a schedule without a definition still runs here, until a sync pauses it.

    If this process lacks the job, the schedule may belong to a newer release or another project.
    """
    is_active = row.is_in_code and row.state == Schedule.State.ACTIVE
    return is_active and row.runs_here and row.job in registry.names()


def _changes(columns: Mapping[str, Any], after: After | None, row: Any, module: str) -> list[str]:
    """Return what a sync would change about whether and when the schedule runs here."""
    runs_here = current_environment().runs(str(columns.get("environments") or ""))
    if _is_with_user(row):
        return []
    if row is None or row.is_paused_by_code or not row.runs_here:
        return ["added"] if runs_here else []
    if not runs_here:
        return ["removed"]
    changes = _changed_values(columns, row, module)
    calendar = columns.get("calendar")
    # A sync keeps the stored calendar if the name in the code is unknown, as after a rename.
    # Compare the names here, because the database may ignore their case.
    names = Calendar.objects.filter(name=str(calendar)).values_list("name", flat=True)
    if calendar != row.calendar_name and (calendar is None or calendar in names):
        changes["calendar"] = calendar
    # A missing link is no sign of a skipped sync, because a sync makes none if the parent is
    # missing, if it would close a cycle, or if a user has made the same link.
    # If the parent in the code does not exist, a user may have renamed it, which keeps the link.
    is_different = row.parent_key and after != After(row.parent_key, row.parent_event)
    if is_different and (after is None or Schedule.objects.filter(key=str(after.parent)).exists()):
        changes["after"] = after
    return [_checksum(name, value) for name, value in changes.items()]


def _changed_values(columns: Mapping[str, Any], row: Schedule, module: str) -> dict[str, Any]:
    """Return the values in the code that differ from the row, apart from dates from the clock."""
    values = dict(columns)
    split_calendar_start(values)
    defined = Schedule(**{name: values[name] for name in _COMPARED if name in values})
    differing = {name: getattr(defined, name) for name in changed_fields(row, defined, _COMPARED)}
    changed = {name: value for name, value in differing.items() if _is_fixed(name, value, module)}
    conditional = {name: changed.pop(name) for name in _CONDITIONAL if name in changed}
    if conditional and _changes_next_run(row, conditional):
        return changed | conditional
    return changed


def _is_fixed(name: str, value: object, module: str) -> bool:
    """Return whether a definition's value is the same whenever its module is imported."""
    # A time with microseconds comes from now(), and differs after every sync.
    if getattr(value, "microsecond", 0):
        return False
    if name in _DATES and isinstance(value, date) and value != EPOCH:
        return is_literal(value, module)
    return True


def _changes_next_run(row: Schedule, values: dict[str, Any]) -> bool:
    stored, now = {name: getattr(row, name) for name in _COMPARED}, utc_now()
    try:
        return Schedule(**stored).first_after(now) != Schedule(**stored | values).first_after(now)
    except Exception:  # noqa: BLE001 - an invalid definition can have values of any type
        return True


def _checksum(*values: object) -> str:
    return f"{zlib.crc32(ascii([str(value) for value in values]).encode()):08x}"


def is_literal(day: date, module: str) -> bool:
    """Return whether a definition has this date as ``date(2090, 1, 31)`` or ``"2090-01-31"``."""
    return f"{day.year}-{day.month:02}-{day.day:02}" in _literal_dates(module)


@functools.cache
def _literal_dates(module: str) -> frozenset[str]:
    try:
        tree = ast.parse(inspect.getsource(sys.modules[module]))
    except KeyError, OSError, SyntaxError, TypeError, ValueError:
        return frozenset()
    return frozenset(filter(None, map(_as_iso_date, _used_by_definitions(tree))))


def _used_by_definitions(tree: ast.Module) -> Iterator[ast.AST]:
    """Yield the code that runs on import, with only the constants and functions that it names."""
    named: dict[str, list[ast.AST]] = {}
    pending: list[ast.AST] = []
    for statement in tree.body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            named.setdefault(statement.name, []).extend([statement.args, *statement.body])
            pending += statement.decorator_list
        elif _is_constant(statement):
            for name in _names(statement, ast.Store):
                named.setdefault(name, []).append(statement)
        else:
            pending.append(statement)
    for code in pending:
        yield from ast.walk(code)
        for name in _names(code):
            pending += named.pop(name, ())


def _is_constant(statement: ast.stmt) -> bool:
    """Return whether a statement only gives a name to a value, and so defines no schedule."""
    if not (isinstance(statement, ast.Assign | ast.AnnAssign) and _names(statement, ast.Store)):
        return False
    calls = (each for each in ast.walk(statement) if isinstance(each, ast.Call))
    return all(_DATE_CALL.search(ast.unparse(call.func)) for call in calls)


def _names(code: ast.AST, context: type[ast.AST] = ast.Load) -> set[str]:
    found = (each for each in ast.walk(code) if isinstance(each, ast.Name))
    return {each.id for each in found if isinstance(each.ctx, context)}


def _as_iso_date(node: ast.AST) -> str:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value[: len("2090-01-31")]
    if not isinstance(node, ast.Call):
        return ""
    given: dict[str | None, ast.expr] = dict(zip(("year", "month", "day"), node.args, strict=False))
    given |= {each.arg: each.value for each in node.keywords}
    parts = (getattr(given.get(name), "value", None) for name in ("year", "month", "day"))
    return "-".join(str(part).zfill(2) for part in parts)
