"""Mark the misfires that lose work although none of the user's policies asked for that.

A marked misfire raises an alert. The mark is set when the run is skipped, so later edits do not
change it, and the misfires that early releases stored have none.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import timedelta

from distcron_app.database.bulk import inline_ids, update_instances
from distcron_app.lifecycle.repairs.clock_steps import last_occurrence
from distcron_app.lifecycle.types import Decision, SkippedRun
from distcron_app.models import Run, Schedule
from distcron_app.timetable.limits import DEFAULT_CATCHUP_MAX


def mark_missed(decisions: Sequence[Decision], skipped: Iterable[SkippedRun]) -> None:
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
