"""The definitions of health shared by ``status``, the dashboard, the API and the metrics."""

import dataclasses
from collections import Counter
from collections.abc import Mapping
from typing import Any

from django.db import connections
from django.db.models import Count, Exists, Max, OuterRef, Q, Subquery
from django.utils.translation import gettext_lazy

from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import DatabaseNow
from distcron_app.errors import LockUnavailable
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.locks.levels import get_backend
from distcron_app.models import Incident, Notification, Run, Schedule
from distcron_app.models.failing import (
    latest_outcome,
    latest_task_failure,
    outcomes,
    unacknowledged_failures,
)
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.history.statistics import RECENT_PERIOD
from distcron_app.queries.locks.report import held_locks
from distcron_app.queries.locks.types import STUCK, LockReport
from distcron_app.queries.monitoring.stalls import Verdicts, classify_schedules

# Only this many of the newest notifications are searched for undelivered ones.
_NOTIFICATIONS_READ = 10_000
_MESSAGES = {
    "locks_unavailable": gettext_lazy("the lock backend is unavailable"),
    "no_nodes": gettext_lazy("no node is alive"),
    "all_paused": gettext_lazy("all nodes are paused"),
    "copied_work": gettext_lazy("work is held, because the database looks like a copy"),
    "cannot_alert": gettext_lazy("nodes that cannot send alerts: %(count)d"),
    "worker_faults": gettext_lazy("nodes with a faulty worker: %(count)d"),
    "invalid": gettext_lazy("invalid schedules: %(count)d"),
    "overdue": gettext_lazy("overdue schedules: %(count)d"),
    "blocked": gettext_lazy("blocked schedules: %(count)d"),
    "failing": gettext_lazy("failing schedules: %(count)d"),
    "stuck_locks": gettext_lazy("stuck locks: %(count)d"),
    "undelivered": gettext_lazy("recipients with undelivered alerts: %(count)d"),
    "lost": gettext_lazy("runs lost in 24 h: %(count)d"),
}
_TASK_MESSAGES = {
    "invalid": gettext_lazy("invalid tasks: %(count)d"),
    "blocked": gettext_lazy("blocked tasks: %(count)d"),
    "failing": gettext_lazy("failing tasks: %(count)d"),
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """The results of a set of health checks."""

    # The number of problems that each check found, the most serious check first.
    checks: Mapping[str, int]
    verdicts: Verdicts = dataclasses.field(default_factory=Verdicts)
    # The id of each failing schedule's latest run, by schedule id.
    failing: Mapping[int, int] = dataclasses.field(default_factory=dict)
    # How many of each check's problems are those of tasks. ``checks`` includes them, so that a
    # monitor which knows nothing of tasks still reports them.
    of_tasks: Mapping[str, int] = dataclasses.field(default_factory=dict)

    @property
    def is_healthy(self) -> bool:
        """Return whether every check passed."""
        return not any(self.checks.values())

    @property
    def problems(self) -> list[str]:
        """Return a message for each failed check, in the active language."""
        problems = []
        for name, total in self.checks.items():
            tasks = self.of_tasks.get(name, 0)
            if total > tasks:
                problems.append(str(_MESSAGES[name]) % {"count": total - tasks})
            if tasks:
                problems.append(str(_TASK_MESSAGES[name]) % {"count": tasks})
        return problems


def read_health(
    members: Membership,
    locks: LockReport | None = None,
    *,
    failing: Mapping[int, int] | None = None,
) -> Health:
    """Run the health checks. Problems that have ended do not count.

    Pass ``locks`` and ``failing`` to avoid reading them again.
    """
    locks = locks or held_locks(members.now)
    verdicts = classify_schedules(members)
    failing = failing_runs() if failing is None else failing
    checks = {
        "locks_unavailable": len(locks.unknown) or int(bool(members.without_locks)),
        "no_nodes": int(not members.has_scheduler),
        "all_paused": int(members.is_all_paused and not members.maintenance),
        "copied_work": int(bool(members.holding_copy)),
        "cannot_alert": len(members.unable_to_alert),
        "worker_faults": sum(node.has_worker_fault for node in members.alive),
        **{problem.value: len(verdicts.ids(problem)) for problem in Incident.Problem},
        "failing": len(failing),
        "stuck_locks": sum(lock.verdict == STUCK for lock in locks.locks),
        "undelivered": len(_undelivered()),
    }
    ids = {name: failing if name == "failing" else verdicts.ids(name) for name in _TASK_MESSAGES}
    tasks = task_ids() if any(ids.values()) else set()
    of_tasks = {name: len(tasks.intersection(found)) for name, found in ids.items()}
    return Health(checks=checks, verdicts=verdicts, failing=failing, of_tasks=of_tasks)


def task_ids() -> set[int]:
    """Return the ids of the tasks' schedules."""
    return set(Schedule.objects.of(TASKS).order_by().values_list("pk", flat=True))


def read_scheduler_health(health: Health, *, locks_answer: bool, lost: int) -> Health:
    """Return only the checks of the scheduler itself, which a failing job does not affect.

    ``health`` comes from ``read_health()``. ``locks_answer`` says whether ``ping_locks()``
    succeeded, and ``lost`` is the number of lost runs from ``count_recent_failures()``.
    """
    checks = {
        "locks_unavailable": int(not locks_answer),
        "no_nodes": health.checks["no_nodes"],
        "cannot_alert": health.checks["cannot_alert"],
        "overdue": len(health.verdicts.late),
        "lost": lost,
    }
    return Health(checks=checks)


def ping_locks() -> tuple[float | None, str]:
    """Return the standard lock backend's round trip in milliseconds, or None and the cause."""
    try:
        return round(get_backend().ping() * 1000, 1), ""
    except LockUnavailable as error:
        return None, error.cause


def count_recent_failures() -> Counter[str]:
    """Count the lost and the failed runs of the last 24 hours, by state."""
    runs = Run.objects.broken_since(DatabaseNow(-RECENT_PERIOD)).monitored()
    return Counter(dict(runs.values_list("state").annotate(count=Count("pk"))))


def failing_runs() -> dict[int, int]:
    """Return the id of each failing schedule's latest failed or lost run, by schedule id.

    Only failures that still need attention are included.
    """
    return dict(failing_outcomes().values_list("schedule", "pk"))


def failing_outcomes() -> Any:
    """Return the queryset of ``failing_runs()``."""
    if not TASKS.is_used:
        return unacknowledged_failures(_latest_failures(Run.objects.all(), Schedule.objects.all()))
    of_schedules = _latest_failures(Run.objects.of(SCHEDULES), Schedule.objects.of(SCHEDULES))
    ids = [*of_schedules.filter(state__in=Run.BROKEN_STATES).values_list("pk", flat=True)]
    tasks = Schedule.objects.of(TASKS).order_by()
    ids += filter(None, tasks.values_list(latest_task_failure(Run, OuterRef("pk")), flat=True))
    return unacknowledged_failures(Run.objects.filter(pk__in=inline_ids(ids)))


def _latest_failures(runs: Any, schedules: Any) -> Any:
    """Return a queryset that includes each failed or lost run that is its schedule's last outcome.

    Except on PostgreSQL, it also includes the other schedules' last outcomes.
    """
    failures = runs.filter(state__in=Run.BROKEN_STATES).order_by()
    if connections[failures.db].vendor == "postgresql":
        # Start from the failures. They have a partial index, so healthy schedules cost nothing.
        latest = failures.values("schedule").annotate(latest=Max("pk")).values("latest")
        # Find the schedule's next outcome in index order. Otherwise, PostgreSQL may search all the
        # runs of other schedules and tasks since the failure.
        own = outcomes(Run).of_schedule(OuterRef(OuterRef("schedule"))).reverse()
        later = Run.objects.filter(pk=own.filter(pk__gt=OuterRef(OuterRef("pk"))).newest())
        return failures.filter(~Exists(later), pk__in=latest)
    newest = latest_outcome(Run, OuterRef("pk"))
    return Run.objects.filter(pk__in=schedules.order_by().values(latest=newest)).order_by()


def _undelivered() -> Any:
    newest = Notification.objects.order_by("-id").values("id")[:1]
    recent: Any = Notification.objects.here().filter(id__gt=Subquery(newest) - _NOTIFICATIONS_READ)
    # Report a notification that is no longer retried for only a day. Its recipient may have been
    # removed, and then no later delivery would ever clear the problem.
    yesterday = DatabaseNow(-RECENT_PERIOD)
    current = Q(due_at__isnull=False) | Q(planned_at__gte=yesterday) | Q(sent_at__gte=yesterday)
    return recent.filter(current).unreached().values_list("recipient", "untold")
