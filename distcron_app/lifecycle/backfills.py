"""Queue, cancel, finish and prune backfills."""

import dataclasses
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db import models
from django.db.models import Exists, OuterRef

from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic, connection
from distcron_app.database.instants import DatabaseNow
from distcron_app.database.rowlocks import first_unlocked
from distcron_app.lifecycle.cancel import request_cancel
from distcron_app.lifecycle.history.pruning_sql import among
from distcron_app.lifecycle.policies.admission import new_run
from distcron_app.lifecycle.policies.overlap import OpenRuns
from distcron_app.models import Backfill, BackfillQuerySet, Run, Schedule
from distcron_app.models.relations import has_relations, unprotected
from distcron_app.models.runs import unindexed

_CHUNK = 500  # rows per statement
# The minimum gap between the due times of a backfill's runs. Without a rate limit, it keeps them in
# order. It also keeps their lock names distinct, since those include the due time in milliseconds.
_TICK = timedelta(milliseconds=1)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BackfillCancel:
    """The numbers of runs that were cancelled and that were asked to stop."""

    cancelled: int = 0
    asked: int = 0


def queue_backfill(
    backfill: Backfill, schedule: Schedule, instants: Sequence[datetime], *, start: datetime
) -> None:
    """Queue one run per scheduled time, oldest first, at the backfill's rate from ``start``.

    Call this in the transaction that inserts the backfill, with the schedule row locked.
    """
    overrides = backfill.arguments
    arguments: dict[str, Any] = schedule.arguments if overrides is None else overrides
    key = schedule.scope(arguments)
    gap = max(backfill.pause, _TICK)
    rows = (
        new_run(
            schedule,
            arguments=arguments,
            concurrency_key=key,
            trigger=Run.Trigger.BACKFILL,
            triggered_by=backfill.by,
            backfill=backfill,
            requested_in=backfill.requested_in,
            nominal_at=scheduled_at,
            effective_at=scheduled_at,
            due_at=start + index * gap,
        )
        for index, scheduled_at in enumerate(sorted(instants))
    )
    Run.objects.bulk_create(rows, batch_size=_CHUNK)


def backfill_may_start(backfill: Backfill, existing: OpenRuns, active_count: int) -> bool:
    """Return whether the backfill's concurrency setting allows another run to start.

    ``existing`` counts the schedule's open runs, ``active_count`` the backfill's active ones. A
    waiting scheduled run takes precedence.
    """
    if existing.waiting:
        return False
    if backfill.overlap == Backfill.Overlap.ONE_BY_ONE:
        return existing.active == 0
    return backfill.most_active is None or active_count < backfill.most_active


def active_counts(backfills: Mapping[int, Backfill]) -> dict[int, int]:
    """Return the number of active runs for each backfill that has a concurrency limit."""
    limited = [pk for pk, backfill in backfills.items() if backfill.most_active is not None]
    if not limited:
        return {}
    rows = Run.objects.active().filter(backfill__in=limited).order_by()
    return dict(rows.values_list("backfill_id").annotate(models.Count("pk")))


def cancel_backfill(
    backfill_id: int, *, by: str, reason: str, now: datetime, is_stopping: bool
) -> BackfillCancel | None:
    """Cancel a backfill's unstarted runs atomically. Return None if it has already ended.

    With ``is_stopping``, running jobs are also asked to stop.
    """
    with atomic():
        backfill = Backfill.objects.select_for_update().active().filter(pk=backfill_id).first()
        if backfill is None:
            return None
        backfill.state, backfill.state_at = Backfill.State.CANCELLED, now
        backfill.state_by, backfill.state_reason = by[:150], reason
        backfill.save(update_fields=["state", "state_at", "state_by", "state_reason"])
        cause = f"by {by}: {reason}"
        runs = Run.objects.filter(backfill=backfill_id)
        # Cancel the queued runs with one UPDATE, because there may be thousands. If a node is
        # claiming one of them, the UPDATE waits and then no longer matches it. That run is handled
        # with the active ones below.
        cancelled = runs.filter(state=Run.State.QUEUED).update(
            state=Run.State.CANCELLED,
            reason=Run.Reason.CANCELLED,
            error=cause[:500],
            finished_at=now,
        )
        states = Run.ACTIVE_STATES if is_stopping else (Run.State.CLAIMED,)
        active = runs.filter(state__in=states).values_list("pk", flat=True)
        result = request_cancel(list(active), cause=cause)
    return BackfillCancel(cancelled=cancelled + len(result.cancelled), asked=len(result.asked))


def finish_backfills() -> int:
    """Mark backfills without open runs as done, and return how many.

    A backfill whose schedule was deleted is marked as cancelled, like its queued runs.
    """
    if not _completed_backfills().exists():
        return 0
    completed = _completed_backfills().queryset
    ids = first_unlocked(completed.order_by("pk"), _CHUNK)
    schedule = Schedule.objects.filter(pk=OuterRef("schedule")).order_by()
    state = models.Case(
        models.When(Exists(schedule), then=models.Value(Backfill.State.DONE)),
        default=models.Value(Backfill.State.CANCELLED),
    )
    return completed.filter(pk__in=ids).update(state=state, state_at=DatabaseNow())


@compiled
def _completed_backfills() -> BackfillQuerySet:
    is_open = unindexed(models.Q(state__in=Run.OPEN_STATES))
    open_runs = Run.objects.filter(is_open, backfill=OuterRef("pk")).order_by()
    return Backfill.objects.active().exclude(Exists(open_runs))


def prune_backfills() -> int:
    """Delete ended backfills that have no runs left, and return how many. Audit entries remain."""
    ended = Backfill.objects.exclude(state=Backfill.State.ACTIVE)
    empty = ended.exclude(Exists(Run.objects.filter(backfill=OuterRef("pk")).order_by()))
    if has_relations(Backfill):
        return unprotected(empty).delete()[1].get(Backfill._meta.label, 0)
    ids = list(empty.order_by("pk").values_list("pk", flat=True))
    if not ids:
        return 0
    # Delete with raw SQL and send no signals, as the pruning of runs does.
    with connection.cursor() as cursor:
        cursor.execute(f"DELETE FROM distcron_backfill WHERE {among('id', ids)}")  # noqa: S608
        return int(cursor.rowcount)
