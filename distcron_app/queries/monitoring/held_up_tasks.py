"""Find the running tasks that keep later calls from starting, and that may never end."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime

from django.db.models import F, Q

from distcron_app.database.plans import IndexCondition
from distcron_app.lifecycle.attempts.execution import timeout_at
from distcron_app.models import Run, Schedule
from distcron_app.models.runs import unindexed


def blocking_calls(since: datetime) -> Iterator[Run]:
    """Yield the oldest run of each limit that runs without a timeout have filled since ``since``.

    A limit counts only if another call has been due for as long.
    """
    limited = Schedule.objects.tasks().filter(state=Schedule.State.ACTIVE, max_active__gt=0)
    running = Run.objects.filter(
        IndexCondition(F("state"), Run.OPEN_STATES),
        state=Run.State.RUNNING,
        started_at__lt=since,
        schedule__in=limited.values("pk"),
    )
    runs = running.monitored().own().select_related("schedule").order_by()
    scopes = defaultdict[str | int | None, list[Run]](list)
    for run in sorted(runs.defer("arguments", "checkpoint"), key=lambda run: run.pk):
        if timeout_at(run) is None:
            scopes[run.concurrency_key or run.schedule_id].append(run)
    for first, *others in scopes.values():
        assert first.schedule is not None  # noqa: S101 - the filter joins it
        if 1 + len(others) >= (first.schedule.max_active or 0) and _has_waiting(first, since):
            yield first


def _has_waiting(run: Run, since: datetime) -> bool:
    scope = Q(concurrency_key=run.concurrency_key)
    if not run.concurrency_key:
        scope &= Q(schedule=run.schedule_id)
    queued = Run.objects.filter(IndexCondition(F("state"), Run.OPEN_STATES), scope)
    return queued.filter(unindexed(Q(state=Run.State.QUEUED, due_at__lt=since))).not_held().exists()
