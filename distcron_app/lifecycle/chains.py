"""Chains: trigger follower schedules when a run ends.

``queue_followers`` runs in the transaction that ends the parent run, so both commit or neither
does. Callers on the hot path skip it if their own statement found no links.
"""

import dataclasses
import functools
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from django.db.models import Count, Exists, Min, OuterRef, Q

from distcron_app.conf import Environment, current_environment
from distcron_app.database.bulk import batches, id_list, inline_ids, insert_instances
from distcron_app.database.connection import connection
from distcron_app.database.instants import database_now
from distcron_app.database.text_matching import ExactText
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.policies import catching_up
from distcron_app.lifecycle.policies.admission import admit, new_run, uncount
from distcron_app.lifecycle.policies.overlap import (
    BY_POLICY,
    OVERLAP_FIELDS,
    REPLACE_CAUSE,
    OpenRuns,
    OverlapAction,
    Scope,
    ScopeIndex,
    absorbs_bursts,
    replace_runs,
)
from distcron_app.lifecycle.types import Finished
from distcron_app.models import ChainLink, ChainStart, Run, Schedule
from distcron_app.models.runs import IS_JITTER_PENDING
from distcron_app.models.schedule_fields import PAUSE_FIELDS
from distcron_app.workers.attempts.results import exact_text

# This limit ends endless chains. Validation rejects cycles, but links that were written without
# validation may contain one.
MAX_CHAIN_DEPTH = 50
_CHUNK = 200
# A key in the details of a waiting chained run, with the result of ``Lineage.pacing_schedule()``.
PACED_BY = "paced_by"
# The fields that this module loads. Reading any other field would cost a query per run.
_PARENT_FIELDS = (
    *("state", "reason", "attempt", "result", "requested_in", "environment"),
    *Run.SCHEDULED_TIME_FIELDS,
    *("cancel_requested_at", "cancel_cause"),
    *("schedule__key", "schedule__environments", "chain_start__depth", "chain_start__scheduled_at"),
)
_FOLLOWER_FIELDS = (
    *("name", "job", "arguments", "delivery", "queue", "priority", "concurrency_key"),
    *("environments", *PAUSE_FIELDS, *OVERLAP_FIELDS),
)

_EVENTS = {
    Run.State.SUCCEEDED: ChainLink.Event.SUCCEEDED,
    Run.State.FAILED: ChainLink.Event.FAILED,
    Run.State.LOST: ChainLink.Event.FAILED,
    Run.State.SKIPPED: ChainLink.Event.SKIPPED,
}


def chain_event(run: Run) -> str | None:
    """Return the ``ChainLink.Event`` that a finished run fires, if any."""
    # A run that was asked to stop triggers no follower. The exception is a run that the overlap
    # policy "replace" asked to stop and that still succeeded. Without it, a job that always
    # overruns would never trigger its followers.
    is_exempt = run.state == Run.State.SUCCEEDED and run.cancel_cause == REPLACE_CAUSE
    if run.cancel_requested_at is not None and not is_exempt:
        return None
    if run.state == Run.State.SKIPPED and run.reason in Run.NON_TRIGGERING_REASONS:
        return None
    return _EVENTS.get(Run.State(run.state))


def has_followers() -> Exists:
    """Return an EXISTS that tests whether the outer run's schedule has any chain link."""
    return Exists(ChainLink.objects.filter(schedule=OuterRef("schedule")).order_by())


def followed_schedules(schedule_ids: Collection[int], *events: str) -> set[int]:
    """Return the ids of those schedules that trigger another schedule on these events.

    Without ``events``, any link counts. Makes at most one query.
    """
    if not schedule_ids:
        return set()
    # Raw SQL, because every batch of outcomes asks, and a queryset takes longer to build.
    select = "SELECT schedule_id, event FROM distcron_chainlink WHERE schedule_id"
    with connection.cursor() as cursor:
        cursor.execute(f"{select} IN ({id_list(schedule_ids)})")
        return {pk for pk, event in cursor.fetchall() if not events or event in events}


def queue_followers(run_ids: Collection[int], reports: Iterable[Finished] = ()) -> int:
    """Queue the followers of these runs, once each, and return how many of them were skipped.

    The caller must have ended and locked the runs. Takes one query if there are no links, otherwise
    a fixed number per level of skipped followers. ``reports`` supply the runs' exact results.
    """
    skipped_count = 0
    results = {
        each.run_id: exact_text(each.result, each.chained_result)
        for each in reports
        if each.state == Run.State.SUCCEEDED and each.result is not None
    }
    while run_ids:
        run_ids = _queue_next_level(run_ids, results)
        skipped_count += len(run_ids)
    return skipped_count


