"""The steps of bulk actions, each of which changes the next objects of a selection.

A step gets objects that the user may change, and returns those that it changed. It counts the rest
in the batch, as unchanged or skipped.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.errors import JobError, RunMovedOn
from distcron_app.models import Run, Schedule
from distcron_app.operations import pauses, runs
from distcron_app.operations.batches import Batch

logger = logging.getLogger("distcron.operations")

type Options = Mapping[str, Any]
Step = Callable[[Batch, Sequence[Any], Options], Sequence[Any]]
# The states in which a pause by filter applies. Finished schedules are not paused, so that they run
# again if they get a new time.
PAUSED_BY_FILTER = (Schedule.State.ACTIVE, Schedule.State.INVALID)


def retry(batch: Batch, rows: Sequence[Run], options: Options) -> list[Run]:
    """Queue retries, which wait for their schedule's concurrency limit."""
    results = runs.retry_each(rows, ended_by=batch.latest, **options)
    schedules = Schedule.objects.filter(pk__in={run.schedule_id for run in rows})  # type: ignore[misc]
    existing = set(schedules.values_list("pk", flat=True))
    for run in rows:
        error = results[run.pk]
        if isinstance(error, RunMovedOn) and run.schedule_id in existing:
            batch.skip(_("Retried or finished in the meantime."))
        elif isinstance(error, RunMovedOn):
            batch.skip(_("The schedule was deleted."))
        elif isinstance(error, JobError):
            batch.skip(str(error))
        elif isinstance(error, Exception):
            # A job's validator may raise anything, such as DoesNotExist for a deleted customer.
            logger.error("bulk_action_failed run=%s", run.pk, exc_info=error)
            batch.skip(_("Unexpected %s; see the log.") % type(error).__name__)
    return [run for run in results.values() if isinstance(run, Run)]


def cancel(batch: Batch, rows: Sequence[Run], options: Options) -> list[runs.Cancellation]:
    stoppable = {run.pk for run in rows} if batch.started is None else set(batch.started)
    chosen = [run for run in rows if run.state != Run.State.RUNNING or run.pk in stoppable]
    batch.skip(_("Started in the meantime."), len(rows) - len(chosen))
    results = runs.cancel_each(chosen, **options).values()
    still_open = [each for each in results if isinstance(each, runs.Cancellation)]
    changed = [each for each in still_open if each.outcome != "asked_before"]
    batch.skip(_("Already ended."), len(results) - len(still_open))
    batch.skip(_("Already asked to stop."), len(still_open) - len(changed))
    return changed


def pause(batch: Batch, rows: Sequence[Schedule], options: Options) -> Sequence[Schedule]:
    def is_finished(schedule: Schedule) -> bool:
        is_left = schedule.state not in (*PAUSED_BY_FILTER, Schedule.State.PAUSED)
        return is_left and batch.is_by_filter

    result = pauses.pause(rows, only_if=lambda row: not is_finished(row), **options)
    return _count(batch, result, is_finished, _("Already finished."))


def resume(batch: Batch, rows: Sequence[Schedule], options: Options) -> Sequence[Schedule]:
    """Resume schedules, except those whose pause has changed since they were selected."""

    def is_other_pause(schedule: Schedule) -> bool:
        is_newer = batch.latest and schedule.state_at and schedule.state_at > batch.latest
        is_other = is_newer or batch.pause_reason not in ("", schedule.state_reason)
        return bool(is_other) and schedule.state == Schedule.State.PAUSED

    result = pauses.resume(rows, only_if=lambda row: not is_other_pause(row), **options)
    return _count(batch, result, is_other_pause, _("The pause was changed in the meantime."))


def calling(operation: Callable[..., pauses.StateChange]) -> Step:
    """Return a step that passes its schedules straight to ``operation``."""
    return lambda batch, rows, options: _count(batch, operation(rows, **options))


def _count(
    batch: Batch,
    result: pauses.StateChange,
    is_skipped: pauses.Guard = lambda _schedule: False,
    reason: str = "",
) -> Sequence[Schedule]:
    skipped = sum(map(is_skipped, result.unchanged))
    batch.skip(reason, skipped)
    for _schedule, message in result.protected:
        batch.skip(message)
    batch.unchanged += len(result.unchanged) - skipped
    return result.changed
