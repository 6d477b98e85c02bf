"""Recover runs after a node or worker dies or a lock is released, and clean up the queue."""

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from uuid import UUID

from django.db.models import QuerySet

from distcron_app import signals
from distcron_app.conf import Environment, current_environment
from distcron_app.database.bulk import update_instances
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic, on_commit
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.database.rowlocks import first_unlocked, first_unlocked_of, lock_available
from distcron_app.errors import TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.attempts.output import store_attempts
from distcron_app.lifecycle.attempts.ownership import lock_owned, requeue, tokens_of
from distcron_app.lifecycle.chains import queue_followers, settled_losses
from distcron_app.lifecycle.policies.admission import uncount
from distcron_app.lifecycle.repairs.rejected import change_each
from distcron_app.lifecycle.types import ClaimedRun
from distcron_app.models import (
    Attempt,
    Node,
    Run,
    RunQuerySet,
    Schedule,
    ScheduleQuerySet,
    ended_attempt,
)
from distcron_app.models.nodes import KILLED_IN_DRAIN
from distcron_app.workers.attempts.failure_log import FailureRecord

# Runs per transaction. The next sweep handles the rest.
_BATCH = 500

_orphaned = compiled(Run.objects.orphaned)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Recovered:
    """The ids of recovered runs by new state, and the number of skipped followers.

    ``uncounted`` says how many of the lost and failed runs the totals leave out.
    """

    requeued: tuple[int, ...] = ()
    lost: tuple[int, ...] = ()
    failed: tuple[int, ...] = ()
    followers_skipped: int = 0
    uncounted: int = 0

    def __add__(self, other: Recovered) -> Recovered:
        return Recovered(
            requeued=self.requeued + other.requeued,
            lost=self.lost + other.lost,
            failed=self.failed + other.failed,
            followers_skipped=self.followers_skipped + other.followers_skipped,
            uncounted=self.uncounted + other.uncounted,
        )


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Released:
    """The result of releasing a lock. Writes with a lower fencing token are rejected."""

    fencing_token: int
    runs: Recovered


def requeue_unstarted(runs: Sequence[ClaimedRun], *, cause: str = "") -> int:
    """Requeue runs that no worker has begun, and return how many this node still owned.

    A run is ignored if its state changed after the claim, because its job may have begun. A
    reverted start does not count as an attempt, even if the run has been marked as lost. A lost run
    whose followers were queued stays lost. ``cause`` is shown as the error of a run that has had no
    attempt.
    """
    claimed = {run.run_id: run for run in runs}
    with atomic():
        rows = [
            run
            for run in Run.objects.select_for_update()
            .filter(pk__in=claimed, state__in=[*Run.ACTIVE_STATES, Run.State.LOST])
            .order_by("pk")
            if _matches_claim(run, claimed[run.pk])
        ]
        settled = settled_losses(rows)
        rows = [run for run in rows if run.pk not in settled]
        for run in rows:
            if run.state == Run.State.LOST:
                run.reason, run.error, run.fingerprint, run.finished_at = "", "", None, None
            if run.state != Run.State.CLAIMED:
                run.attempt -= 1
                run.started_at = None
                run.first_started_at = run.first_started_at if run.attempt else None
            run.error = run.error if run.attempt else cause
            requeue(run)
        _write(rows, "attempt", "started_at", "first_started_at")
    return len(rows)


def _matches_claim(run: Run, claimed: ClaimedRun) -> bool:
    expected = (claimed.state, claimed.fencing_token, claimed.owner_token)
    state = Run.State.RUNNING if run.state == Run.State.LOST else run.state
    return (state, run.fencing_token, run.owner_token) == expected


def recover(
    still_executing: Callable[[Mapping[int, int]], Collection[int]] = lambda runs: (),
) -> Recovered:
    """Recover a batch of runs from dead or stopped nodes.

    Claimed runs are requeued. Running ones are requeued if ``can_recover``, and otherwise marked as
    lost. The database already refuses any further start by that node. Its late outcome is still
    accepted for a lost run, but not once another attempt has begun.

    ``still_executing`` receives {run id: fencing token} for the running runs of dead nodes, and
    returns the ids to leave alone.
    """
    orphaned = _orphaned()
    if not orphaned.exists():
        return Recovered()
    candidates = list(
        orphaned.queryset.order_by("pk").values_list("pk", "fencing_token", "state", "node__state")
    )
    uncertain = [Run.State.RUNNING, Node.State.DEAD]
    executing = still_executing(
        {pk: token for pk, token, *states in candidates if states == uncertain}
    )
    ids = [pk for pk, *_ in candidates if pk not in executing]
    return _recover_abandoned(orphaned.queryset, ids)