def settled_losses(runs: Iterable[Run]) -> set[int]:
    """Return the ids of the lost runs whose loss has queued a follower.

    Such a run must not start again by itself, because the follower may have undone its work.
    """
    lost = {(run.pk, run.attempt) for run in runs if run.state == Run.State.LOST}
    if not lost:
        return set()
    starts = ChainStart.objects.filter(parent__in=inline_ids([pk for pk, _attempt in lost]))
    return {pk for pk, _attempt in lost.intersection(starts.values_list("parent_id", "attempt"))}


def chain_starts(runs: Collection[Run]) -> dict[int, ChainStart]:
    """Return the ChainStart of each chained run by run id, using at most one query."""
    run_ids = [run.pk for run in runs if run.has_parent]
    starts = ChainStart.objects.filter(pk__in=inline_ids(run_ids)) if run_ids else ()
    return {start.run_id: start for start in starts}


def inherit_parent(run: Run, earlier: Run) -> None:
    """Give a new manual run the parent, and so the idempotency key, of the run that it repeats.

    Call this in the transaction that inserts ``run``. The ChainStart row is copied, because
    ``earlier`` will be pruned before ``run``.
    """
    start = ChainStart.objects.filter(pk=earlier.pk).first()
    if start is None:
        return
    start.run_id, start.schedule_id = run.pk, None
    start.save(force_insert=True)
    run.parent_id = start.parent_id
    run.save(update_fields=["parent"])


def _queue_next_level(run_ids: Collection[int], results: Mapping[int, str | None]) -> list[int]:
    """Queue the direct followers of these runs, and return the ids of any skipped runs.

    A skipped run may trigger followers of its own.
    """
    ended = list(
        Run.objects.filter(has_followers(), pk_in(run_ids))
        .select_related("schedule", "chain_start")
        .only(*_PARENT_FIELDS)
        .order_by("pk")
    )
    triggers = _find_triggers(ended) if ended else []
    if not triggers:
        return []
    follower_ids = {trigger.follower_id for trigger in triggers}
    # Lock the links to each follower, to serialize its overlap decisions. Locking its schedule row
    # instead could deadlock: a claim holds that row while it waits for the runs that are locked
    # here.
    list(
        ChainLink.objects.select_for_update()
        .filter(follower__in=inline_ids(follower_ids))
        .order_by("pk")
        .values_list("pk", flat=True)
    )
    already_triggered = set(
        ChainStart.objects.filter(parent__in=inline_ids(run_ids)).values_list(
            "parent_id", "attempt", "schedule_id"
        )
    )
    triggers = [trigger for trigger in triggers if trigger.key not in already_triggered]
    followers = Schedule.objects.filter(pk_in(follower_ids)).only(*_FOLLOWER_FIELDS).in_bulk()
    limited = [each for each in followers.values() if each.active_limit is not None]
    now = database_now()
    batch = _FollowerBatch(followers, _follower_runs(limited), run_ids, now)
    for trigger in triggers:
        batch.add(trigger)
    replaced = replace_runs(batch.replaced, now)
    uncount(replaced, now)
    skipped = [run.pk for run in replaced]
    _insert(batch.rows)
    starts = (
        trigger.start(run, results.get(trigger.parent.pk))
        for trigger, run in zip(batch.triggers, batch.rows, strict=True)
    )
    for some in batches(starts, lambda start: len(start.exact_result or "")):
        insert_instances(some)
    catching_up.mark_skips(batch.blockers(skipped))
    return [*skipped, *(run.pk for run in batch.rows if run.state == Run.State.SKIPPED)]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Trigger:
    """A finished run and one schedule that it triggers."""

    parent: Run
    follower_id: int

    @property
    def key(self) -> tuple[int, int, int]:
        return self.parent.pk, self.parent.attempt, self.follower_id

    @property
    def depth(self) -> int:
        chain_start: ChainStart | None = getattr(self.parent, "chain_start", None)
        return 1 if chain_start is None else chain_start.depth + 1

    @property
    def environment(self) -> Environment | None:
        """Return the environment in which the parent ran, or None if that is not known."""
        if (name := self.parent.belongs_to) is not None:
            return current_environment()._replace(name=name)
        # The parent has no stored environment, so assume this one if its schedule runs here. If
        # not, this node has only recovered the parent. Return None, so that the follower stays
        # queued for a node that may run it.
        return current_environment() if self.parent.starts_here else None

    def start(self, run: Run, exact_result: str | None) -> ChainStart:
        parent = self.parent
        return ChainStart(
            run_id=run.pk,
            parent_id=parent.pk,
            attempt=parent.attempt,
            schedule_id=self.follower_id,
            parent_key=parent.schedule.key if parent.schedule else "",
            state=parent.state,
            reason=parent.reason,
            scheduled_at=parent.scheduled_time,
            result=parent.result if parent.state == Run.State.SUCCEEDED else None,
            exact_result=exact_result,
            depth=self.depth,
        )


