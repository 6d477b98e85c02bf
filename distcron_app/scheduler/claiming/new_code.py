"""Find the due work that a node leaves to the new code of a deploy; see ``lifecycle.new_code``."""

import logging
from collections.abc import Sequence
from datetime import datetime, timedelta
from uuid import UUID

from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.exact_json import same_value
from distcron_app.errors import TimetableError
from distcron_app.jobs.task_calls import CALL, is_task_job
from distcron_app.lifecycle import ClaimedRun, pk_in
from distcron_app.lifecycle.new_code import awaits_other_code, is_newly_synced, refuses_arguments
from distcron_app.models import Node, Run, Schedule
from distcron_app.scheduler.due.queries import CallShape
from distcron_app.scheduler.due.types import DueSchedule, QueuedRun
from distcron_app.timetable.rules import first_after

logger = logging.getLogger("distcron.scheduler")

# During a deploy, a node with old code leaves some due work to the new code. It excludes that work
# from its polls for this long, and then checks again.
RECHECK_SECONDS = 2.0
REFUSED = gettext_lazy("The arguments do not fit the task on a node. Waiting for a deploy.")


class RefusedCalls:
    """Finds the claimed calls of tasks that do not fit this node's code, and can wait.

    Polls then leave out every call with such a shape, so only the first few are claimed in vain.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        # The monotonic time at which each shape is forgotten, in case it no longer occurs.
        self._expires_at: dict[CallShape, float] = {}
        self._recheck_at = 0.0

    def shapes(self, node_id: UUID) -> tuple[CallShape, ...]:
        """Return the shapes of the calls that a poll should leave out."""
        now = self._clock.monotonic()
        if self._expires_at and now >= self._recheck_at:
            self._recheck_at = now + RECHECK_SECONDS
            known = {} if _has_newer_workers(node_id) else self._expires_at
            self._expires_at = {shape: at for shape, at in known.items() if at > now}
        return tuple(self._expires_at)

    def among(self, runs: Sequence[ClaimedRun], node_id: UUID, now: datetime) -> set[int]:
        """Return the ids of the runs that have to be requeued, and remember their shapes."""
        refused: dict[int, CallShape] = {}
        for run in runs:
            job, arguments = run.schedule.job, run.schedule.arguments
            if is_task_job(job) and awaits_other_code(
                job, arguments, (now - run.due_at).total_seconds(), self._config
            ):
                call = arguments[CALL]
                refused[run.run_id] = CallShape(job, call["positional"], call["names"])
        if not refused or _has_newer_workers(node_id):
            return set()
        seconds = self._config.deploy_allowance_seconds
        for shape in set(refused.values()):
            self._expires_at[shape] = self._clock.monotonic() + seconds
            logger.warning(
                "call_awaits_deploy job=%s arguments=%.200s seconds=%.0f",
                shape.job,
                shape.names,
                seconds,
            )
        return set(refused)


def may_wait(row: DueSchedule, config: Config) -> bool:
    """Return whether a due schedule can wait for a node with the new code of a deploy.

    It can if a sync changed it within the deploy allowance, and waiting would not make its options
    skip the run.
    """
    is_new = is_newly_synced(row.cached.synced_at, row.now, config)
    return is_new and not _would_be_dropped(row, config)


def refused_schedules(rows: Sequence[DueSchedule], node_id: UUID, config: Config) -> set[int]:
    """Return the due schedules whose arguments this node's job refuses, and that can wait."""
    refused = {
        row.pk
        for row in rows
        if may_wait(row, config)
        and refuses_arguments(row.cached.snapshot.job, row.cached.snapshot.arguments)
    }
    return set() if refused and _has_newer_workers(node_id) else refused


def refused_runs(rows: Sequence[QueuedRun], node_id: UUID, config: Config) -> set[int]:
    """Return the queued runs whose arguments this node's job refuses, and that can wait."""
    new = {row.pk: row for row in rows if is_newly_synced(row.synced_at, row.now, config)}
    if not new:
        return set()
    runs = Run.objects.filter(pk_in(new)).order_by()
    refused = set()
    for pk, arguments, current, deadline in runs.values_list(
        "pk", "arguments", "schedule__arguments", "schedule__start_deadline_seconds"
    ):
        row = new[pk]
        # Wait for at most half of the start deadline. After the deadline, the run would be skipped
        # without an alert.
        has_time = not deadline or (row.now - row.due_at).total_seconds() < deadline / 2
        # Only a run with the schedule's current arguments waits. Different ones date from before
        # the sync, so newer code would not accept them either.
        if has_time and same_value(arguments, current) and refuses_arguments(row.job, arguments):
            refused.add(pk)
    return set() if refused and _has_newer_workers(node_id) else refused


def _would_be_dropped(row: DueSchedule, config: Config) -> bool:
    """Return whether the schedule's options will soon skip a run that no later one makes up for.

    Such a skip sends no alert, so it is better to let the run or the schedule fail.
    """
    rules = row.rules
    limits: list[float] = [rules.start_deadline_seconds] if rules.start_deadline_seconds else []
    if rules.misfire == Schedule.Misfire.SKIP:
        limits.append(config.allowed_delay_seconds(rules.misfire_grace_seconds))
    if not limits or row.late_seconds < min(limits) / 2 - RECHECK_SECONDS:
        return False
    try:
        following = first_after(row.timetable, row.now, ends_at=rules.ends_at)
    except TimetableError:
        return True  # The planner then marks the schedule as invalid.
    allowance = timedelta(seconds=config.deploy_allowance_seconds)
    return following is None or following > row.next_run_at + allowance + allowance


def _has_newer_workers(node_id: UUID) -> bool:
    """Return whether the node's workers load newer code than the node itself has.

    That happens under ``--fresh`` once the code on disk has changed. The workers may then accept
    arguments that the node's own version of the job rejects.
    """
    own = Node.objects.filter(pk=node_id, follows_code=True)
    return own.exclude(code_changed_at=None).exists()
