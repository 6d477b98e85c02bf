"""Overlap policies: start, queue or skip a run, depending on the open runs in its scope.

``claim_postgres._CLAIM_SQL`` implements the same rules in SQL, and a test compares the two.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Literal, NamedTuple

from django.db import models

from distcron_app.database.bulk import inline_ids
from distcron_app.database.exact import ExactText
from distcron_app.database.instants import database_now
from distcron_app.models import Run, RunQuerySet, Schedule

# Stored in Run.cancel_cause and matched for translation, so the text must not change.
REPLACE_CAUSE = "a newer occurrence replaces it"

OverlapAction = Literal["start", "queue", "skip"]
# The fields of a schedule that ``overlap_action`` reads.
POLICY_FIELDS = ("kind", "overlap", "max_active", "max_queued")


# Manual and backfill runs do not count towards the queue limit.
_IN_QUEUE = models.Q(
    state=Run.State.QUEUED,
    attempt=0,
    reason=Run.Reason.OVERLAP,
    trigger__in=[Run.Trigger.TIMETABLE, Run.Trigger.CHAIN],
)


class Scope(NamedTuple):
    """The group of runs that may overlap: those of a schedule or of a concurrency key."""

    schedule_id: int
    key: str = ""

    def counts_for(self, scope: Scope) -> bool:
        """Return whether a run in this scope counts towards the limits of ``scope``."""
        if scope.key and self.key:
            return scope.key == self.key
        return scope.schedule_id == self.schedule_id


class ScopeIndex:
    """Finds the scopes that a run counts for, without comparing it with every scope of a batch."""

    def __init__(self, scopes: Iterable[Scope]) -> None:
        # By schedule id and by concurrency key.
        self._scopes: dict[int | str, list[Scope]] = {}
        for scope in scopes:
            self._scopes.setdefault(scope.schedule_id, []).append(scope)
            if scope.key:
                self._scopes.setdefault(scope.key, []).append(scope)

    def affected_by(self, run_scope: Scope) -> set[Scope]:
        """Return the scopes towards whose limits a run in ``run_scope`` counts."""
        related = (
            *self._scopes.get(run_scope.schedule_id, ()),
            *self._scopes.get(run_scope.key, ()),
        )
        return set(filter(run_scope.counts_for, related))


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class OpenRuns:
    """Counts of a scope's open runs, excluding queued backfill runs.

    ``executing`` (claimed or running) and ``backfilling`` are subsets of ``active``. ``blocked_by``
    is the id of the oldest active run, or else of the oldest waiting one.
    """

    active: int = 0
    executing: int = 0
    backfilling: int = 0
    blocked_by: int | None = None
    waiting: int = 0

    @property
    def skip_details(self) -> dict[str, Any]:
        """Return the ``details`` of a run that is skipped because of these runs."""
        details = {"blocked_by": self.blocked_by}
        return details | ({"waiting": self.waiting} if self.waiting else {})


def overlap_action(
    schedule: Schedule, runs: OpenRuns, *, has_begun: bool = False, was_queued: bool = False
) -> OverlapAction:
    """Return whether to start, queue or skip a run. Runs no query.

    A run that ``has_begun`` counts as active while it waits for a retry. Only executing runs block
    it, or waiting retries would block each other forever. A new run goes to the back of the queue,
    unlike one that ``was_queued``. If only backfill runs are blocking, one occurrence may wait
    under any policy, so that a backfill does not displace scheduled runs.
    """
    limit, policy = schedule.active_limit, schedule.effective_overlap
    overtakes = bool(runs.waiting) and policy in _FIFO_POLICIES and not was_queued
    blocking = runs.executing if has_begun else runs.active
    if limit is None or (blocking < limit and not overtakes):
        return "start"
    queue_limits: dict[str, int] = {
        Schedule.Overlap.QUEUE_ONE: 1,
        Schedule.Overlap.QUEUE_ALL: schedule.max_queued,
        # Always has room, because it replaces the waiting runs.
        Schedule.Overlap.REPLACE: runs.waiting + 1,
    }
    queue_limit = queue_limits.get(policy, 0)
    if runs.active - runs.backfilling - has_begun < limit:
        queue_limit = max(queue_limit, 1)
    return "queue" if runs.waiting < queue_limit else "skip"


_FIFO_POLICIES = (Schedule.Overlap.QUEUE_ONE, Schedule.Overlap.QUEUE_ALL)


def open_runs(scopes: Collection[Scope]) -> dict[Scope, OpenRuns]:
    """Count the open runs of each scope, using one query, or two with concurrency keys.

    A scope without a key covers all runs of its schedule. A scope with a key covers the runs of any
    schedule with that key, and its own schedule's runs that have none.
    """
    keys = {scope.key for scope in scopes if scope.key}
    own = _count_open_runs("schedule_id", inline_ids({scope.schedule_id for scope in scopes}))
    shared = _count_open_runs("concurrency_key", keys) if keys else {}
    return {
        scope: _sum_counts(
            each
            for each in (
                *(row for row in own.get(scope.schedule_id, ()) if not (scope.key and row.key)),
                *(shared.get(scope.key, ()) if scope.key else ()),
            )
        )
        for scope in scopes
    }


def runs_in_scope(scope: Scope) -> RunQuerySet:
    """Return the runs that ``open_runs`` counts for ``scope``."""
    own = models.Q(schedule=scope.schedule_id)
    if scope.key:
        # The first condition uses the index; the second ignores the collation.
        same = models.Q(concurrency_key=scope.key, exactly=ExactText(models.Value(scope.key)))
        own = same | (own & models.Q(concurrency_key=""))
    return Run.objects.open().annotate(exactly=ExactText("concurrency_key")).filter(own)


class _RunCounts(NamedTuple):
    key: str
    active: int
    executing: int
    backfilling: int
    first: int | None
    waiting: int
    first_waiting: int | None


def _sum_counts(counted: Iterable[_RunCounts]) -> OpenRuns:
    rows = list(counted)
    active_ids = [row.first for row in rows if row.first is not None]
    waiting_ids = [row.first_waiting for row in rows if row.first_waiting is not None]
    return OpenRuns(
        active=sum(row.active for row in rows),
        executing=sum(row.executing for row in rows),
        backfilling=sum(row.backfilling for row in rows),
        blocked_by=min(active_ids or waiting_ids, default=None),
        waiting=sum(row.waiting for row in rows),
    )


def _count_open_runs(column: str, values: object) -> dict[Any, list[_RunCounts]]:
    """Count open runs by ``column``, with one entry per schedule and concurrency key.

    Keys are compared exactly, regardless of the collation.
    """
    is_active = ~models.Q(state=Run.State.QUEUED) | models.Q(attempt__gt=0)
    rows = (
        Run.objects.open()
        .filter(**{f"{column}__in": values})
        .order_by()
        .annotate(exactly=ExactText("concurrency_key"))
        .values_list("schedule_id", "concurrency_key", "exactly")
        .annotate(
            active=models.Count("id", filter=is_active),
            executing=models.Count("id", filter=~models.Q(state=Run.State.QUEUED)),
            backfilling=models.Count("id", filter=is_active & models.Q(backfill__isnull=False)),
            first=models.Min("id", filter=is_active),
            waiting=models.Count("id", filter=_IN_QUEUE),
            first_waiting=models.Min("id", filter=_IN_QUEUE),
        )
    )
    grouped: dict[Any, list[_RunCounts]] = {}
    for schedule_id, key, _exactly, *counts in rows:
        name = schedule_id if column == "schedule_id" else key
        grouped.setdefault(name, []).append(_RunCounts(key, *counts))
    return grouped


class Replaced(NamedTuple):
    """The number of skipped runs, and the ids of those that may trigger followers."""

    skipped_count: int
    parent_ids: list[int]


def replace_runs(
    overlapped: Mapping[Scope, tuple[OverlapAction, OpenRuns]], *, with_followers: Collection[int]
) -> Replaced:
    """Apply the "replace" policy: skip waiting runs and ask blocking runs to stop.

    Queued manual runs and backfill runs are kept, since a newer occurrence is no substitute for
    them. Ids are collected for the schedules in ``with_followers`` and for scopes with a
    concurrency key.
    """
    count = 0
    now = database_now() if overlapped else None
    skipped: list[int] = []
    for scope, (action, runs) in overlapped.items():
        existing = runs_in_scope(scope)
        # Chained runs that are not claimed yet are replaced too.
        chained = models.Q(reason=Run.Reason.NONE, trigger=Run.Trigger.CHAIN)
        waiting = existing.filter(_IN_QUEUE | chained & models.Q(state=Run.State.QUEUED, attempt=0))
        if scope.key or scope.schedule_id in with_followers:
            skipped += waiting.select_for_update().order_by("pk").values_list("pk", flat=True)
        count += waiting.update(
            state=Run.State.SKIPPED,
            reason=Run.Reason.OVERLAP,
            finished_at=now,
            details={"blocked_by": runs.blocked_by if runs.active else None, "replaced": True},
        )
        if action == "queue":
            existing.filter(
                state__in=Run.ACTIVE_STATES, cancel_requested_at=None, backfill=None
            ).update(cancel_requested_at=now, cancel_cause=REPLACE_CAUSE)
    return Replaced(count, skipped)