class _FollowerRuns(NamedTuple):
    """A follower's open runs, and the id of the oldest active one."""

    runs: OpenRuns
    active_id: int | None


class _FollowerBatch:
    """Builds follower runs. Each overlap decision takes the earlier ones into account."""

    def __init__(
        self,
        followers: Mapping[int, Schedule],
        follower_runs: Mapping[int, _FollowerRuns],
        parent_ids: Collection[int],
        now: datetime,
    ) -> None:
        self._followers, self._parent_ids = followers, parent_ids
        self._open_runs = {pk: each.runs for pk, each in follower_runs.items()}
        self._active = {pk: each.active_id for pk, each in follower_runs.items()}
        self._now = now
        # The number of stored runs that wait, by follower and pacing schedule.
        self._paced: dict[tuple[int, int], int] = {}
        self.triggers: list[_Trigger] = []
        self.rows: list[Run] = []
        self.replaced: dict[Scope, tuple[OverlapAction, OpenRuns]] = {}

    @functools.cached_property
    def _is_restricted(self) -> bool:
        return Schedule.objects.are_restricted()

    def add(self, trigger: _Trigger) -> None:
        schedule = self._followers.get(trigger.follower_id)
        if schedule is None:
            return
        run = new_run(
            schedule,
            arguments=schedule.arguments,
            concurrency_key=schedule.scope(),
            trigger=Run.Trigger.CHAIN,
            parent=trigger.parent,
            effective_at=trigger.parent.scheduled_time,
            due_at=self._now,
        )
        environment = trigger.environment
        if environment is not None:
            run.environment = environment.name or None
            run.requested_in = environment.binding(
                schedule.environments, is_restricted=bool(environment.name) and self._is_restricted
            )
        if environment is not None and not environment.runs(schedule.environments):
            _skip(run, Run.Reason.ENVIRONMENT)
        elif schedule.is_paused_at(self._now):
            _skip(run, Run.Reason.PAUSED)
        elif schedule.state == Schedule.State.INVALID:
            _skip(run, Run.Reason.INVALID)
        elif trigger.depth > MAX_CHAIN_DEPTH:
            _skip(run, Run.Reason.CHAIN_DEPTH)
        else:
            self._queue(run, schedule)
        self.triggers.append(trigger)
        self.rows.append(run)

    def blockers(self, replaced_ids: Collection[int]) -> dict[int, int | None]:
        """Map the id of each run skipped for overlap to the run that blocked or replaced it.

        Call this after the new runs are inserted, because it needs their ids.
        """
        queued = {run.schedule_id: run.pk for run in self.rows if run.state == Run.State.QUEUED}
        replaced = Run.objects.filter(pk__in=inline_ids(replaced_ids)) if replaced_ids else ()
        return {
            run.pk: (run.details or {}).get("blocked_by") or queued.get(run.schedule_id)
            for run in (*replaced, *self.rows)
            if (run.state, run.reason) == (Run.State.SKIPPED, Run.Reason.OVERLAP)
        }

    def _queue(self, run: Run, schedule: Schedule) -> None:
        existing = self._open_runs.get(schedule.pk, OpenRuns())
        action, reason, details, replaces = admit(
            schedule, existing, due_at=run.due_at, now=self._now, is_chained=True
        )
        if action != "start" and absorbs_bursts(schedule):
            pacer = self._lineage.pacing_schedule(run.parent_id or 0)
            if action == "queue" or self._has_room(schedule, pacer):
                action, details = "queue", {"blocked_by": existing.blocked_by}
                details |= {PACED_BY: pacer} if pacer else {}
        if action == "skip":
            policy = schedule.effective_overlap(is_chained=True)
            if policy != Schedule.Overlap.QUEUE_ALL:
                details = (details or {}) | {BY_POLICY: policy}
            _skip(run, reason, details)
            return
        run.reason, run.details = reason, details
        if replaces and action == "queue":
            self._replace(_scope_of(schedule), existing)
        self._open_runs[schedule.pk] = dataclasses.replace(
            existing,
            active=existing.active + (action == "start"),
            waiting=existing.waiting + (action == "queue"),
            own_waiting=existing.own_waiting + (action == "queue"),
        )

    def _has_room(self, follower: Schedule, pacer: int | None) -> bool:
        """Return whether a full queue takes another run.

        The limit is only for a follower that is slower than a parent's schedule, so it counts the
        runs of each such schedule separately, and no others.
        """
        if pacer is None:
            return True
        if (follower.pk, pacer) not in self._paced:
            waiting = Run.objects.open().filter(
                schedule=follower, state=Run.State.QUEUED, attempt=0
            )
            self._paced[follower.pk, pacer] = waiting.filter(details__paced_by=pacer).count()
        return self._paced[follower.pk, pacer] < follower.max_queued

    @functools.cached_property
    def _lineage(self) -> catching_up.Lineage:
        return catching_up.Lineage(self._parent_ids)

    def _replace(self, scope: Scope, existing: OpenRuns) -> None:
        active = self._active.get(scope.schedule_id)
        blocking = dataclasses.replace(existing, blocked_by=active)
        self.replaced.setdefault(scope, ("queue", blocking))
        for row in self.rows:
            if row.schedule_id == scope.schedule_id and row.state == Run.State.QUEUED:
                details = {"blocked_by": existing.blocked_by, "replaced": True}
                _skip(
                    row, Run.Reason.OVERLAP, details | {BY_POLICY: Schedule.Overlap.REPLACE.value}
                )


