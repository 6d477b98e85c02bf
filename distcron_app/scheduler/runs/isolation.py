"""Decide which runs get a separate process although their schedule does not ask for one.

After a shared worker crashes, all schedules that had a run in it are suspects. A suspect that
crashes alone is the culprit, and the other suspects of that crash return to the shared workers.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db.models import QuerySet

from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.execution.runner import TRANSACTIONAL, Assignment
from distcron_app.jobs.inspection import needs_process
from distcron_app.lifecycle import ClaimedRun
from distcron_app.models import IsolatedSchedule, Run, Schedule

Reason = IsolatedSchedule.Reason
# How long a schedule stays isolated after its last crash: enough for a monthly one to run again.
ISOLATION_PERIOD = timedelta(days=35)


class IsolationPolicy:
    """Decides which runs on this node need a separate process.

    The findings are shared with other nodes as ``IsolatedSchedule`` rows. Only ``sync`` uses the
    database.
    """

    def __init__(self) -> None:
        self._isolated: set[int] = set()
        # The jobs that need the main thread. They are remembered until the node exits, because a
        # one-off schedule is deleted together with its IsolatedSchedule row.
        self._main_thread_jobs: set[str] = set()
        self._unsaved: list[tuple[Reason, list[int]]] = []

    def apply(self, assignment: Assignment) -> Assignment:
        """Return the assignment with the isolation that it needs."""
        if assignment.job == MANAGEMENT_COMMAND:
            return assignment._replace(own_process=True)
        earlier = assignment.recovered_from
        if (
            assignment.schedule_id in self._isolated
            or assignment.job in self._main_thread_jobs
            or assignment.job == SHELL_COMMAND
            or needs_process(assignment.job)
            # Isolate a run that was recovered because its worker died. If that happened on another
            # node, sync() may not have loaded the schedule's IsolatedSchedule row yet.
            or (earlier is not None and earlier.reason == Run.Reason.WORKER_DIED)
        ):
            return assignment._replace(dedicated_process=True)
        return assignment

    def allows_loop(self, run: ClaimedRun) -> bool:
        """Return whether a run that was claimed for an event loop can execute on one.

        Its schedule may have been edited or isolated after the node had read it.
        """
        schedule = run.schedule
        return not (
            schedule.schedule_id in self._isolated
            or schedule.isolation == Schedule.Isolation.OWN
            or schedule.delivery == TRANSACTIONAL
        )

    def record_crash(self, schedule_ids: Iterable[int]) -> None:
        """Isolate the schedules that had runs in a worker that died."""
        involved = sorted(set(schedule_ids))
        self._isolated.update(involved)
        self._unsaved.append((Reason.CRASHED if len(involved) == 1 else Reason.SUSPECT, involved))

    def require_main_thread(self, schedule_id: int, job: str) -> None:
        """Isolate a job that could not install a signal handler, in all of its schedules."""
        self._main_thread_jobs.add(job)
        self._isolated.add(schedule_id)
        self._unsaved.append((Reason.MAIN_THREAD, [schedule_id]))

    def sync(self, now: datetime) -> None:
        """Save this node's findings and load those of the other nodes."""
        while self._unsaved:
            _save(*self._unsaved[0])
            del self._unsaved[0]
        expiry = dict(_stored().rows()) if _stored().exists() else {}
        if any(at is None and pk not in self._isolated for pk, at in expiry.items()):
            rows = IsolatedSchedule.objects.filter(reason=Reason.MAIN_THREAD)
            self._main_thread_jobs.update(rows.values_list("schedule__job", flat=True))
        self._isolated = {pk for pk, at in expiry.items() if at is None or at > now}
        if len(self._isolated) < len(expiry):
            IsolatedSchedule.objects.filter(expires_at__lte=now).delete()


@compiled
def _stored() -> QuerySet[Any, Any]:
    return IsolatedSchedule.objects.values_list("pk", "expires_at")


def _save(reason: Reason, schedule_ids: Sequence[int]) -> None:
    with atomic():
        rows = IsolatedSchedule.objects
        expires_at = None if reason == Reason.MAIN_THREAD else database_now() + ISOLATION_PERIOD
        crash_id = uuid.uuid4() if reason == Reason.SUSPECT else None
        values = {"reason": reason, "crash_id": crash_id, "expires_at": expires_at}
        existing = rows.filter(pk__in=schedule_ids).exclude(reason=Reason.MAIN_THREAD)
        if reason == Reason.CRASHED:
            solved = list(existing.exclude(crash_id=None).values_list("crash_id", flat=True))
            rows.filter(crash_id__in=solved).delete()
        if reason != Reason.SUSPECT:
            existing.update(**values)
        new = [IsolatedSchedule(schedule_id=pk, **values) for pk in schedule_ids]
        rows.bulk_create(new, ignore_conflicts=True)
