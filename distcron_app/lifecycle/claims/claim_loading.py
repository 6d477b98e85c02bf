"""Load claimed runs with the data needed to execute them."""

from collections.abc import Collection, Iterable, Sequence
from uuid import UUID

from distcron_app.database.bulk import inline_ids
from distcron_app.database.exact_json import unpack
from distcron_app.jobs.context import EarlierAttempt, ParentRun
from distcron_app.lifecycle.chains import chain_starts
from distcron_app.lifecycle.types import SNAPSHOT_COLUMNS, ClaimedRun, ScheduleSnapshot
from distcron_app.models import Attempt, ChainStart, Run, Schedule

# The ScheduleSnapshot fields that a run stores itself. They are read from the run, because the
# schedule may have been edited since the run was created.
_FROM_RUN = tuple(name for name in ScheduleSnapshot._fields if hasattr(Run, name))
_FROM_SCHEDULE = {
    name: column
    for name, column in zip(ScheduleSnapshot._fields, SNAPSHOT_COLUMNS, strict=True)
    if name not in _FROM_RUN
}
# The fields that ``to_claimed_runs`` reads. Reading any other field would cost a query if it were
# deferred.
RUN_FIELDS = (
    *("id", *_FROM_RUN),
    *Run.SCHEDULED_TIME_FIELDS,
    *("state", "reason", "attempt"),
    *("recoveries", "fencing_token", "owner_token", "checkpoint", "first_started_at"),
    *("backfill_id", "parent_id"),
)
SCHEDULE_FIELDS = ("id", *_FROM_SCHEDULE.values())


def committed_claims(owner_tokens: Collection[str], node_id: UUID) -> list[ClaimedRun]:
    """Return the runs that were committed with these owner tokens.

    Use this after losing the connection during COMMIT: a missing claim was not committed.
    """
    rows = Run.objects.filter(
        owner_token__in=list(owner_tokens), node_id=node_id, state__in=Run.ACTIVE_STATES
    )
    return to_claimed_runs(rows.select_related("schedule"))


def to_claimed_runs(runs: Iterable[Run]) -> list[ClaimedRun]:
    """Convert Run rows to ClaimedRun objects, using at most two queries.

    The rows' schedules must already be loaded.
    """
    runs = list(runs)
    starts = chain_starts(runs)
    retried = [run.pk for run in runs if run.attempt > (1 if run.state == Run.State.RUNNING else 0)]
    earlier = _newest_attempts(retried)
    return [_to_claimed_run(run, starts.get(run.pk), earlier.get(run.pk)) for run in runs]


def _newest_attempts(run_ids: Sequence[int]) -> dict[int, EarlierAttempt]:
    """Return the latest finished attempt of each run, using at most one query."""
    if not run_ids:
        return {}
    rows = Attempt.objects.filter(run__in=inline_ids(run_ids)).order_by("fencing_token")
    columns = ("run", "number", "node__name", "reason", "progress_percent", "progress_message")
    return {
        run_id: EarlierAttempt(
            number=number,
            node=node or "",
            reason=reason,
            progress_percent=percent,
            progress_message=message,
        )
        for run_id, number, node, reason, percent, message in rows.values_list(*columns)
    }


def _parent_run(start: ChainStart) -> ParentRun:
    return ParentRun(
        run_id=start.parent_id,
        attempt=start.attempt,
        schedule_key=start.parent_key,
        state=start.state,
        reason=start.reason,
        scheduled_at=start.scheduled_at,
        result=start.result,
    )


def _to_claimed_run(
    run: Run, start: ChainStart | None, earlier: EarlierAttempt | None
) -> ClaimedRun:
    schedule = run.schedule or Schedule()
    values = {name: getattr(schedule, column) for name, column in _FROM_SCHEDULE.items()}
    values |= {name: getattr(run, name) for name in _FROM_RUN}
    values["schedule_id"] = run.schedule_id or 0
    return ClaimedRun(
        run_id=run.pk,
        scheduled_at=run.scheduled_time,
        due_at=run.due_at,
        state=run.state,
        attempt=run.attempt,
        recoveries=run.recoveries,
        fencing_token=run.fencing_token,
        owner_token=run.owner_token,
        checkpoint=unpack(run.checkpoint),
        earlier=earlier,
        first_started_at=run.first_started_at if run.attempt else None,
        parent=_parent_run(start) if start else None,
        parent_result=(start.exact_result or "") if start else "",
        had_to_wait=run.reason == Run.Reason.OVERLAP or run.backfill_id is not None,
        is_manual=run.trigger == Run.Trigger.MANUAL,
        schedule=ScheduleSnapshot(**values),
    )