def adopt(runs: Sequence[ClaimedRun], node_id: UUID) -> None:
    """Assign a node's running runs to the new id under which it has registered again.

    Runs that were recovered in the meantime are left alone.
    """
    tokens = tokens_of(runs)
    with atomic():
        running = lock_available(Run.objects.filter(pk__in=tokens, state=Run.State.RUNNING))
        candidates = running.order_by("pk").values_list("pk", "fencing_token", "owner_token")
        owned = [pk for pk, fencing, owner in candidates if tokens[pk] == (fencing, owner)]
        Run.objects.filter(pk__in=owned).update(node=node_id)


def recover_owned(
    runs: Sequence[ClaimedRun], *, reason: str, final_state: str, detail: str
) -> Recovered:
    """Recover this node's runs whose worker is gone, without waiting for a lease to expire.

    ``final_state`` is for runs that may not be repeated: failed if the job died, lost
    if a shutdown interrupted it, cancelled if it stopped on request. ``detail`` becomes the error
    text.
    """
    with atomic():
        rows = Run.objects.filter(pk__in=lock_owned(tokens_of(runs), ["running"])).order_by("pk")
        return _recover_runs(list(rows), reason, final_state=final_state, detail=detail)


def requeue_disconnected(claim: ClaimedRun) -> Recovered:
    """Requeue a run whose transaction was lost, if ``can_recover``. Otherwise change nothing."""
    with atomic():
        owned = lock_owned(tokens_of([claim]), ["running"])
        rows = list(Run.objects.filter(pk__in=owned))
        limits = _max_recoveries(rows)
        rows = [run for run in rows if can_recover(run, limits.get(run.schedule_id or 0, 0))]
        return _recover_runs(rows, Run.Reason.CONNECTION_LOST, final_state=Run.State.FAILED)


def release(schedule_id: int) -> Released:
    """Recover a schedule's active runs immediately, because a user released its lock.

    The runs are treated as in ``recover``. The fencing token is incremented first, so a holder that
    is still alive can neither start nor finish them; its late outcome is only recorded on the
    attempt. Raise Schedule.DoesNotExist.
    """
    with atomic():
        schedule = Schedule.objects.select_for_update().get(pk=schedule_id)
        return _release(schedule, Run.objects.filter(schedule=schedule_id))


def release_scope(concurrency_key: str) -> list[tuple[Schedule, Released]]:
    """Apply ``release`` to the active runs with this concurrency key, grouped by schedule."""
    with atomic():
        runs = Run.objects.filter(concurrency_key=concurrency_key, state__in=Run.ACTIVE_STATES)
        # Compare again in Python, because the database's collation may also match other keys.
        keyed = [run for run in runs if run.concurrency_key == concurrency_key]
        schedules = Schedule.objects.select_for_update().filter(  # type: ignore[misc]
            pk__in={run.schedule_id for run in keyed}
        )
        matching = Run.objects.filter(pk__in=[run.pk for run in keyed])
        return [
            (schedule, _release(schedule, matching.filter(schedule=schedule.pk)))
            for schedule in schedules.order_by("pk")
        ]


def _release(schedule: Schedule, runs: QuerySet[Run]) -> Released:
    schedule.fencing_token += 1
    Schedule.objects.bulk_update([schedule], ["fencing_token"])
    rows = runs.select_for_update().filter(state__in=Run.ACTIVE_STATES).order_by("pk")
    recovered = _recover_runs(list(rows), Run.Reason.RELEASED, fencing_token=schedule.fencing_token)
    return Released(fencing_token=schedule.fencing_token, runs=recovered)


def can_recover(run: Run, max_recoveries: int, *, reason: str = "") -> bool:
    """Return whether an interrupted run may be requeued. ``reason`` is that of the interruption.

    ``max_recoveries`` is the schedule's current limit, or 0 if it was deleted. The limit exists to
    stop a job that kills its nodes, so graceful shutdowns do not count.
    """
    if run.state == Run.State.CLAIMED:
        return True
    if run.delivery not in Schedule.REPEATING_DELIVERIES or run.cancel_requested_at:
        return False
    if reason == Run.Reason.SHUTDOWN:
        return max_recoveries > 0
    crashes = run.recoveries
    if crashes >= max_recoveries > 0:
        crashes -= run.attempts.filter(reason=Run.Reason.SHUTDOWN).count()
    return crashes < max_recoveries


