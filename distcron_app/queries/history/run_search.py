"""Filter, search and paginate runs.

Lists use keyset pagination, so no query counts the whole table. A filter that no index supports
scans a limited number of runs per request, and the next page continues from there.
"""

import dataclasses
import functools
import itertools
import operator
import re
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple

from django.db import connections
from django.db.models import Case, F, Q, QuerySet, Subquery, When
from django.db.models.functions import Coalesce
from django.db.models.lookups import In

from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import DatabaseNow
from distcron_app.database.plans import Derived, IndexCondition, SortedExact, read_ids
from distcron_app.database.text_matching import contains
from distcron_app.jobs.task_calls import conceals_calls
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle.task_runs import with_result_id
from distcron_app.models import Run, RunQuerySet, Schedule
from distcron_app.models.job_targets import has_target
from distcron_app.models.runs import (
    IN_TRIGGER_INDEX,
    IS_TASK,
    QUEUE_INDEX,
    TRIGGER_INDEX,
    unindexed,
)
from distcron_app.queries.history.call_search import CallSearch, brief_call
from distcron_app.queries.scheduling.command_search import is_job, mentions_command

PAGE_SIZE = 50
NO_NODE = "-"  # The value of the node filter for the runs that have none.
# Runs scanned per request by unindexed filters and by the much slower text search.
MAX_SCANNED_RUNS = 250_000
MAX_SEARCHED_RUNS = 25_000
# A text search scans this many times as far within one schedule or a period, so that it covers a
# day with a task in every second. MySQL and MariaDB read such ranges too slowly.
_NARROWED_FACTOR = 4
# The most candidates per query, and the most whose arguments are in memory together.
_MAX_CANDIDATES, _MAX_CALLS = 10_000, 100

_BY_DUE = ("-due_at", "-id")
# The same order as _BY_DUE, wrapped in COALESCE so that the index on due_at cannot provide it. When
# searching for a rare condition, the database must not choose that index.
_BY_DUE_UNINDEXED = (Coalesce("due_at", "scheduled_at").desc(), "-id")
_RUN_ID = re.compile(r"#?[0-9]{1,18}")
_RESULT_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}", re.I)
# The states in the partial index distcron_run_trouble, which makes a search for them cheap.
_INDEXED_STATES = (*Run.BROKEN_STATES, Run.State.CANCELLED.value)
_LISTED_FIELDS = {
    "id",
    "key",
    "name",
    "timezone",
    "state",
    "lock_level",
    "runbook_url",
    "environments",
    "spread_seconds",
}
_DEFERRED_FIELDS = [
    f"schedule__{field.name}"
    for field in Schedule._meta.concrete_fields
    if field.name not in _LISTED_FIELDS
]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RunListPage:
    """One page of runs, newest first. ``older`` and ``newer`` are the adjacent pages' cursors.

    ``is_cut`` means that the scan stopped after ``scan_limit`` runs, so more may match. The last
    of them was due at ``scanned_to``. ``id_match`` is the row that has the searched number as id.
    """

    rows: Sequence[Run]
    older: int | None
    newer: int | None
    is_cut: bool = False
    scan_limit: int | None = None
    scanned_to: datetime | None = None
    id_match: int | None = None

    def with_calls(self) -> list[tuple[Run, str]]:
        """Return each row with its ``brief_call()``."""
        return [(run, brief_call(run)) for run in self.rows]


class Cursor(NamedTuple):
    """Where a page begins: just older than the id ``before``, or just newer than ``after``.

    ``top`` hides runs newer than that id, which keeps a polled page stable. ``is_last`` selects
    the oldest page.
    """

    before: int | None = None
    after: int | None = None
    top: int | None = None
    is_last: bool = False

    @property
    def is_upward(self) -> bool:
        return self.after is not None or self.is_last

    def beyond(self, runs: RunQuerySet) -> RunQuerySet:
        """Return the runs beyond the cursor, nearest first."""
        if self.after is not None:
            return runs.filter(_position(runs, "gt", self.after)).reverse()
        if self.is_last:
            return runs.reverse()
        if self.before is not None:
            runs = runs.filter(_position(runs, "lt", self.before))
        return runs if self.top is None else runs.filter(_position(runs, "lte", self.top))


