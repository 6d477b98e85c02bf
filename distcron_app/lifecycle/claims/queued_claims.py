"""Claim queued runs."""

import dataclasses
from collections import Counter, namedtuple
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import Model, Q, QuerySet

from distcron_app.conf import Environment, current_environment
from distcron_app.database.bulk import update_instances
from distcron_app.database.compiled import AMONG_IDS, compiled
from distcron_app.database.connection import atomic, db_alias
from distcron_app.jobs.task_calls import digest_of
from distcron_app.lifecycle.backfills import active_counts, backfill_may_start
from distcron_app.lifecycle.chains import queue_followers
from distcron_app.lifecycle.claims.claim_loading import RUN_FIELDS, SCHEDULE_FIELDS, to_claimed_runs
from distcron_app.lifecycle.claims.merging import merge_equal_calls
from distcron_app.lifecycle.nodes import claim_time
from distcron_app.lifecycle.policies import catching_up
from distcron_app.lifecycle.policies.admission import Admission, admit, uncount
from distcron_app.lifecycle.policies.overlap import (
    OVERLAP_FIELDS,
    OpenRuns,
    OverlapAction,
    Scope,
    ScopeIndex,
    active_runs,
    lock_scopes,
    open_runs,
    overlap_action,
    replace_runs,
)
from distcron_app.lifecycle.types import Claimed, ClaimedRun, SkippedRun
from distcron_app.models import Backfill, Run, Schedule
from distcron_app.models.runs import holds_place, unindexed
from distcron_app.models.schedule_fields import PAUSE_FIELDS

_IS_QUEUED = Q(state=Run.State.QUEUED)
_RUN_FIELDS = frozenset({*RUN_FIELDS, "concurrency_key", "call_digest", "details", "finished_at"})
_SCHEDULE_FIELDS = frozenset({*SCHEDULE_FIELDS, *OVERLAP_FIELDS, *PAUSE_FIELDS, "fencing_token"})
_CLAIM_FIELDS = (
    *("state", "fencing_token", "owner_token"),
    *("node_id", "environment", "claimed_at", "call_digest"),
)

_Candidate = namedtuple("_Candidate", "id schedule_id concurrency_key backfill_id trigger attempt")


def claim_queued(
    owner_tokens: Mapping[int, str],
    node_id: UUID,
    *,
    only_if_active: Collection[int] = (),
    successors: Collection[int] = (),
) -> Claimed:
    """Claim queued runs. ``owner_tokens`` maps their ids to new owner tokens, in claim order.

    A run stays queued while its schedule, concurrency key or backfill is at its limit. A run
    delayed by start jitter gets its overlap decision only now, and is skipped if the schedule was
    paused meanwhile. Other scheduled runs wait for the resume. Keys and schedules are locked first,
    as in ``claim``, so each function sees the other's runs.

    The node has no lock or slot for the run ids in ``only_if_active``. Those runs are never
    claimed, but get their overlap decision if another run blocks them.

    The ids in ``successors`` are claimed beyond the limit if all runs before them in their scope
    are. The node must start each only in the place of a run that has ended.
    """
    if not owner_tokens:
        return Claimed()
    candidates = list(map(_Candidate._make, _queued(current_environment()).rows(ids=owner_tokens)))
    keys = {each.concurrency_key for each in candidates if each.concurrency_key}
    with atomic():
        locked_keys = {"", *lock_scopes(keys)}
        candidates = [each for each in candidates if each.concurrency_key in locked_keys]
        schedule_ids = {each.schedule_id for each in candidates} - {None}
        schedules = {each.pk: each for each in _lock(Schedule, _SCHEDULE_FIELDS, schedule_ids)}
        if not schedules or (now := claim_time(node_id)) is None:
            return Claimed()
        candidates = [each for each in candidates if each.schedule_id in schedules]
        counts = _count_others(candidates, schedules)
        backfills = _backfills({each.backfill_id for each in candidates} - {None})
        locked = _lock(Run, _RUN_FIELDS, [each.id for each in candidates], _IS_QUEUED)
        batch = _Batch(schedules, counts, backfills, now)
        places = {pk: place for place, pk in enumerate(owner_tokens)}
        for run in sorted(locked, key=lambda run: places[run.pk]):
            if run.due_at <= now:
                may_claim = run.pk not in only_if_active
                batch.decide(run, may_claim=may_claim, is_successor=run.pk in successors)
        return batch.write(owner_tokens, node_id)