def cancel_orphans() -> list[Run]:
    """Cancel and return the runs of deleted schedules that wait in the queue or in Celery."""
    orphaned = _without_schedule()
    if not orphaned.exists():
        return []
    ids = first_unlocked(orphaned.queryset.order_by("pk"), _BATCH)

    def cancel(rows: Sequence[Run]) -> Sequence[Run]:
        now = database_now()
        for run in rows:
            run.state, run.reason, run.finished_at = Run.State.CANCELLED, "deleted", now
        _write(rows)
        return rows

    return [run for rows in change_each(orphaned.queryset, ids, cancel) for run in rows]


@compiled
def _without_schedule() -> RunQuerySet:
    waiting = Run.objects.filter(state__in=Run.UNSTARTED_STATES, node=None)
    return waiting.exclude(schedule__in=Schedule.objects.values("pk"))


def expire() -> int:
    """Skip queued runs past their start deadline. Return how many, including skipped followers.

    The deadline counts from the scheduled time, or from the end of the start jitter. It does not
    apply to retries, which have their own policy, or to backfills, which are late on purpose.
    """
    # Tasks have no deadline, but the database might read all deferred ones to find that out.
    if TASKS.is_used and not _schedules_with_deadline().exists():
        return 0
    limited = _with_deadline(current_environment())
    if not limited.exists():
        return 0
    waiting = limited.queryset.select_related("schedule")
    rows = list(waiting[:_BATCH])
    if len(rows) == _BATCH:
        rows = list(waiting.filter(pk__in=first_unlocked(limited.queryset, _BATCH)))
    now = database_now()
    late = [run.pk for run in rows if _is_too_late(run, now)]

    def skip(expired: Sequence[Run]) -> int:
        for run in expired:
            run.state, run.reason, run.finished_at = Run.State.SKIPPED, Run.Reason.EXPIRED, now
        _write(expired)
        uncount(expired, now)
        return len(expired) + queue_followers([run.pk for run in expired])

    return sum(change_each(Run.objects.filter(state=Run.State.QUEUED, attempt=0), late, skip))


@compiled
def _schedules_with_deadline() -> ScheduleQuerySet:
    return Schedule.objects.filter(start_deadline_seconds__isnull=False).order_by()


@compiled
def _with_deadline(environment: Environment) -> RunQuerySet:
    return Run.objects.here(environment).filter(
        state=Run.State.QUEUED,
        attempt=0,
        backfill=None,
        schedule__start_deadline_seconds__isnull=False,
    )


def _is_too_late(run: Run, now: datetime) -> bool:
    assert run.schedule is not None  # noqa: S101 - the filter joins it
    seconds = run.schedule.start_deadline_seconds or 0
    return now > _deadline_start(run, run.schedule) + timedelta(seconds=seconds)


def _deadline_start(run: Run, schedule: Schedule) -> datetime:
    """Return the time from which the start deadline counts.

    For a scheduled run, this is the scheduled time plus the start jitter, unless the run was
    retried manually. Other runs use their due time, because their scheduled time may be long past.
    """
    is_delayed = run.is_jitter_pending or run.reason == Run.Reason.AGAIN
    if run.trigger == Run.Trigger.TIMETABLE and not is_delayed:
        # Raw SQL may have stored invalid jitter settings, which must not stop the sweep.
        with contextlib.suppress(TimetableError):
            return schedule.spread(run.scheduled_time)
    due_at: datetime = run.due_at
    return due_at


def recover_untracked(node_id: UUID, known: Collection[int], older_than: timedelta) -> Recovered:
    """Recover the runs that the database assigns to this node, but that it does not know.

    ``known`` has the ids of the node's runs. Others can exist because a claim's COMMIT, whose reply
    was lost, can take effect even after ``committed_claims`` found nothing.
    """
    owned = _owned(node_id, older_than)
    if not owned.exists():
        return Recovered()
    untracked = [pk for pk in owned.queryset.values_list("pk", flat=True) if pk not in known]
    return _recover_abandoned(owned.queryset, untracked)


@compiled
def _owned(node_id: UUID, older_than: timedelta) -> RunQuerySet:
    return Run.objects.executing().filter(node=node_id, claimed_at__lt=DatabaseNow(-older_than))


def _recover_abandoned(runs: QuerySet[Run], ids: Sequence[int]) -> Recovered:
    return sum(change_each(runs, first_unlocked_of(Run, ids, _BATCH), _recover_part), Recovered())


def _recover_part(rows: Sequence[Run]) -> Recovered:
    """Recover a group of runs whose node died.

    If that node was killed while draining, the run's error says so.
    """
    nodes = Node.objects.killed_while_draining().filter(pk__in={run.node_id for run in rows})  # type: ignore[misc]
    killed = set(nodes.values_list("pk", flat=True))
    recovered = Recovered()
    for detail, part in (
        (KILLED_IN_DRAIN, [run for run in rows if run.node_id in killed]),
        ("", [run for run in rows if run.node_id not in killed]),
    ):
        if part:
            recovered += _recover_runs(part, Run.Reason.NODE_DIED, detail=detail)
    return recovered


