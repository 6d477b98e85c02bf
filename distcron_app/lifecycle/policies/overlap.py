"""Overlap policies: start, queue or skip a run, depending on the other open runs.

The runs that count are those in its scope: its schedule, or its concurrency key.

Decisions for one concurrency key are serialized. Locking its schedules is not enough, since they
are different rows. Each key maps to a ``ScopeLock`` row instead.
"""

import dataclasses
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, NamedTuple

from django.db import models

from distcron_app.database.bulk import inline_ids, update_instances
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import connection
from distcron_app.database.plans import Unindexed
from distcron_app.database.text_matching import ExactText
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.models import Run, RunQuerySet, Schedule, ScopeLock, scope_bucket
from distcron_app.models.policies import DEFAULT_MAX_QUEUED
from distcron_app.models.runs import IS_TASK, unindexed

# A key in the details of a skipped chained run, with the overlap policy that caused the skip. The
# policy is stored because the schedule's may change later.
BY_POLICY = "by_policy"
# Stored in Run.cancel_cause and matched for translation, so the text must not change.
REPLACE_CAUSE = "a newer occurrence replaces it"

type OverlapAction = Literal["start", "queue", "skip"]
type _Group = Literal["claimed", "running", "retrying", "waiting"]
# The fields of a schedule that ``overlap_action`` reads.
OVERLAP_FIELDS = ("kind", "overlap", "max_active", "max_queued")


# Manual, backfill and task runs do not count towards the queue limit.
_QUEUED_BY_POLICY = (Run.Trigger.TIMETABLE, Run.Trigger.CHAIN)
_IN_QUEUE = models.Q(
    state=Run.State.QUEUED, attempt=0, reason=Run.Reason.OVERLAP, trigger__in=_QUEUED_BY_POLICY
)
# A scheduled run that a user has retried is no substitute for a later one.
_IS_SCHEDULED = models.Q(trigger=Run.Trigger.TIMETABLE, triggered_by="")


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
        # Each scope is listed under its schedule id and under its concurrency key.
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
    """The numbers of unfinished runs of a schedule or concurrency key.

    Queued backfill runs, and runs that wait for a paused schedule to resume, are left out.
    ``executing`` (claimed or running) is a subset of ``active``. ``blocked_by`` is the id of the
    oldest active run, or else of the oldest waiting one. The ``own_`` counts leave out the other
    schedules that share the key, and ``own_scheduled`` has both active and waiting runs.
    """

    active: int = 0
    executing: int = 0
    blocked_by: int | None = None
    waiting: int = 0
    own_waiting: int = 0
    own_scheduled: int = 0

    def blocking(self, *, has_begun: bool) -> int:
        """Return how many runs count towards the concurrency limit; see ``overlap_action``."""
        return self.executing if has_begun else self.active

    @property
    def skip_details(self) -> dict[str, Any]:
        """Return the ``details`` of a run that is skipped because of these runs."""
        details = {"blocked_by": self.blocked_by}
        return details | ({"waiting": self.own_waiting} if self.own_waiting else {})


def overlap_action(
    schedule: Schedule,
    runs: OpenRuns,
    *,
    is_chained: bool = False,
    has_begun: bool = False,
    was_queued: bool = False,
) -> OverlapAction:
    """Return whether to start, queue or skip a run. Runs no query.

    A run that ``has_begun`` counts as active while it waits for a retry. Only executing runs block
    it, or waiting retries would block each other forever. A new run goes to the back of the queue,
    unlike one that ``was_queued``.
    """
    limit, policy = schedule.active_limit, schedule.effective_overlap(is_chained=is_chained)
    overtakes = bool(runs.waiting) and policy in _FIFO_POLICIES and not was_queued
    if limit is None or (runs.blocking(has_begun=has_begun) < limit and not overtakes):
        return "start"
    if policy == Schedule.Overlap.REPLACE:
        has_room = True  # The new run replaces the waiting ones.
    elif policy == Schedule.Overlap.QUEUE_ONE:
        has_room = not runs.own_waiting
    elif policy == Schedule.Overlap.QUEUE_ALL:
        has_room = runs.own_waiting < schedule.max_queued
    else:
        # Only the schedule's own scheduled runs do the new run's work, so it waits for any other.
        has_room = runs.own_scheduled < limit and schedule.max_queued > 0
    return "queue" if has_room else "skip"


_FIFO_POLICIES = (Schedule.Overlap.QUEUE_ONE, Schedule.Overlap.QUEUE_ALL)


