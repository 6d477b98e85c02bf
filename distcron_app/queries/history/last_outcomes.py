"""The last failure and last success of one schedule."""

import dataclasses
from datetime import datetime
from typing import Any

from django.db.models import Exists, OuterRef

from distcron_app.models import Run, Schedule
from distcron_app.models.failing import open_failures
from distcron_app.queries.chains.dropped_children import find_dropped
from distcron_app.queries.history.statistics import RECENT_PERIOD


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LastOutcomes:
    """The runs that most recently failed (or were lost) and succeeded, if still retained."""

    failure: Run | None
    success: Run | None
    is_failing: bool

    @property
    def is_retryable(self) -> bool:
        """Return whether any failure can be retried. If the last one cannot, it takes a query."""
        if self.failure is None:
            return False
        own = Run.objects.filter(schedule=self.failure.schedule_id)
        return self.failure.is_retryable or own.failures().exists()

    @property
    def is_success_of_older_run(self) -> bool:
        """Return whether the schedule is failing although its last success finished later.

        That happens if the successful run is older than the failed one, and so does not clear it.
        """
        failed_at = self.failure and self.failure.finished_at
        succeeded_at = self.success and self.success.finished_at
        return bool(self.is_failing and failed_at and succeeded_at and succeeded_at > failed_at)


def read_last_outcomes(schedule_id: int) -> LastOutcomes:
    """Return the schedule's last outcomes in one query."""
    own = Run.objects.filter(schedule=schedule_id)
    # One subquery per state, so that each is a single index lookup.
    states = ("succeeded", *Run.BROKEN_STATES)
    latest: Any = [own.filter(state=state).last_finished("pk") for state in states]
    runs: list[Any] = list(
        Run.objects.filter(pk__in=latest)
        .only(
            "schedule",
            "state",
            "reason",
            "error",
            "trigger",
            "triggered_by",
            "started_at",
            "finished_at",
        )
        .annotate(is_failing=Exists(Schedule.objects.filter(pk=schedule_id).failing()))
        .annotate(is_unresolved=Exists(open_failures(Run.objects.filter(pk=OuterRef("pk")))))
        .order_by("-finished_at", "-pk")
    )
    # Lists and alerts count an awaited call for its schedule. The task's own page and badge do not
    # add up failures, so they show it too.
    is_awaited_failure = bool(runs and runs[0].is_awaited and runs[0].is_unresolved)
    return LastOutcomes(
        failure=next((run for run in runs if run.state in Run.BROKEN_STATES), None),
        success=next((run for run in runs if run.state == Run.State.SUCCEEDED), None),
        is_failing=is_awaited_failure or any(run.is_failing for run in runs),
    )


def health_of(schedule: Schedule, last: LastOutcomes, now: datetime) -> str:
    """Return "failed", "dropped", "healthy" or "waiting" for a schedule that runs on time.

    "dropped" means that a chained run was recently skipped because the schedule was busy, and no
    other run has made up for it. A schedule is "waiting" until a run has succeeded or failed.
    """
    # No success makes up for another call, so a task's failure counts for as long as it is recent.
    failed_at = schedule.workload.has_calls and last.failure and last.failure.finished_at
    if last.is_failing or (failed_at and failed_at >= now - RECENT_PERIOD):
        return "failed"
    if schedule.distcron_parents and find_dropped([schedule.pk]):
        return "dropped"
    # A past failure also means "healthy": the schedule is no longer failing, so a later run has
    # succeeded, even if that run has since been pruned.
    return "healthy" if last.success or last.failure else "waiting"
