"""Decide when a node without runs is next needed, from every kind of timed work.

A change that is not timed reaches a sleeping node as a wake-up instead. Each function in ``WORK``
returns the earliest time for its kind, which may be in the past, or None. It errs on the early
side: a node that stays awake costs memory, but one that oversleeps is late.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from django.db.models import Min, QuerySet

from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.models import Maintenance, Node, Run, Schedule
from distcron_app.notifications import wake_times
from distcron_app.scheduler.housekeeping.replanning import REJECTED

# The node stays awake if its next work is closer than this: the sleep would cost more than it
# saves.
MIN_SLEEP = timedelta(seconds=45)
# The longest sleep, which limits the delay of a change whose wake-up was lost.
MAX_SLEEP = timedelta(hours=1)


class Wake(NamedTuple):
    """When a node is needed, and for which kind of work. Times are the database's."""

    at: datetime
    reason: str
    now: datetime

    @property
    def allows_sleep(self) -> bool:
        return self.at - self.now >= MIN_SLEEP

    @property
    def is_alert_due(self) -> bool:
        return self.at <= self.now and self.reason in wake_times.WORK


def next_wake(config: Config) -> Wake:
    """Return the earliest work, or the first found that is too near for a sleep."""
    now = database_now()
    if Maintenance.objects.on().exists():
        # Stay awake during maintenance. A deploy script may end it, and change schedules, without
        # being able to wake the node.
        return Wake(now, "maintenance", now)
    wake = Wake(now + MAX_SLEEP, "hourly", now)
    for reason, find in WORK.items():
        at = find(config, now)
        if at is not None and at < wake.at:
            wake = Wake(at, reason, now)
            if not wake.allows_sleep:
                break
    return wake


def _schedules(_config: Config, now: datetime) -> datetime | None:
    """Return the earliest next run time, or now if a schedule still has to be planned.

    Schedules in the queues and with the jobs of other nodes count too, because this node has to
    raise the alert if they become overdue.
    """
    schedules = Schedule.objects.here()
    if schedules.unplanned().exists():
        return now
    return _earliest(schedules.filter(state=Schedule.State.ACTIVE), "next_run_at")


def _active_runs(_config: Config, now: datetime) -> datetime | None:
    """Return now while any run is active.

    A run on another node, in Celery or in a task backend can end or be lost at any time.
    """
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES)
    return now if active.here().own().exists() else None


def _queued_runs(_config: Config, _now: datetime) -> datetime | None:
    """Return the first due time of retries, backfills, and manual, chained and delayed runs."""
    queued = Run.objects.here().filter(state=Run.State.QUEUED)
    # Runs that a pause holds back count if they have a start deadline, which still applies.
    with_deadline = queued.filter(schedule__start_deadline_seconds__isnull=False)
    times = [_earliest(runs, "due_at") for runs in (queued.not_held(), with_deadline)]
    return min(filter(None, times), default=None)


def _pauses(_config: Config, _now: datetime) -> datetime | None:
    return _earliest(Schedule.objects.here().timed_pauses(), "paused_until")


def _rejected_schedules(_config: Config, now: datetime) -> datetime | None:
    """Return now while a schedule is invalid because the database rejected a write for it.

    A node retries such a schedule only after it has seen it in that state for a minute, so it must
    stay awake.
    """
    invalid = Schedule.objects.here().filter(state=Schedule.State.INVALID)
    return now if invalid.filter(state_reason__startswith=REJECTED % "").exists() else None


def _dead_nodes(_config: Config, now: datetime) -> datetime | None:
    """Return now if a node's lease has expired, so that this node recovers its runs.

    Nodes that are alive now but may stop later are watched by the ``handover`` module.
    """
    return now if Node.objects.expired().exists() else None


def _earliest(rows: QuerySet[Any], field: str) -> datetime | None:
    at: datetime | None = rows.aggregate(at=Min(field))["at"]
    return at


# The cheapest and most likely checks come first, because next_wake() can stop early.
WORK: dict[str, Callable[[Config, datetime], datetime | None]] = {
    "schedule": _schedules,
    "active_run": _active_runs,
    "queued_run": _queued_runs,
    "pause": _pauses,
    "rejected_schedule": _rejected_schedules,
    "dead_node": _dead_nodes,
    **wake_times.WORK,
}
