"""Find the value of ``JobContext.last_success_at``.

A time that is too early makes an incremental job repeat work, and one that is too late makes it
skip work. So only scheduled and chained runs count: manual and backfill runs may have other
arguments and any scheduled time. ``pruning_sql`` applies the same rule to pruned runs.
"""

from datetime import datetime

from django.db.models import F, Max

from distcron_app.jobs.context import JobContext
from distcron_app.models import Run, RunDay, RunQuerySet

_INHERITED = "chain_start__scheduled_at"


def last_success_at(context: JobContext) -> datetime | None:
    """Return the latest scheduled time, before the context's own, at which its schedule succeeded.

    Runs that finished after the context's run first started are ignored, so that its retries get
    the same answer.
    """
    own = Run.objects.filter(pk=context.run_id)
    started_at = own.values_list("first_started_at", flat=True).first()
    successes = Run.objects.filter(schedule=context.schedule_id, state=Run.State.SUCCEEDED)
    if started_at is not None:
        successes = successes.filter(finished_at__lte=started_at)
    before = context.scheduled_at
    earlier = successes.filter(scheduled_at__lt=before).order_by("-scheduled_at")
    scheduled = earlier.values_list("scheduled_at", flat=True).first()
    chained = _last_chained(successes, before, after=scheduled)
    # Read the daily totals last. A run that is pruned in the meantime is then found either by the
    # queries above or in the totals.
    days = RunDay.objects.filter(schedule=context.schedule_id, last_success_at__lt=before)
    pruned = days.aggregate(at=Max("last_success_at"))["at"]
    return max(filter(None, (scheduled, chained, pruned)), default=None)


def _last_chained(
    successes: RunQuerySet, before: datetime, *, after: datetime | None
) -> datetime | None:
    """Return the latest scheduled time that a successful run inherited from its parent.

    The inherited time has no index. It is never after the run's finish time, so the queries narrow
    the search by ``finished_at``.
    """
    # A manual run of the parent can pass on a future time, for which nothing was processed. Ignore
    # runs whose inherited time is after their finish time.
    chained = successes.filter(
        scheduled_at=None,
        nominal_at=None,
        finished_at__isnull=False,
        chain_start__scheduled_at__lt=before,
        chain_start__scheduled_at__lte=F("finished_at"),
    )
    if after is not None:
        chained = chained.filter(finished_at__gt=after)
    newest = chained.order_by("-finished_at").values_list(_INHERITED, flat=True).first()
    if newest is None:
        return None
    # The run that finished last may have inherited an old time from a backfill of its parent. Look
    # for a later time among all runs that finished since that time.
    later = chained.filter(finished_at__gte=newest)
    latest: datetime | None = later.aggregate(at=Max(_INHERITED))["at"]
    return latest or newest
