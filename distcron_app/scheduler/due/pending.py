"""Summarize the work that a node could still claim, in all its lanes and Celery queues."""

from __future__ import annotations

from collections.abc import Hashable
from datetime import datetime
from typing import Any

from django.db.models import Count, Max, Min, QuerySet

from distcron_app.conf import Config, current_environment
from distcron_app.database.instants import DatabaseNow
from distcron_app.jobs import registry
from distcron_app.models import Node, Run, ScheduleQuerySet
from distcron_app.scheduler.due.queries import RunFilter, ScheduleFilter

_MAX_RUNS = 100


def pending_work(config: Config) -> Hashable | None:
    """Return a value that changes when any node claims due work, or None if nothing is due."""
    due = _due_schedules(config)
    schedules = due.aggregate(count=Count("pk"), oldest=Min("next_run_at"), last=Max("pk"))
    runs = [row[0] for queued in _due_runs(config) for row in queued[:_MAX_RUNS]]
    return (*schedules.values(), *runs) if schedules["count"] or runs else None


def left_behind(config: Config, due_by: datetime) -> dict[int, int]:
    """Return the schedules that still have unclaimed work that was due by ``due_by``.

    The result maps each schedule's id to the id of a due queued run, or to 0 if only a scheduled
    time is due, which has no run yet. Schedules that a live node is executing are left out, because
    that node starts their next runs.
    """
    due = _due_schedules(config).filter(next_run_at__lte=due_by)
    left = dict.fromkeys(due.values_list("pk", flat=True), 0)
    for queued in _due_runs(config):
        left |= dict(queued.filter(due_at__lte=due_by).values_list("schedule_id", "pk"))
    if not left:
        return {}
    busy = Run.objects.filter(state__in=Run.ACTIVE_STATES, node__in=Node.objects.alive())
    executing = set(busy.values_list("schedule_id", flat=True))
    return {pk: run_id for pk, run_id in left.items() if pk not in executing}


def has_upcoming_retry(config: Config, within_seconds: float) -> bool:
    """Return whether a retry becomes due within the next ``within_seconds``."""
    retries = Run.objects.queued_due(within_seconds).filter(attempt__gt=0, due_at__gt=DatabaseNow())
    return _run_filter(config).runs(retries).exists()


def _due_schedules(config: Config) -> ScheduleQuerySet:
    jobs = tuple(registry.names())
    served = ScheduleFilter(config.queues, (), (), 0.0, jobs, environment=current_environment())
    return served.schedules().order_by()


def _due_runs(config: Config) -> list[QuerySet[Any, Any]]:
    wanted = _run_filter(config)
    return [wanted.runs(Run.objects.queued_due()), wanted.runs(Run.objects.next_of_backfills())]


def _run_filter(config: Config) -> RunFilter:
    jobs = tuple(registry.names())
    return RunFilter(config.queues, (), (), 0.0, None, jobs, environment=current_environment())
