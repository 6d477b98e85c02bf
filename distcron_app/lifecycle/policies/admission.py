"""Apply start jitter, the overlap policy and the run limit to a new run.

The claim of a scheduled time calls ``admit()``. If start jitter delays the run, ``admit()`` is
called again when the run is claimed from the queue. A scheduled run counts towards ``max_runs``
unless it is skipped, so any code that skips a queued run must call ``uncount()``.
"""

import contextlib
from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from typing import Any, NamedTuple

from distcron_app.database.bulk import update_instances
from distcron_app.database.rowlocks import lock_available
from distcron_app.errors import TimetableError
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.policies.overlap import OpenRuns, OverlapAction, overlap_action
from distcron_app.models import Run, Schedule
from distcron_app.models.replanning import History
from distcron_app.timetable.rules import runs_left

# The fields of a schedule that change when its runs are counted.
COUNT_FIELDS = ("runs_planned", "next_run_at", "state", "state_reason")


class Admission(NamedTuple):
    """The decision whether a run starts, waits or is skipped, and the reason to store.

    If ``replaces`` is true, the caller must pass the run's Scope to ``replace_runs()``.
    """

    action: OverlapAction
    reason: str = ""
    details: dict[str, Any] | None = None
    replaces: bool = False


_DELAYED = Admission("queue")


def admit(
    policy: Schedule,
    existing: OpenRuns,
    *,
    due_at: datetime,
    now: datetime,
    is_chained: bool = False,
) -> Admission:
    """Decide whether a run starts, waits or is skipped, without a query.

    ``due_at`` is the end of the run's start jitter, if it has any.
    """
    if due_at > now:
        return _DELAYED
    action = overlap_action(policy, existing, is_chained=is_chained)
    if action == "skip":
        return Admission(action, Run.Reason.OVERLAP, existing.skip_details)
    replaces = policy.overlap == Schedule.Overlap.REPLACE
    if action == "queue":
        return Admission(action, Run.Reason.OVERLAP, {"blocked_by": existing.blocked_by}, replaces)
    return Admission(action, replaces=replaces)


def count(
    admissions: Iterable[Admission],
    *,
    runs_planned: int,
    max_runs: int | None,
    next_run_at: datetime | None,
    state_reason: str,
) -> tuple[Any, ...]:
    """Return an active schedule's new values for ``COUNT_FIELDS`` after it claims runs.

    Each admission that is not a skip counts towards ``max_runs``. The schedule is finished if that
    limit is reached or no scheduled time remains.
    """
    runs_planned += sum([each.action != "skip" for each in admissions])
    if next_run_at is None or runs_left(max_runs, runs_planned) == 0:
        # The reason stays lazy here, so that it is translated only once, when the batch is written.
        return runs_planned, None, Schedule.State.EXHAUSTED, Schedule.EXHAUSTED_REASON
    return runs_planned, next_run_at, Schedule.State.ACTIVE, state_reason


def uncount(skipped: Iterable[Run], now: datetime) -> None:
    """Give back to ``max_runs`` the queued scheduled runs that this transaction has skipped.

    Call this after inserting any new runs. A schedule that had reached its limit continues after
    its last scheduled time.
    """
    counts = Counter(
        run.schedule_id for run in skipped if run.schedule_id and run.trigger == "timetable"
    )
    if not counts:
        return
    rows = Schedule.objects.filter(pk_in(counts)).order_by("pk")
    schedules = list(lock_available(rows))
    if len(schedules) < len(counts):
        # Some schedules are locked by another transaction. Waiting for them can deadlock with a
        # claim and force a retry, so wait only for those with max_runs, where the count matters.
        others = rows.exclude(pk_in([each.pk for each in schedules])).exclude(max_runs=None)
        limited = Schedule.objects.filter(pk_in(list(others.values_list("pk", flat=True))))
        schedules += limited.select_for_update().order_by("pk")
    history = History(schedules)
    for schedule in schedules:
        schedule.runs_planned = max(0, schedule.runs_planned - counts[schedule.pk])
        if schedule.state == Schedule.State.EXHAUSTED and schedule.max_runs is not None:
            with contextlib.suppress(TimetableError):
                schedule.next_run_at = schedule.first_after(schedule.planning_start(now, history))
            if schedule.next_run_at is not None:
                schedule.reactivate()
    update_instances(schedules, COUNT_FIELDS)


def new_run(schedule: Schedule, state: str = Run.State.QUEUED, **fields: Any) -> Run:
    """Return an unsaved run with the values that it copies from its schedule."""
    return Run(
        schedule=schedule,
        schedule_name=schedule.name,
        job=schedule.job,
        delivery=schedule.delivery,
        queue=schedule.queue,
        priority=schedule.priority,
        state=state,
        **fields,
    )
