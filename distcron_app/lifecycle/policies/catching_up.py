"""Recognize the runs that overlap only because of a catch-up or backfill.

After an outage, a node makes the runs of an ordinary job wait for each other. It cannot do that for
Celery or Django tasks, or for a follower whose policy discards runs. Those skips are marked, so
that they raise an alert.
"""

from collections.abc import Collection, Iterable, Mapping

from django.db.models import F

from distcron_app.conf import get_config
from distcron_app.database.bulk import inline_ids, update_instances
from distcron_app.jobs import registry
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.lifecycle.types import SkippedRun
from distcron_app.models import Run, Schedule

_FIELDS = (
    *("job", "queue", "parent", "schedule", "details", "claimed_at", "first_started_at"),
    *Run.SCHEDULED_TIME_FIELDS,
)


def _cannot_wait(run: Run) -> bool:
    """Return whether the run is chained, executes on Celery, or sends a Celery or Django task."""
    if run.trigger == Run.Trigger.CHAIN or run.queue in get_config().celery_queues:
        return True
    wrapped = registry.get(run.job).django_task if run.job in registry.names() else None
    return run.job == CELERY_TASK or wrapped is not None


def blockers_of(skipped: Iterable[SkippedRun]) -> dict[int, int | None]:
    """Map the id of each run that was skipped as overlapping to the run that blocked it."""
    overlapped = (run for run in skipped if run.reason == Run.Reason.OVERLAP)
    return {run.run_id: (run.details or {}).get("blocked_by") for run in overlapped}


def mark_skips(blockers: Mapping[int, int | None]) -> None:
    """Set ``Run.CATCHING_UP`` on the skipped runs that a catch-up or backfill blocked.

    ``blockers`` maps the id of each run that was skipped as overlapping to the id of the run that
    blocked it. Takes one query, plus one for each level of their chains and one to write.
    """
    pairs = {pk: blocker for pk, blocker in blockers.items() if blocker is not None}
    if not pairs:
        return
    lineage = Lineage({*pairs, *pairs.values()})
    marked = [
        run
        for pk, blocker_id in pairs.items()
        if (run := lineage.runs.get(pk)) and (blocker := lineage.runs.get(blocker_id))
        if _cannot_wait(run) or _cannot_wait(blocker)
        if _are_back_to_back(lineage.first(run), lineage.first(blocker))
    ]
    for run in marked:
        run.details = (run.details or {}) | {Run.CATCHING_UP: True}
    update_instances(marked, ["details"])


class Lineage:
    """Some runs and their ancestors, read with one query for each level of their chains."""

    def __init__(self, run_ids: Collection[int]) -> None:
        self.runs: dict[int, Run] = {}
        while run_ids:
            runs = Run.objects.filter(pk__in=inline_ids(run_ids)).only(*_FIELDS).order_by()
            level = list(runs.annotate(misfire=F("schedule__misfire")))
            self.runs |= {run.pk: run for run in level}
            run_ids = {run.parent_id for run in level if run.parent_id} - self.runs.keys()

    def first(self, run: Run) -> Run:
        """Return the run itself if it is not chained, or the oldest ancestor that is stored."""
        while (parent := self.runs.get(run.parent_id or 0)) is not None and parent.pk < run.pk:
            run = parent
        return run

    def pacing_schedule(self, run_id: int) -> int | None:
        """Return the schedule whose regular times began the run's chain.

        Return None for a chain that a user or a catch-up began, because those come to an end.
        """
        first = self.first(self.runs[run_id])
        if first.trigger != Run.Trigger.TIMETABLE:
            return None
        delay = (first.claimed_at or first.scheduled_time) - first.scheduled_time
        is_late = delay.total_seconds() > get_config().allowed_delay_seconds()
        is_catch_up = is_late and vars(first)["misfire"] == Schedule.Misfire.RUN_ALL
        return None if is_catch_up else first.schedule_id


def _are_back_to_back(one: Run, other: Run) -> bool:
    """Return whether two runs overlapped because of a backfill or catch-up.

    This is true if a user chose the time of either run, as in a backfill, or if the later run was
    already due when the earlier one began, as after an outage.
    """
    if one.pk == other.pk:
        return False
    if one.nominal_at or other.nominal_at:
        return True
    earlier, later = sorted((one, other), key=lambda run: run.scheduled_time)
    began_at = earlier.first_started_at or earlier.claimed_at
    if began_at is None or earlier.trigger != Run.Trigger.TIMETABLE:
        return False
    return bool(earlier.scheduled_time < later.scheduled_time <= began_at)
