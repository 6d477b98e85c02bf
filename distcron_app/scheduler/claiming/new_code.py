"""Find the due work that a node leaves to the new code of a deploy; see ``lifecycle.new_code``."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from uuid import UUID

from distcron_app.conf import Config
from distcron_app.database.exact_json import same_value
from distcron_app.errors import TimetableError
from distcron_app.lifecycle import pk_in
from distcron_app.lifecycle.new_code import is_newly_synced, refuses_arguments
from distcron_app.models import Node, Run, Schedule
from distcron_app.scheduler.due.types import DueSchedule, QueuedRun
from distcron_app.timetable.rules import first_after

# During a deploy, a node with old code leaves some due work to the new code. It excludes that work
# from its polls for this long, and then checks again.
RECHECK_SECONDS = 2.0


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
