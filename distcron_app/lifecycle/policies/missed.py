"""Mark the misfires that lose work although the user chose nothing that drops it.

The mark makes them alert. It is set with the skip, so later edits do not change it, and the
misfires of earlier releases have none.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import timedelta

from distcron_app.database.bulk import inline_ids, update_instances
from distcron_app.lifecycle.repairs.clock_steps import last_occurrence
from distcron_app.lifecycle.types import Decision, SkippedRun
from distcron_app.models import Run, Schedule


def mark_missed(decisions: Sequence[Decision], skipped: Iterable[SkippedRun]) -> None:
    """Set ``Run.MISSED`` in the details of those of a claim's skips to which it applies."""
    misfires = [run.run_id for run in skipped if run.reason == Run.Reason.MISFIRE]
    if not misfires:
        return
    unreplaced = {each.schedule_id for each in decisions if not (each.run_at or each.queue)}
    if not unreplaced:
        return
    runs = Run.objects.filter(pk__in=inline_ids(misfires)).select_related("schedule").order_by()
    marked = [run for run in runs if run.schedule_id in unreplaced and not _was_chosen(run)]
    for run in marked:
        run.details = (run.details or {}) | {Run.MISSED: True}
    update_instances(marked, ["details"])


def _was_chosen(run: Run) -> bool:
    """Return whether a pause or one of the schedule's options accounts for the misfire."""
    schedule, last = run.schedule, last_occurrence(run)
    assert schedule is not None  # noqa: S101 - the claim has locked it
    if schedule.misfire == Schedule.Misfire.SKIP or schedule.catchup_window_seconds is not None:
        return True
    if schedule.state_at is not None and last <= schedule.state_at:
        return True  # it was due before the last resume
    if schedule.start_deadline_seconds is None:
        return False
    deadline = schedule.spread(last) + timedelta(seconds=schedule.start_deadline_seconds)
    return bool(run.finished_at > deadline)
