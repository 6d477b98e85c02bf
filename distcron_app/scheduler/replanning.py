"""Plan the schedules that lack a valid next run time, on nodes that may run different code."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from datetime import datetime
from typing import Any

from django.db import transaction
from django.db.models import QuerySet
from django.utils.translation import gettext_noop

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.compiled import compiled
from distcron_app.database.instants import database_now
from distcron_app.database.rejections import escaped, rejection
from distcron_app.database.rowlocks import lock_available
from distcron_app.errors import ConfigurationError
from distcron_app.jobs import registry
from distcron_app.lifecycle import nodes
from distcron_app.locks import get_level
from distcron_app.models import Schedule, ScheduleQuerySet

BATCH = 500
# Validation runs the job's own code, so an unchanged invalid schedule is not checked each sweep.
RECHECK_SECONDS = 15.0
# The reason of a schedule whose claim or plan was rejected. Only trying shows whether it still is,
# so it stays invalid for long enough to alert. Stored in English, so that every node recognizes it.
REJECTED = gettext_noop("The database rejected a write for this schedule: %s")
REJECTED_SECONDS = 60.0

_unplanned = compiled(Schedule.objects.unplanned)


def plan_unplanned() -> tuple[str, ...]:
    """Plan active schedules that were written without ``save()``; return the invalid keys."""
    if not _unplanned().exists():
        return ()
    return plan_batch(_unplanned().queryset, from_now=False)


def plan_batch(schedules: ScheduleQuerySet, *, from_now: bool) -> tuple[str, ...]:
    """Compute the next run time of a batch of ``schedules``; return the invalid keys."""
    invalid: list[str] = []
    for schedule in plannable(schedules).order_by("pk")[:BATCH]:
        now = database_now()
        start = schedule.planning_start(now)
        schedule.plan_next(max(now, start) if from_now else start)
        if store_plan(schedule, schedules) and schedule.state == Schedule.State.INVALID:
            invalid.append(schedule.key)
    return tuple(invalid)


def plannable(schedules: ScheduleQuerySet) -> ScheduleQuerySet:
    """Exclude the schedules whose job is registered on other nodes and not on this one."""
    return schedules.exclude(job__in=nodes.registered_jobs().difference(registry.names()))


def store_plan(schedule: Schedule, among: ScheduleQuerySet) -> bool:
    """Store a plan, unless the row is locked or was edited or claimed since it was read."""
    row = among.filter(
        pk=schedule.pk, version=schedule.version, fencing_token=schedule.fencing_token
    )
    counts = [0]

    @transaction.atomic
    def write() -> None:
        if not lock_available(row).exists():
            return
        if schedule.state == Schedule.State.INVALID:
            counts.append(mark_invalid(row, schedule.state_reason))
        else:
            counts.append(row.write_plan(schedule))

    if cause := rejection(write):
        schedule.state, schedule.state_reason = Schedule.State.INVALID, REJECTED % cause
        return not rejection(write) and bool(counts[-1])
    return bool(counts[-1])


def mark_invalid(schedules: ScheduleQuerySet, reason: str) -> bool:
    """Return whether any was marked. The reason is escaped if the database rejects it."""
    counts: list[int] = []
    if rejection(transaction.atomic(lambda: counts.append(schedules.mark_invalid(reason)))):
        return bool(schedules.mark_invalid(escaped(reason)))
    return bool(counts[0])


class Reactivator:
    """Reactivates the invalid schedules that this node can run.

    Planning continues where it stopped, so the misfire policy decides about the gap.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._recheck_at: dict[tuple[Any, ...], float] = {}

    def reactivate(self) -> tuple[str, ...]:
        """Check a batch of invalid schedules; return the keys of those that are active again."""
        ids = list(itertools.islice(self._candidates(), BATCH))
        if not ids:
            return ()
        invalid = Schedule.objects.filter(state=Schedule.State.INVALID)
        return tuple(
            schedule.key
            for schedule in invalid.filter(pk__in=ids).order_by("pk")
            if self._plan(schedule)
            and store_plan(schedule, invalid)
            and schedule.state == Schedule.State.ACTIVE
        )

    def _candidates(self) -> Iterator[int]:
        now = self._clock.monotonic()
        invalid = _invalid(self._config.queues, tuple(registry.names()))
        rows = invalid.rows() if invalid.exists() else []
        self._recheck_at = {row: self._recheck_at.get(row, now + _delay(row[-1])) for row in rows}
        for row in sorted(rows, key=self._recheck_at.__getitem__):
            if self._recheck_at[row] <= now:
                self._recheck_at[row] = now + RECHECK_SECONDS
                yield row[0]

    def _plan(self, schedule: Schedule) -> bool:
        try:
            get_level(schedule.lock_level, config=self._config)
        except ConfigurationError:
            return False
        schedule.state, schedule.state_reason = Schedule.State.ACTIVE, ""
        schedule.plan_next(_stopped_at(schedule))
        return schedule.state != Schedule.State.INVALID


@compiled
def _invalid(queues: tuple[str, ...], jobs: tuple[str, ...]) -> QuerySet[Any, Any]:
    invalid = Schedule.objects.filter(state=Schedule.State.INVALID, job__in=jobs).order_by()
    served = invalid.filter(queue__in=queues) if queues else invalid
    return served.values_list("pk", "version", "fencing_token", "state_reason")


def _delay(reason: str) -> float:
    return REJECTED_SECONDS if reason.startswith(REJECTED % "") else 0.0


def _stopped_at(schedule: Schedule) -> datetime:
    """Return the time up to which every occurrence has been decided."""
    start: datetime = schedule.planned_from or schedule.created_at
    newest = schedule.runs.exclude(scheduled_at=None).order_by("-scheduled_at").first()
    return start if newest is None else max(start, lifecycle.last_occurrence(newest))