_NEWEST = Cursor()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RunSearch:
    """Conditions that a run must all meet. Empty ones are ignored.

    ``text`` is a case-insensitive substring of the error, the job or the schedule's name or key;
    or a ``CallSearch``. ``#123`` is a run id, and a task's result ID finds its run. ``since`` and
    ``until`` are inclusive bounds, which match a run's scheduled time or the due time of its latest
    attempt. ``days`` is how long ago it may have ended, and ``due`` is "now", "later" or "any".
    ``of_schedules`` limits the search to the runs of these schedules. Unless ``task_states`` is
    None, tasks match only in those states.
    """

    text: str = ""
    states: Collection[str] = ()
    schedule_id: int | None = None
    nodes: Collection[Any] | None = None  # An empty one selects the runs without a node.
    trigger: str = ""
    job: str = ""
    target: str = ""
    backfill_id: int | None = None
    queue: str = ""
    failure: str = ""
    since: datetime | None = None
    until: datetime | None = None
    days: int | None = None
    finished_since: datetime | None = None
    finished_until: datetime | None = None
    due: str = ""
    # Leaves out the failures that are silenced or belong to another environment.
    needs_attention: bool = False
    # Lists a scheduled task's own run among the failures too.
    with_awaited: bool = False
    of_schedules: QuerySet[Schedule] | None = None
    task_states: Collection[str] | None = None

    def matching(self, *conditions: Q) -> RunQuerySet:
        """Return all matching runs, without a scan limit. Use ``page()`` to read the first few.

        A search for calls reads them at once, so pass further ``conditions`` here.
        """
        runs = self._unbounded().filter(*conditions)
        if calls := self._calls:
            ids = list(self._matching_ids(runs.filter(calls.candidates()), _MAX_CANDIDATES))
            runs = runs.filter(_text_condition(self.text) | Q(pk__in=inline_ids(ids)))
        return runs.filter(functools.reduce(operator.or_, self._periods()))

    def actionable(self) -> RunQuerySet:
        """Return ``matching()`` without the successful runs, to which no bulk action applies.

        A number that may be an argument selects the run with that id only if that is no call, and
        nothing else matches.
        """
        runs, run_id = self.matching(~Q(state=Run.State.SUCCEEDED)), searched_id(self.text)
        if not run_id or not (calls := self._calls) or calls.among([run_id]):
            return runs
        others = runs.exclude(pk=run_id)
        return others if others.exists() else runs.of(SCHEDULES)

    def all_pages(self) -> Iterator[Sequence[Run]]:
        """Yield the matching runs page by page, newest first and without a scan limit."""
        page = self._read(self._unbounded(), _NEWEST)
        yield page.rows
        while page.older is not None:
            page = self._read(self._unbounded(), Cursor(before=page.older))
            yield page.rows

    def _unbounded(self) -> RunQuerySet:
        """Apply all conditions except the period. Calls still need ``_matching_ids()``."""
        exact = {"trigger": self.trigger, "queue": self.queue}
        runs = self._in_scope().filter(**{name: value for name, value in exact.items() if value})
        if self.states and self.schedule_id:
            runs = runs.filter(state__in=self.states)
        elif self.states:
            runs = runs.in_states(self.states)
        if self.task_states is not None:
            runs = runs.filter(~IS_TASK | Q(state__in=self.task_states))
        if not (self.text or self.with_awaited) and self._lists_only_failed_tasks:
            runs = runs.not_awaited()
        if self.days:
            runs = runs.filter(finished_at__gte=DatabaseNow(-timedelta(days=self.days)))
        if self.finished_since:
            runs = runs.filter(finished_at__gte=self.finished_since)
        if self.finished_until:
            runs = runs.filter(finished_at__lte=self.finished_until)
        if self.due in ("now", "later"):
            is_due = Q(due_at__lte=DatabaseNow())
            runs = runs.filter(unindexed(is_due if self.due == "now" else ~is_due))
        if self.needs_attention:
            runs = runs.monitored().not_silenced()
        if self.nodes is not None:
            runs = runs.filter(In(F("node_id"), list(self.nodes)) if self.nodes else Q(node=None))
        if self.of_schedules is not None:
            schedules = self.of_schedules.order_by().values("pk")
            runs = runs.filter(In(F("schedule_id"), Subquery(schedules)))
        if self.job:
            runs = runs.filter(is_job(self.job))
        if self.target:
            runs = runs.filter(has_target(self.target))
        if self.failure:
            # An exception name alone matches wherever it was raised.
            raised_anywhere = Q(fingerprint__startswith=f"{self.failure} in ")
            runs = runs.filter(Q(fingerprint=self.failure) | raised_anywhere)
        if run_id := _run_with_result_id(self.text):
            return runs.filter(id=run_id)
        return runs.filter(self._may_have_text()) if self.text else runs

    @property
    def _lists_only_failed_tasks(self) -> bool:
        states = self.states or self.task_states
        return bool(states) and set(states or ()) <= set(Run.BROKEN_STATES)

    @property
    def _calls(self) -> CallSearch | None:
        return (
            None
            if _is_run_id(self.text) or _run_with_result_id(self.text)
            else CallSearch.of(self.text)
        )

    def _may_have_text(self) -> Q:
        return _text_condition(self.text) | (calls.candidates() if (calls := self._calls) else Q())

    def _matching_ids(self, runs: Any, size: int, cursor: Cursor = _NEWEST) -> Iterator[int]:
        """Yield the ids in the period beyond the cursor, except those of calls that do not match.

        ``runs`` are filtered by ``_may_have_text()``. The first query reads ``size`` of them.
        """
        calls, has_text = self._calls, Case(When(_text_condition(self.text), then=1), default=0)
        while True:
            nearest = cursor.beyond(self._in_period(runs, size, cursor))
            rows = list(nearest.values_list("pk", has_text)[:size])
            for start in range(0, len(rows), _MAX_CALLS):
                batch = dict(rows[start : start + _MAX_CALLS])
                found = calls.among([pk for pk in batch if not batch[pk]]) if calls else ()
                yield from (pk for pk in batch if batch[pk] or pk in found)
            if len(rows) < size:
                return
            cursor = Cursor(after=rows[-1][0]) if cursor.is_upward else Cursor(before=rows[-1][0])
            size = min(10 * size, _MAX_CANDIDATES)

    def _first(self, runs: RunQuerySet, count: int, cursor: Cursor = _NEWEST) -> RunQuerySet:
        """Filter ``_unbounded()`` to matches, which include the first ``count`` past the cursor."""
        if not self._calls:
            return self._in_period(runs, count, cursor)
        ids = list(itertools.islice(self._matching_ids(runs, count, cursor), count))
        return self._in_scope().filter(pk__in=inline_ids(ids))

    def page(self, *, size: int | None = None, **position: Any) -> RunListPage:
        """Return one page within the scan limit. ``position`` has the fields of ``Cursor``."""
        cursor = Cursor(**position)
        runs, last_scanned = self._unbounded(), self._last_scanned(cursor)
        if last_scanned is None:
            return self._read(runs, cursor, size)
        is_upward = cursor.is_upward
        scanned = _position(runs, "lte" if is_upward else "gte", last_scanned)
        page = self._read(runs.filter(scanned), cursor, size)
        if page.newer if is_upward else page.older:
            return page
        return dataclasses.replace(
            page,
            older=page.older if is_upward else last_scanned,
            newer=last_scanned if is_upward else page.newer,
            is_cut=True,
            scan_limit=self._scan_limit(),
            scanned_to=Run.objects.filter(pk=last_scanned).values_list("due_at", flat=True).first(),
        )

    def behind_tasks(self) -> RunSearch | None:
        """Return this search without routine tasks, if they may have used up its scan limit."""
        search = dataclasses.replace(self, task_states=Run.BROKEN_STATES)
        is_further = search._hides_tasks and not self._hides_tasks and TASKS.is_used
        return search if is_further and self.trigger != Run.Trigger.TASK else None

    def newest(self, count: int) -> RunQuerySet:
        """Return the newest ``count`` matching runs, without a scan limit."""
        return self._first(self._unbounded(), count)[:count]

    def count_newer(self, top: int) -> int:
        """Count the matching runs newer than ``top``, up to one more than a page."""
        runs = self._unbounded()
        # Search only the runs within the scan limit. A page without rows polls with ``top`` 0, so
        # every run counts as newer, and each poll would otherwise scan the whole table.
        if last_scanned := self._last_scanned():
            runs = runs.filter(_position(runs, "gte", last_scanned))
        cursor = Cursor(after=top)
        runs = self._first(runs, PAGE_SIZE + 1, cursor)
        return len(cursor.beyond(runs).values_list("id")[: PAGE_SIZE + 1])

    def narrow(self, runs: QuerySet[Run], limit: int) -> tuple[QuerySet[Run], bool]:
        """Search ``runs`` for the text. Return the matches and whether older runs were left out.

        This is for lists without a cursor. They cannot continue a scan, so a run id or a
        schedule's full name or key matches regardless of age. ``limit`` is the number of matches
        that the list can show.
        """
        if run_id := _run_with_result_id(self.text):
            return runs.filter(id=run_id), False
        candidates, last_scanned = runs.filter(self._may_have_text()), self._last_scanned()
        # Find the text matches in a separate query. If the text condition were combined with the
        # exact one by OR, the database would scan the whole table.
        ids = self._newest_ids(candidates, last_scanned, limit)
        if last_scanned is None:
            return runs.filter(pk__in=inline_ids(ids)), False
        if behind := self.behind_tasks():
            older = candidates.filter(id__lt=last_scanned)
            ids += behind._newest_ids(older, behind._last_scanned(), limit)
        exact = Q(pk__in=inline_ids([*ids, searched_id(self.text) or 0]))
        named = Schedule.objects.filter(Q(name=self.text) | Q(key=self.text))
        if schedule_ids := list(named.values_list("pk", flat=True)[:PAGE_SIZE]):
            exact |= Q(schedule__in=schedule_ids)
        return runs.filter(exact), True

    def _newest_ids(self, runs: QuerySet[Run], last_scanned: int | None, count: int) -> list[int]:
        scanned = runs.filter(id__gte=last_scanned or 0).order_by("-id")
        return list(itertools.islice(self._matching_ids(scanned, count), count))

    def _read(self, runs: RunQuerySet, cursor: Cursor, size: int | None = None) -> RunListPage:
        count = (size or PAGE_SIZE) + 1
        page = run_page(self._first(runs, count, cursor), cursor, size)
        run_id = searched_id(self.text)
        is_listed = any(run.pk == run_id for run in page.rows)
        return dataclasses.replace(page, id_match=run_id) if is_listed else page

    def _periods(self) -> list[Q]:
        """Return the ways in which a run can be between ``since`` and ``until``, as Q objects.

        The first tests the due time, and the others the scheduled time. Each has an index.
        """

        def within(column: str) -> Q:
            bounds = {f"{column}__gte": self.since, f"{column}__lte": self.until}
            return Q(**{lookup: at for lookup, at in bounds.items() if at is not None})

        is_due = within("due_at")
        periods = [is_due]
        if is_due:
            periods.append(within("effective_at") & ~is_due)
        if self.until is not None:
            is_delayed = Q(due_at__gt=F("scheduled_at")) & Q(due_at__gt=self.until)
            periods.append(within("scheduled_at") & is_delayed)
        return periods

    def _in_period(self, runs: RunQuerySet, count: int, cursor: Cursor = _NEWEST) -> RunQuerySet:
        """Filter ``runs`` to those between ``since`` and ``until``, for one page.

        The result includes at least the first ``count`` matches beyond the cursor. Each condition
        of ``_periods()`` gets its own query. If they were combined with OR, the database would read
        every newer run.
        """
        if self._skips_tasks:
            ids = [pk for part in self._parts(runs, slice(count), cursor) for pk in part]
            return Run.objects.filter(pk__in=inline_ids(ids))
        is_due, *others = self._periods()
        ids = [
            pk
            for condition in others
            for pk in cursor.beyond(runs.filter(condition))
            .order_by(*_BY_DUE_UNINDEXED)
            .values_list("pk", flat=True)[:count]
        ]
        if not ids:
            return runs.filter(is_due)
        ids += cursor.beyond(runs.filter(is_due)).values_list("pk", flat=True)[:count]
        return runs.filter(pk__in=inline_ids(ids))

    @property
    def _skips_tasks(self) -> bool:
        """Return whether reading the runs in id order might pass any number of hidden tasks."""
        return self._hides_tasks and not _are_indexed(self.states)

    @property
    def _hides_tasks(self) -> bool:
        """Return whether successful tasks are left out, and no schedule or period bounds them."""
        if self._is_narrowed:
            return False
        is_implied = _are_indexed(self.states) or self._has_other_trigger
        return self.task_states is not None or (is_implied and TASKS.is_used)

    @property
    def _is_narrowed(self) -> bool:
        return bool(self.schedule_id or self.backfill_id or self.since or self.until)

    @property
    def _has_other_trigger(self) -> bool:
        return bool(self.trigger) and self.trigger != Run.Trigger.TASK

    def _parts(self, runs: RunQuerySet, rows: slice, cursor: Cursor = _NEWEST) -> list[list[int]]:
        """Return a slice of the ids beyond the cursor, for each index range with listed runs.

        There is a range for each trigger but that of tasks, and one for the listed tasks.
        """
        parts = []
        for trigger in Run.Trigger.values:
            if trigger != Run.Trigger.TASK and trigger == (self.trigger or trigger):
                own = runs.filter(IN_TRIGGER_INDEX, SortedExact(F("trigger"), trigger))
                parts.append((own.order_by("trigger", "-id"), TRIGGER_INDEX))
        task_states = self.states if self.task_states is None else self.task_states
        if task_states and not self._has_other_trigger:
            own = runs.filter(state__in=task_states)
            if _are_indexed(task_states):
                own = own.filter(IndexCondition(F("state"), _INDEXED_STATES))
            parts.append((own, QUEUE_INDEX))
        return [read_ids(cursor.beyond(own).values("pk")[rows], index) for own, index in parts]

    def _in_scope(self) -> RunQuerySet:
        """Apply the conditions, other than the period, that an index supports on every database."""
        runs = Run.objects.all()
        if self.schedule_id is not None:
            runs = runs.of_schedule(self.schedule_id)
        if self.since or self.until:
            # Sort by due time. In id order, the database would read every newer run before it
            # reached the requested period.
            runs = runs.order_by(*_BY_DUE)
        return runs if self.backfill_id is None else runs.filter(backfill=self.backfill_id)

    def _scan_limit(self) -> int | None:
        if self.text:
            if _is_run_id(self.text) or _run_with_result_id(self.text):
                return None
            is_far = self._is_narrowed and connections[Run.objects.db].vendor != "mysql"
            return MAX_SEARCHED_RUNS * (_NARROWED_FACTOR if is_far else 1)
        if self._is_narrowed:
            return None
        scanned = (self.job, self.target, self.trigger, self.queue, self.failure, self.days)
        times = (self.due, self.finished_since, self.finished_until)
        is_scan = any((*scanned, *times)) or self.nodes is not None or self.of_schedules is not None
        return MAX_SCANNED_RUNS if is_scan or Run.State.SKIPPED in self.states else None

    def _last_scanned(self, cursor: Cursor = _NEWEST) -> int | None:
        """Return the id of the run at the scan limit, or None if there is no run beyond it."""
        limit = self._scan_limit()
        if limit is None:
            return None
        runs = self._in_scope().filter(self._periods()[0])
        has_state_index = connections[runs.db].vendor == "postgresql" and _are_indexed(self.states)
        if self._hides_tasks and not has_state_index:
            parts = self._parts(Run.objects.all(), slice(limit - 1, limit + 1), cursor)
            nearest = min if cursor.is_upward else max
            return nearest((ids[0] for ids in parts if len(ids) == 2), default=None)
        if has_state_index:
            runs = runs.filter(state__in=self.states)
        ids = cursor.beyond(runs).values_list("id", flat=True)
        if self.text:
            beyond = ids[limit - 1 :]
        # A text search ends after ``limit`` rows. Other searches end after a range of ``limit`` ids
        # instead, because counting the rows would cost as much as applying their filters.
        elif cursor.is_upward:
            beyond = ids.filter(id__gte=(ids.first() or 0) + (limit - 1))
        else:
            beyond = ids.filter(id__lte=(ids.first() or 0) - (limit - 1))
        boundary = list(beyond[:2])
        return boundary[0] if len(boundary) == 2 else None