def _find_triggers(ended: Sequence[Run]) -> list[_Trigger]:
    links: dict[tuple[int, str], list[int]] = {}
    rows = ChainLink.objects.filter(
        schedule__in=inline_ids({run.schedule_id or 0 for run in ended})
    )
    for schedule_id, on, follower_id in rows.order_by("pk").values_list(
        "schedule", "event", "follower"
    ):
        links.setdefault((schedule_id, on), []).append(follower_id)
    return [
        _Trigger(parent=run, follower_id=follower_id)
        for run in ended
        if (event := chain_event(run)) is not None
        for follower_id in links.get((run.schedule_id or 0, event), ())
    ]


def _scope_of(schedule: Schedule) -> Scope:
    return Scope(schedule.pk, schedule.scope())


def _follower_runs(followers: Iterable[Schedule]) -> dict[int, _FollowerRuns]:
    """Return the followers' open runs, using one query, or two with concurrency keys.

    A queued run that only needs a free slot counts as active, so that the result does not depend on
    how quickly a node claims it. The claim checks again while it has the concurrency key locked.
    """
    is_waiting = Q(state=Run.State.QUEUED, attempt=0, reason=Run.Reason.OVERLAP)
    is_held_back = Q(IS_JITTER_PENDING, state=Run.State.QUEUED)
    in_queue = is_waiting & ~Q(trigger=Run.Trigger.MANUAL)
    is_active = ~Q(state=Run.State.QUEUED) | Q(attempt__gt=0)
    aggregates = {
        "ahead": Count("id", filter=~is_waiting & ~is_held_back),
        "first": Min("id", filter=~is_waiting & ~is_held_back),
        "active": Min("id", filter=is_active),
        "waiting": Count("id", filter=in_queue),
    }
    scopes = [_scope_of(each) for each in followers]
    keys = {scope.key for scope in scopes if scope.key}
    # Keys are compared exactly, regardless of the collation.
    runs = Run.objects.blocking().order_by().annotate(exactly=ExactText("concurrency_key"))
    groups = runs.values("schedule_id", "concurrency_key", "exactly").annotate(**aggregates)  # type: ignore[misc]
    own = groups.filter(schedule__in=inline_ids([scope.schedule_id for scope in scopes]))
    counted = {
        Scope(row["schedule_id"] or 0, row["concurrency_key"]): row
        for row in (*own, *groups.filter(concurrency_key__in=keys))
    }
    index = ScopeIndex(scopes)
    rows: dict[int, list[Mapping[str, Any]]] = {}
    for group, row in counted.items():
        for scope in index.affected_by(group):
            rows.setdefault(scope.schedule_id, []).append(row)
    return {pk: _sum_follower_runs(pk, each) for pk, each in rows.items()}


def _sum_follower_runs(schedule_id: int, rows: Sequence[Mapping[str, Any]]) -> _FollowerRuns:
    active_id, first_id = (
        min((row[name] for row in rows if row[name]), default=None) for name in ("active", "first")
    )
    runs = OpenRuns(
        active=sum(row["ahead"] for row in rows),
        blocked_by=active_id or first_id,
        waiting=sum(row["waiting"] for row in rows),
        own_waiting=sum(row["waiting"] for row in rows if row["schedule_id"] == schedule_id),
    )
    return _FollowerRuns(runs, active_id)


def _skip(run: Run, reason: str, details: dict[str, Any] | None = None) -> None:
    run.state, run.reason, run.details = Run.State.SKIPPED, reason, details
    run.finished_at = run.due_at


def _insert(rows: Sequence[Run]) -> None:
    """Insert the runs and set their ids, which MySQL does not return from a bulk insert."""
    if connection.vendor == "postgresql":
        for run, pk in zip(rows, insert_instances(rows), strict=True):
            run.pk = pk
    elif connection.features.can_return_rows_from_bulk_insert:
        Run.objects.bulk_create(rows, batch_size=_CHUNK)
    else:
        for run in rows:
            run.save(force_insert=True)