def absorbs_bursts(schedule: Schedule) -> bool:
    """Return whether a follower's queue may exceed its limit for a backlog that will end.

    A limit below the default is strict, because someone has chosen it.
    """
    is_queueing = schedule.effective_overlap(is_chained=True) == Schedule.Overlap.QUEUE_ALL
    return is_queueing and schedule.max_queued >= DEFAULT_MAX_QUEUED


def open_runs(scopes: Collection[Scope]) -> dict[Scope, OpenRuns]:
    """Count the open runs of each scope, using one query, or two with concurrency keys.

    A scope without a key covers all runs of its schedule. A scope with a key covers the runs of any
    schedule with that key, and its own schedule's runs that have none.
    """
    return _count_scopes(scopes, ("claimed", "running", "retrying", "waiting"))


def active_runs(
    *, of_new: Collection[Scope], of_retries: Collection[Scope]
) -> dict[Scope, OpenRuns]:
    """Like ``open_runs``, but count only the runs that can block an already queued run.

    ``of_new`` has the scopes of first attempts, and ``of_retries`` those of later attempts. Waiting
    runs block neither kind, and a retry does not block another retry. Leaving these out matters,
    because a backlog may have any number of them.
    """
    counts = _count_scopes(set(of_retries) - set(of_new), ("claimed", "running"))
    return counts | _count_scopes(of_new, ("claimed", "running", "retrying"))


def _count_scopes(scopes: Collection[Scope], groups: tuple[_Group, ...]) -> dict[Scope, OpenRuns]:
    keys = frozenset(scope.key for scope in scopes if scope.key)
    own = _count_open_runs("schedule_id", frozenset(each.schedule_id for each in scopes), groups)
    shared = _count_open_runs("concurrency_key", keys, groups)
    return {
        scope: _sum_counts(
            scope.schedule_id,
            [
                *(row for row in own.get(scope.schedule_id, ()) if not (scope.key and row.key)),
                *(shared.get(scope.key, ()) if scope.key else ()),
            ],
        )
        for scope in scopes
    }


class _RunCounts(NamedTuple):
    schedule_id: int
    key: str
    group: _Group
    total: int
    first: int
    scheduled: int


def _sum_counts(schedule_id: int, rows: Sequence[_RunCounts]) -> OpenRuns:
    own = [row for row in rows if row.schedule_id == schedule_id]
    active = [row for row in rows if row.group != "waiting"]
    return OpenRuns(
        active=sum(row.total for row in active),
        executing=sum(row.total for row in rows if row.group in Run.ACTIVE_STATES),
        blocked_by=min((row.first for row in active or rows), default=None),
        waiting=sum(row.total for row in rows if row.group == "waiting"),
        own_waiting=sum(row.total for row in own if row.group == "waiting"),
        own_scheduled=sum(row.scheduled for row in own),
    )


def _count_open_runs(
    column: str, values: frozenset[Any], groups: tuple[_Group, ...]
) -> dict[Any, list[_RunCounts]]:
    """Count open runs by ``column``, with one entry per schedule, concurrency key and group.

    Keys are compared exactly, regardless of the collation.
    """
    grouped: dict[Any, list[_RunCounts]] = {}
    rows = _counts(column, values, groups).rows() if values else []
    for schedule_id, key, _exactly, *counts in rows:
        name = schedule_id if column == "schedule_id" else key
        grouped.setdefault(name, []).append(_RunCounts(schedule_id, key, *counts))
    return grouped


@compiled
def _counts(
    column: str, values: frozenset[Any], groups: tuple[_Group, ...]
) -> models.QuerySet[Any, Any]:
    """Return the query for ``_count_open_runs()``, as a UNION with one part per group.

    Each part reads its own range of an index, which avoids reading other queued runs.
    """
    parts = [
        _runs_of(group, column, values)  # type: ignore[misc]
        .order_by()
        .annotate(exactly=ExactText("concurrency_key"))
        .values_list("owner", "concurrency_key", "exactly")
        .annotate(
            kind=models.Value(group),
            total=models.Count("id"),
            first=models.Min("id"),
            scheduled=models.Count("id", filter=_IS_SCHEDULED),
        )
        for group in groups
    ]
    return parts[0].union(*parts[1:], all=True).order_by()