def runs_matching(**conditions: Any) -> RunQuerySet:
    """Return all runs that meet the conditions of a ``RunSearch``."""
    return RunSearch(**conditions).matching()


def run_page(runs: RunQuerySet, cursor: Cursor = _NEWEST, size: int | None = None) -> RunListPage:
    size = size or PAGE_SIZE
    ordered = cursor.beyond(runs)
    # Select the ids in a subquery, because MySQL would join and sort all runs before the limit.
    listed = Run.objects.filter(pk__in=Derived(ordered.values("pk")[: size + 1]))
    listed = listed.order_by(*runs.query.order_by or ["-id"])
    rows = list(with_schedule_and_node(listed.reverse() if cursor.is_upward else listed))
    onward = rows[size - 1].pk if len(rows) > size else None
    back = rows[0].pk if rows else None
    if cursor.is_upward:
        older = None if cursor.is_last else back
        return RunListPage(rows=rows[:size][::-1], older=older, newer=onward)
    newer = None if cursor.before is None else back
    return RunListPage(rows=rows[:size], older=onward, newer=newer)


def with_schedule_and_node(runs: RunQuerySet) -> RunQuerySet:
    """Join the columns that lists display. A deleted schedule or node reads as None.

    ``filter(schedule=...)`` would make this an inner join and hide the runs of a deleted schedule,
    so the filters in this module compare the column instead.
    """
    joined = runs.select_related("schedule", "node", "chain_start")
    return joined.defer(
        "checkpoint", "chain_start__result", "chain_start__exact_result", *_DEFERRED_FIELDS
    )


