"""Record which runs or schedules a user has selected, and apply a bulk action.

The ids are recorded when the selection is made, so the action does not affect objects that match
the filter only later. The dashboard, the admin, the CLI and the API share these functions. Each
object is checked and audited as in a single action.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.db.models import Q, QuerySet

from distcron_app.clock import EPOCH
from distcron_app.database.instants import DatabaseNow
from distcron_app.errors import InvalidBackfill, JobError
from distcron_app.models import Run, RunQuerySet, Schedule
from distcron_app.operations.actions import RETRY_RUN, BulkAction
from distcron_app.operations.batches import Batch

# The most runs in one selection. Their ids are sent in a form, and nginx limits a request body to 1
# MB by default.
MAX_RUNS = 50_000


def select_runs(action: BulkAction[..., Any], runs: RunQuerySet, due: str = "") -> Batch:
    """Select the newest ``MAX_RUNS`` of the runs that the action applies to.

    Deferred calls are only counted, unless the user has chosen them with the filter ``due``.
    """
    eligible = runs.retryable() if action is RETRY_RUN else runs.filter(state__in=action.states)
    is_deferred = Q(state=Run.State.QUEUED, reason=Run.Reason.DEFERRED, due_at__gt=DatabaseNow())
    spared = 0 if due or action is RETRY_RUN else eligible.filter(is_deferred).count()
    eligible = (eligible if due else eligible.exclude(is_deferred)).order_by("-pk")
    rows = list(eligible.values_list("pk", "finished_at", "state")[:MAX_RUNS])
    batch = batch_of([row[:2] for row in (rows if action.is_newest_first else rows[::-1])])
    batch.started = [pk for pk, _at, state in rows if state in Run.ACTIVE_STATES]
    batch.deferred = spared
    return batch


def select_schedules(
    schedules: QuerySet[Schedule], pause_reason: str = "", *, is_by_filter: bool = True
) -> Batch:
    """Select schedules in their given order.

    If the schedules were filtered by the reason of their pause, pass it as ``pause_reason``.
    """
    batch = batch_of(list(schedules.values_list("pk", "state_at")), pause_reason)
    batch.is_by_filter = is_by_filter
    return batch


def batch_of(rows: Sequence[tuple[int, datetime | None]], pause_reason: str = "") -> Batch:
    """Return a batch from pairs of an object's id and the time of its last state change."""
    latest = max((at for _pk, at in rows if at), default=EPOCH)
    return Batch(ids=[pk for pk, _at in rows], latest=latest, pause_reason=pause_reason)


def change(
    action: BulkAction[..., Any],
    batch: Batch,
    options: Mapping[str, Any],
    seconds: float | None = None,
    *,
    skips_refused: bool = True,
) -> list[Any]:
    """Perform the action on the batch's next objects, and return those that changed.

    This returns after ``seconds``; call it again while the batch has ids. Objects are skipped if
    the user may not change them, or if their job, arguments or backfill are invalid. With
    ``skips_refused=False``, that error is raised instead.
    """
    changed: list[Any] = []

    def step(rows: list[Any]) -> None:
        if skips_refused:
            rows = action.permitted(options["user"], rows, batch, **options)
        else:
            action.check(options["user"], rows, **options)
        try:
            done = action.step(batch, rows, options) if rows else ()
        except (JobError, InvalidBackfill) as error:
            if not skips_refused:
                raise
            batch.skip(str(error), len(rows))
        else:
            changed.extend(done)
            batch.changed += len(done)

    action.check(options["user"])
    # If a resume is to catch up on missed runs, process one schedule at a time. Each schedule gets
    # its own backfill, and a refused backfill must not affect the other schedules.
    is_set_based = options.get("missed") not in Schedule.CatchUp.values
    batch.process(action.rows(), step, is_set_based=is_set_based, seconds=seconds)
    return changed