def _count_others(
    candidates: Sequence[_Candidate], schedules: Mapping[int, Schedule]
) -> dict[Scope, OpenRuns]:
    """Count the open runs that may block the queued runs in ``candidates``.

    Runs that cannot affect them are not counted, because a backlog can be of any size.
    """
    limited = [
        each
        for each in candidates
        if each.backfill_id or schedules[each.schedule_id].active_limit is not None
    ]
    new = [each for each in limited if each.attempt == 0]
    if any(each.backfill_id or each.trigger == Run.Trigger.TIMETABLE for each in new):
        counts = open_runs(set(map(_scope_of, limited)))
    else:
        counts = active_runs(
            of_new=set(map(_scope_of, new)),
            of_retries={_scope_of(each) for each in limited if each.attempt},
        )
    return dict.fromkeys(map(_scope_of, candidates), OpenRuns()) | counts


class _Batch:
    """Decides whether to claim, skip or leave each queued run of a locked batch.

    Each decision takes the earlier ones into account.
    """

    def __init__(
        self,
        schedules: Mapping[int, Schedule],
        counts: dict[Scope, OpenRuns],
        backfills: dict[int, Backfill],
        now: datetime,
    ) -> None:
        self.schedules, self.counts, self.backfills = schedules, counts, backfills
        self.backfill_counts = Counter(active_counts(backfills))
        self.scopes = ScopeIndex(counts)
        self.now = now
        self.claimed: list[Run] = []
        self.decided: list[Run] = []
        self.replacing: dict[Scope, tuple[OverlapAction, OpenRuns]] = {}
        # Whether the last run of each scope was claimed, so that a successor may follow it.
        self.was_claimed: dict[Scope, bool] = {}
        # The ids of the claimed calls of unique tasks, by digest.
        self.servers: dict[str, int] = {}

    def decide(self, run: Run, *, may_claim: bool, is_successor: bool) -> None:
        """Claim the run, skip it or leave it queued."""
        if run.call_digest in self.servers:
            return  # write() merges it.
        scope, backfill_id = _scope_of(run), run.backfill_id or 0
        schedule, existing = self.schedules[run.schedule_id or 0], self.counts[scope]
        follows_claim = self.was_claimed.pop(scope, False)
        if schedule.is_paused_at(self.now) and run.is_undecided:
            self._skip(run, Run.Reason.PAUSED, None)
            return
        if schedule.state == Schedule.State.PAUSED and run.waits_during_pause:
            return
        if run.waits_in_backfill and not backfill_may_start(
            self.backfills[backfill_id], existing, self.backfill_counts[backfill_id]
        ):
            return
        if run.is_jitter_pending:
            admission = admit(schedule, existing, due_at=run.due_at, now=self.now)
            action = admission.action
            if may_claim or action != "start":
                self._apply(run, admission, existing)
        elif is_successor:
            action = "start" if follows_claim else "queue"
        else:
            action = overlap_action(schedule, existing, has_begun=run.attempt > 0, was_queued=True)
        if may_claim and action == "start":
            self.claimed.append(run)
            self.was_claimed[scope] = True
            # A later attempt may resume from a checkpoint, so it is no substitute for a new call.
            if not run.attempt and (digest := digest_of(run.arguments)):
                self.servers.setdefault(digest, run.pk)
            self._count_as_active(run)
            self.backfill_counts[backfill_id] += 1

    def write(self, owner_tokens: Mapping[int, str], node_id: UUID) -> Claimed:
        """Store the decisions, and queue the followers of the runs that they ended."""
        schedules, now = self.schedules, self.now
        runs = _write_queued_claims(self.claimed, schedules, owner_tokens, node_id, now)
        merge_equal_calls(self.servers, now)
        # Apply the "replace" policy before storing this batch's decisions. It skips all waiting
        # runs, so the new runs would replace themselves if they were already stored as waiting.
        replaced = replace_runs(self.replacing, now)
        update_instances(self.decided, ["state", "reason", "details", "finished_at"])
        skipped = [run for run in self.decided if run.state == Run.State.SKIPPED]
        uncount([*replaced, *skipped], now)
        reported = tuple(_to_skipped_run(run, schedules[run.schedule_id or 0]) for run in skipped)
        catching_up.mark_skips(catching_up.blockers_of(reported))
        followers_skipped = queue_followers([run.pk for run in (*replaced, *skipped)])
        return Claimed(
            runs=tuple(runs), skipped=reported, also_skipped=len(replaced) + followers_skipped
        )

    def _apply(self, run: Run, admission: Admission, existing: OpenRuns) -> None:
        scope = _scope_of(run)
        if admission.replaces:
            self.replacing[scope] = (admission.action, existing)
        if admission.action == "skip":
            self._skip(run, admission.reason, admission.details)
        elif admission.action == "queue":
            run.reason, run.details = admission.reason, admission.details
            self.decided.append(run)
            self.counts[scope] = dataclasses.replace(
                existing,
                waiting=existing.waiting + 1,
                own_waiting=existing.own_waiting + 1,
                own_scheduled=existing.own_scheduled + 1,
            )

    def _count_as_active(self, run: Run) -> None:
        """Add a claimed run to the counts that the rest of the batch is checked against."""
        added = 0 if holds_place(run.trigger, run.attempt) else 1
        # A run that has waited for overlap is already among its schedule's scheduled runs.
        is_new = added and run.trigger == Run.Trigger.TIMETABLE and run.reason != Run.Reason.OVERLAP
        for scope in self.scopes.affected_by(_scope_of(run)):
            existing, is_own = self.counts[scope], scope.schedule_id == run.schedule_id
            self.counts[scope] = OpenRuns(
                active=existing.active + added,
                executing=existing.executing + 1,
                blocked_by=existing.blocked_by or run.pk,
                waiting=existing.waiting,
                own_waiting=existing.own_waiting,
                own_scheduled=existing.own_scheduled + (is_new and is_own),
            )

    def _skip(self, run: Run, reason: str, details: dict[str, Any] | None) -> None:
        run.state, run.reason, run.details = Run.State.SKIPPED, reason, details
        run.finished_at = self.now
        self.decided.append(run)