def _runs_of(group: _Group, column: str, values: frozenset[Any]) -> RunQuerySet:
    runs = Run.objects.annotate(owner=Unindexed("schedule_id", output_field=models.IntegerField()))
    if column == "schedule_id":
        is_own = models.Q(owner__in=inline_ids(values))
        # PostgreSQL might look for retries among all of a schedule's runs.
        runs = runs.filter(unindexed(is_own) if group == "retrying" else is_own)
    elif group == "waiting":
        return runs.filter(_IN_QUEUE, concurrency_key__in=values).not_held()
    else:
        # Avoid the index of concurrency keys, which contains a key's whole backlog.
        runs = runs.filter(unindexed(models.Q(concurrency_key__in=values)))
    if group == "retrying":
        return runs.holding_place()
    if group == "waiting":
        automatic = runs.in_lines().filter(attempt=0, trigger__in=_QUEUED_BY_POLICY)
        return automatic.filter(unindexed(_IN_QUEUE)).not_held()
    # Filter by a single state, because PostgreSQL may not search the index by a list of states.
    return runs.filter(state=group)


# The "replace" policy skips the runs that wait in the queue, and also chained runs that are not
# claimed yet.
_IS_REPLACEABLE = _IN_QUEUE | models.Q(
    state=Run.State.QUEUED, attempt=0, reason=Run.Reason.NONE, trigger=Run.Trigger.CHAIN
)
_IS_STOPPABLE = ~IS_TASK & models.Q(
    state__in=Run.ACTIVE_STATES, cancel_requested_at=None, backfill=None
)


def replace_runs(
    overlapped: Mapping[Scope, tuple[OverlapAction, OpenRuns]], now: datetime
) -> list[Run]:
    """Apply the "replace" policy: ask blocking runs to stop, and skip and return waiting ones.

    Queued manual runs, backfill runs and tasks are kept, since a newer occurrence is no substitute
    for them. The number of statements does not depend on the number of scopes.
    """
    if not overlapped:
        return []
    index, replacing = ScopeIndex(overlapped), {scope.schedule_id for scope in overlapped}
    affected = Run.objects.open().not_held().filter(_IS_REPLACEABLE | _IS_STOPPABLE).order_by()
    rows = affected.values_list("pk", "state", "schedule_id", "concurrency_key")
    blockers: dict[int, int | None] = {}
    stopping: list[int] = []
    for pk, state, schedule_id, key in (
        *rows.filter(schedule__in=inline_ids(replacing)),
        *rows.filter(concurrency_key__in={scope.key for scope in overlapped if scope.key}),
    ):
        for scope in index.affected_by(Scope(schedule_id or 0, key)):
            action, runs = overlapped[scope]
            if state == Run.State.QUEUED:
                blockers[pk] = runs.blocked_by if runs.active else None
            if action == "queue":
                # Ask queued runs to stop too, because a node may claim one before it is skipped
                # below.
                stopping.append(pk)
    waiting = Run.objects.select_for_update().filter(pk_in(blockers), _IS_REPLACEABLE)
    skipped = list(waiting.only("schedule", "trigger").order_by("pk")) if blockers else []
    for run in skipped:
        run.state, run.reason, run.finished_at = Run.State.SKIPPED, Run.Reason.OVERLAP, now
        run.details = {"blocked_by": blockers[run.pk], "replaced": True}
        if run.trigger == Run.Trigger.CHAIN and run.schedule_id in replacing:
            run.details[BY_POLICY] = Schedule.Overlap.REPLACE.value
    update_instances(skipped, ["state", "reason", "finished_at", "details"])
    if stopping:
        active = Run.objects.filter(pk_in(stopping), _IS_STOPPABLE)
        active.update(cancel_requested_at=now, cancel_cause=REPLACE_CAUSE)
    return skipped


def lock_scopes(keys: Collection[str], *, wait: bool = False) -> set[str]:
    """Lock concurrency keys until the transaction ends, and return those that were locked.

    Call this before locking any schedule. Keys that another transaction has locked are skipped
    unless ``wait`` is set. Takes no query without keys, and one unless a row is missing or locked.
    """
    buckets = {key: scope_bucket(key) for key in keys if key}
    if not buckets:
        return set()
    required = set(buckets.values())
    locked = _lock(required, wait=wait)
    if locked != required:
        existing = set(ScopeLock.objects.filter(pk__in=required).values_list("pk", flat=True))
        missing = sorted(required - existing)
        ScopeLock.objects.bulk_create(map(ScopeLock, missing), ignore_conflicts=True)
        # Lock the new rows too. If two transactions insert the same row, only the one that locks it
        # proceeds.
        locked |= _lock(missing, wait=wait)
    return {key for key, bucket in buckets.items() if bucket in locked}


def _lock(buckets: Collection[int], *, wait: bool) -> set[int]:
    can_skip = connection.features.has_select_for_update_skip_locked
    rows = ScopeLock.objects.select_for_update(skip_locked=can_skip and not wait)
    return set(rows.filter(pk__in=buckets).order_by("pk").values_list("pk", flat=True))