def _position(runs: RunQuerySet, lookup: Literal["lt", "lte", "gt", "gte"], pk: int) -> Q:
    """Return a condition that compares runs with the run ``pk``, by the sort key of ``runs``.

    For example, the lookup "lt" matches older runs.
    """
    by_id = Q((f"id__{lookup}", pk))
    if runs.query.order_by != _BY_DUE:
        return by_id
    due_at = Subquery(Run.objects.filter(pk=pk).values("due_at"))
    strict = lookup.removesuffix("e")
    # Keep the range on due_at outside the OR, because no database uses the index for the OR.
    return Q((f"due_at__{strict}e", due_at)) & (Q((f"due_at__{strict}", due_at)) | by_id)


def searched_id(text: str) -> int | None:
    """Return the run id that a plain number also matches, although it may mean an order's."""
    return int(text) if _RUN_ID.fullmatch(text) and not _is_run_id(text) else None


def _run_with_result_id(text: str) -> int | None:
    """Return the id of the run with this result ID. Any other UUID may be part of an error."""
    if _RESULT_ID.fullmatch(text) is None:
        return None
    return next(iter(with_result_id(text).values_list("pk", flat=True)), None)


def _are_indexed(states: Collection[str]) -> bool:
    return bool(states) and set(states) <= set(_INDEXED_STATES)


def _is_run_id(text: str) -> bool:
    return text.startswith("#") and _RUN_ID.fullmatch(text) is not None


def _text_condition(text: str) -> Q:
    if _is_run_id(text):
        return Q(id=int(text[1:]))
    # A run stores the name that its schedule had at the time. Search the schedules too, so that
    # their current names also match.
    schedules = Schedule.objects.filter(contains(text, "name", "key")).order_by().values("pk")
    condition = contains(text, "error")
    if conceals_calls():
        # A match would reveal a task's error message, so search the exception's type instead.
        condition = (~IS_TASK & condition) | (IS_TASK & contains(text, "fingerprint"))
    condition |= contains(text, "schedule_name", "job") | mentions_command(text)
    condition |= Q(In(F("schedule_id"), Subquery(schedules)))
    return condition | Q(id=run_id) if (run_id := searched_id(text)) else condition