def _backfills(ids: set[int]) -> dict[int, Backfill]:
    return Backfill.objects.only("overlap", "most_active").in_bulk(ids) if ids else {}


def _scope_of(run: Run | _Candidate) -> Scope:
    return Scope(run.schedule_id or 0, run.concurrency_key)


def _to_skipped_run(run: Run, schedule: Schedule) -> SkippedRun:
    return SkippedRun(
        run_id=run.pk or 0,
        schedule_key=schedule.key,
        scheduled_at=run.scheduled_time,
        reason=run.reason,
        details=run.details,
    )


@compiled
def _queued(environment: Environment) -> QuerySet[Any, Any]:
    queued = Run.objects.here(environment).filter(AMONG_IDS, unindexed(_IS_QUEUED))
    return queued.order_by().values_list(*_Candidate._fields)


def _lock[M: Model](
    model: type[M], fields: frozenset[str], ids: Collection[int], *conditions: Q
) -> list[M]:
    """Lock rows in primary key order, skipping locked ones. Other fields are deferred."""
    names = tuple(each.attname for each in model._meta.concrete_fields if each.attname in fields)
    rows = _values(model, names, *conditions).rows(ids=ids, unlocked=[model])
    return [model.from_db(db_alias(), names, row) for row in rows]


@compiled
def _values(model: type[Model], names: tuple[str, ...], *conditions: Q) -> QuerySet[Any, Any]:
    rows = model._default_manager.filter(AMONG_IDS, *map(unindexed, conditions))
    return rows.order_by("pk").values_list(*names)


def _write_queued_claims(
    runs: Sequence[Run],
    schedules: Mapping[int, Schedule],
    owner_tokens: Mapping[int, str],
    node_id: UUID,
    now: datetime,
) -> list[ClaimedRun]:
    environment = current_environment().name or None
    for run in runs:
        schedule = schedules[run.schedule_id or 0]
        schedule.fencing_token += 1
        run.schedule = schedule
        run.state = Run.State.CLAIMED
        run.fencing_token = schedule.fencing_token
        run.owner_token = owner_tokens[run.pk]
        run.node_id, run.environment = node_id, environment
        run.claimed_at, run.call_digest = now, None
    update_instances([schedules[run.schedule_id or 0] for run in runs], ["fencing_token"])
    update_instances(runs, _CLAIM_FIELDS)
    return to_claimed_runs(runs)
