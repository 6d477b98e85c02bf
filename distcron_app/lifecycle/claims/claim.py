"""Claim due schedules, and record the scheduled times that they skip.

A misfire is marked as missed if it loses work although none of the user's policies asked for that,
and then raises an alert. The mark is set when the run is skipped, so later edits do not change it,
and the misfires that early releases stored have none.
"""

import dataclasses
import operator
from collections.abc import Iterable, Sequence
from datetime import timedelta
from uuid import UUID

from distcron_app.database.bulk import inline_ids, update_instances
from distcron_app.database.connection import atomic, connection
from distcron_app.lifecycle.claims import claim_portable, claim_postgres
from distcron_app.lifecycle.policies import catching_up
from distcron_app.lifecycle.policies.overlap import lock_scopes
from distcron_app.lifecycle.repairs.clock_steps import last_occurrence
from distcron_app.lifecycle.types import Claimed, Decision, SkippedRun
from distcron_app.models import Run, Schedule
from distcron_app.timetable.limits import DEFAULT_CATCHUP_MAX


def claim(decisions: Sequence[Decision], node_id: UUID) -> Claimed:
    """Claim a batch of due occurrences and return the runs that this node now owns.

    In one transaction:

    1. Lock the concurrency keys, if any.
    2. If the node's lease is valid, lock the schedules that are unchanged since they were read.
    3. Advance their ``next_run_at`` and fencing tokens.
    4. Apply start jitter, the overlap policy and the run limit.
    5. Insert the runs.

    Schedules that another node has locked or advanced are ignored. Only the first decision per
    concurrency key is applied; the others stay due.

    Ordinary runs take one statement on PostgreSQL. After a DatabaseError the result is unknown;
    use ``committed_claims`` to find out.
    """
    if not decisions:
        return Claimed()
    keys = {decision.concurrency_key for decision in decisions} - {""}
    with atomic():
        if keys:
            locked = {"", *lock_scopes(keys)}
            distinct = first_per_scope(decisions)
            decisions = [item for item in distinct if item.concurrency_key in locked]
        ordered = sorted(decisions, key=operator.attrgetter("schedule_id"))
        if not ordered:
            return Claimed()
        claimed = _write(ordered, node_id)
        catching_up.mark_skips(catching_up.blockers_of(claimed.skipped))
        _mark_missed(ordered, claimed.skipped)
        return claimed


def _write(decisions: Sequence[Decision], node_id: UUID) -> Claimed:
    is_postgres = connection.vendor == "postgresql"
    ordinary = [each for each in decisions if each.is_ordinary] if is_postgres else []
    runs = claim_postgres.claim_ordinary(ordinary, node_id) if ordinary else []
    claimed_ids = {run.schedule.schedule_id for run in runs}
    rest = [each for each in decisions if each.schedule_id not in claimed_ids]
    claimed = claim_portable.claim(rest, node_id) if rest else Claimed()
    return dataclasses.replace(claimed, runs=(*runs, *claimed.runs))


def first_per_scope(decisions: Iterable[Decision]) -> list[Decision]:
    """Keep the first decision for each concurrency key, and all that have no key."""
    seen: set[str] = set()
    selected: list[Decision] = []
    for decision in decisions:
        if decision.concurrency_key not in seen:
            selected.append(decision)
        if decision.concurrency_key:
            seen.add(decision.concurrency_key)
    return selected


def _mark_missed(decisions: Sequence[Decision], skipped: Iterable[SkippedRun]) -> None:
    """Set ``Run.MISSED`` in the details of a claim's misfires that lose work."""
    misfires = [run.run_id for run in skipped if run.reason == Run.Reason.MISFIRE]
    if not misfires:
        return
    kept = {each.schedule_id: bool(each.run_at) + len(each.queue) for each in decisions}
    runs = Run.objects.filter(pk__in=inline_ids(misfires), schedule__catchup_window_seconds=None)
    marked = []
    for run in runs.select_related("schedule").order_by():
        if marks := _marks(run, kept[run.schedule_id or 0]):
            run.details = (run.details or {}) | dict.fromkeys(marks, True)
            marked.append(run)
    update_instances(marked, ["details"])


def _marks(run: Run, kept_count: int) -> tuple[str, ...]:
    """Return the keys to set in a misfire's details so that it raises an alert.

    Return () if no work was lost, or if the user's own options asked for the skip. This applies
    only to schedules with the default catch-up window. ``kept_count`` is the number of scheduled
    times that the same claim runs or queues.
    """
    schedule, last = run.schedule, last_occurrence(run)
    assert schedule is not None  # noqa: S101 - the claim has locked it
    if schedule.misfire == Schedule.Misfire.SKIP:
        return ()
    if (seconds := schedule.start_deadline_seconds) is not None and (
        run.finished_at > schedule.spread(last) + timedelta(seconds=seconds)
    ):
        return ()
    if schedule.misfire == Schedule.Misfire.RUN_ALL and schedule.kind != Schedule.Kind.ONCE:
        # Raise no alert if the user has set catchup_max and it was reached. That limit would have
        # dropped these times even with a longer catch-up window.
        is_limited = kept_count == schedule.catchup_max != DEFAULT_CATCHUP_MAX
        return () if is_limited else (Run.MISSED, Run.NEEDS_BACKFILL)
    was_paused = schedule.state_at is not None and last <= schedule.state_at
    return () if kept_count or was_paused else (Run.MISSED,)