def _recover_runs(
    rows: Sequence[Run],
    reason: str,
    *,
    final_state: str = Run.State.LOST,
    detail: str = "",
    fencing_token: int | None = None,
) -> Recovered:
    """Requeue interrupted runs, or end those that may not be repeated in ``final_state``.

    If ``fencing_token`` is given, ended runs get it, so that their late outcomes are rejected.
    """
    now = database_now()
    limits = _max_recoveries(rows)
    requeued: list[int] = []
    ended: list[int] = []
    attempts: list[Attempt] = []
    for run in rows:
        if run.state == Run.State.CLAIMED:
            requeue(run)
            requeued.append(run.pk)
        elif can_recover(run, limits.get(run.schedule_id or 0, 0), reason=reason):
            error = detail if reason == Run.Reason.NODE_DIED else ""
            attempts.append(ended_attempt(run, reason, now, error))
            run.recoveries += 1
            requeue(run)
            run.reason = Run.Reason.RECOVERY
            requeued.append(run.pk)
        else:
            if fencing_token is not None:
                attempts.append(ended_attempt(run, reason, now))
                run.owner_token, run.fencing_token = "", fencing_token
            # Without a new fencing token, the run keeps its tokens, so that a late outcome is
            # accepted.
            run.state, run.reason, run.finished_at = final_state, reason, now
            run.error = detail
            run.fingerprint = reason if final_state in Run.BROKEN_STATES else None
            ended.append(run.pk)
    store_attempts(attempts)
    _write(rows)
    report_interrupted(rows, attempts)
    followers_skipped = queue_followers(ended)
    lost = final_state == Run.State.LOST
    return Recovered(
        requeued=tuple(requeued),
        lost=tuple(ended) if lost else (),
        failed=() if lost else tuple(ended),
        followers_skipped=followers_skipped,
        uncounted=sum(run.is_final and not run.workload.has_times for run in rows),
    )


def _max_recoveries(rows: Sequence[Run]) -> dict[int, int]:
    """Return ``max_recoveries`` by id for the existing schedules of the running runs."""
    started = {run.schedule_id or 0 for run in rows if run.state == Run.State.RUNNING}
    if not started:
        return {}
    return dict(Schedule.objects.filter(pk__in=started).values_list("pk", "max_recoveries"))


def _write(rows: Sequence[Run], *extra_fields: str) -> None:
    update_instances(rows, [*_RECOVERED_FIELDS, *extra_fields])


_RECOVERED_FIELDS = (
    *("state", "reason", "error", "fingerprint", "owner_token", "fencing_token", "node_id"),
    *("recoveries", "finished_at", "progress_percent", "progress_message", "details"),
)


def report_interrupted(runs: Sequence[Run], attempts: Sequence[Attempt]) -> None:
    """Log the runs that were just recovered and send their signals, after the commit."""
    if ended := [(run.job, run.pk) for run in runs if run.is_final]:
        on_commit(functools.partial(report_ended_tasks, ended))
    died = {attempt.run_id for attempt in attempts if attempt.reason == Run.Reason.NODE_DIED}
    runs = [run for run in runs if run.state == Run.State.LOST or run.pk in died]
    schedules = Schedule.objects.filter(pk__in={run.schedule_id for run in runs})  # type: ignore[misc]
    keys = dict(schedules.values_list("pk", "key"))
    for run in runs:
        key = keys.get(run.schedule_id or 0, run.schedule_name)
        on_commit(functools.partial(_report, run, key))


def report_ended_tasks(runs: Iterable[tuple[str, int]]) -> None:
    """Send ``task_finished`` for the (job, run id) pairs that have failed without their worker."""
    by_job: dict[str, list[int]] = {}
    for name, run_id in runs:
        by_job.setdefault(name, []).append(run_id)
    for name, run_ids in by_job.items():
        if name in registry.names() and (report := registry.get(name).after_interruption):
            report(run_ids)


def _report(run: Run, schedule_key: str) -> None:
    attempt = (schedule_key, run.pk, run.job, run.attempt)
    record = functools.partial(FailureRecord, *attempt, is_manual=run.trigger == Run.Trigger.MANUAL)
    if run.state != Run.State.LOST:
        record("failed", Run.Reason.NODE_DIED.value, "").log_in_background()
        return
    record("lost", str(run.reason), run.error).log_in_background()
    signals.emit(signals.run_lost, run_id=run.pk, schedule_id=run.schedule_id, node_id=run.node_id)
