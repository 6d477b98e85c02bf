"""Filters on schedules, and the scheduler's own writes."""

from __future__ import annotations

import operator
from collections.abc import Collection
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Coalesce, Concat
from django.db.models.lookups import IsNull

from distcron_app.conf import Environment, current_environment
from distcron_app.database.bulk import update_rows
from distcron_app.database.instants import DatabaseNow, InstantField
from distcron_app.jobs.tasks.django_tasks import JOB_PREFIX
from distcron_app.jobs.workloads import SCHEDULES, TASKS, Workload
from distcron_app.models.base import PrimaryQuerySet
from distcron_app.models.environments import HAS_OWN_ENVIRONMENTS, runs_elsewhere, runs_here
from distcron_app.models.failing import is_failing
from distcron_app.models.fields import DELETED
from distcron_app.models.replanning import TICK
from distcron_app.models.replanning_queryset import ReplanningQuerySet

if TYPE_CHECKING:
    from distcron_app.models.schedules import Schedule

# A dump's runs may refer to a deleted schedule whose id belongs to another schedule in this
# database. This offset is added to the id, so that the other schedule does not inherit the runs.
FOREIGN_IDS = 2**52
# ``Schedule.is_task`` as a filter.
IS_OF_TASK = Q(job__startswith=JOB_PREFIX)
_PLAN_RESULT = ("next_run_at", "planned_zones", "cron_canonical", "state", "state_reason")


# PrimaryQuerySet is repeated as a base, because django-stubs finds the model only in a direct base
# class.
class ScheduleQuerySet(ReplanningQuerySet, PrimaryQuerySet["Schedule"]):
    """Schedule filters, and writes that do not count as edits."""

    def get_by_natural_key(self, key: str, deleted_id: int | str | None = None) -> Schedule:
        """Return the schedule with this key.

        For the natural key ``(DELETED, id)`` from a dump, return an unsaved schedule that only
        supplies an id.
        """
        if deleted_id is None or key != DELETED:
            return self.get(key=key)
        holder = self.filter(pk=deleted_id).first()
        is_taken = holder is not None and (not holder.is_generated or holder.runs.exists())
        return self.model(pk=int(deleted_id) % FOREIGN_IDS + (FOREIGN_IDS if is_taken else 0))

    def here(self, environment: Environment | None = None) -> ScheduleQuerySet:
        """Return the schedules that start automatically and alert in this environment."""
        return self.filter(runs_here(environment))

    def of(self, workload: Workload) -> ScheduleQuerySet:
        """Return users' schedules, or the rows that hold the options and pauses of tasks."""
        return self.filter(IS_OF_TASK if workload is TASKS else ~IS_OF_TASK)

    def tasks(self) -> ScheduleQuerySet:
        """Return the rows that hold the options and pauses of tasks."""
        return self.filter(IS_OF_TASK)

    def without_tasks(self) -> ScheduleQuerySet:
        return self.exclude(IS_OF_TASK)

    def are_restricted(self) -> bool:
        """Return whether the project or any schedule names environments. At most one query."""
        return bool(current_environment().defaults or self.filter(HAS_OWN_ENVIRONMENTS).exists())

    def elsewhere(self, environment: Environment | None = None) -> ScheduleQuerySet:
        """Return the schedules that are limited to other environments."""
        return self.filter(runs_elsewhere(environment))

    def due(self, within_seconds: float = 0.0) -> ScheduleQuerySet:
        """Return active schedules that are due now or within ``within_seconds``."""
        horizon = DatabaseNow(timedelta(seconds=within_seconds))
        return self.filter(state=self.model.State.ACTIVE, next_run_at__lte=horizon).order_by(
            "next_run_at"
        )

    def by_priority(self) -> ScheduleQuerySet:
        """Order by highest priority, then by earliest scheduled time."""
        return self.order_by("-priority", "next_run_at")

    def unplanned(self) -> ScheduleQuerySet:
        """Return active schedules without a next run: new ones, or those written in bulk."""
        return self.filter(state=self.model.State.ACTIVE, next_run_at=None).exclude(
            kind=self.model.Kind.MANUAL
        )

    def from_code(self) -> ScheduleQuerySet:
        """Return schedules that are, or used to be, defined in code."""
        return self.exclude(defined_in="")

    def timed_pauses(self) -> ScheduleQuerySet:
        """Return paused schedules that resume at their ``paused_until``.

        Schedules that were removed from the code during the pause stay paused.
        """
        may_resume = Q(left_code_at=None) | Q(state_at__gt=F("left_code_at"))
        return self.filter(may_resume, state=self.model.State.PAUSED, paused_until__isnull=False)

    def pause_expired(self) -> ScheduleQuerySet:
        """Return those of ``timed_pauses()`` whose time has passed."""
        return self.timed_pauses().filter(paused_until__lte=DatabaseNow())

    def watched(self) -> ScheduleQuerySet:
        """Return active schedules that have auto-pause enabled."""
        return self.filter(state=self.model.State.ACTIVE, auto_pause_after__isnull=False)

    def planned_before(self, zones: str) -> ScheduleQuerySet:
        """Return the active schedules whose future next run was computed with old tzdata.

        ``zones`` is the tzdata version to compare with.
        """
        return self.filter(
            state=self.model.State.ACTIVE, next_run_at__gt=DatabaseNow(), planned_zones__lt=zones
        )

    def overdue(self, seconds: float) -> ScheduleQuerySet:
        """Return this environment's schedules that have been due for ``seconds`` or longer."""
        return self.here().due(within_seconds=-seconds)

    def unserved(self, served: Collection[str] | None) -> ScheduleQuerySet:
        """Return this environment's active schedules whose queue is not in ``served``.

        If ``served`` is None, every queue is served, so the result is empty. Tasks are left out,
        because each call chooses its own queue.
        """
        if served is None:
            return self.none()
        active = self.here().of(SCHEDULES).filter(state=self.model.State.ACTIVE)
        return active.exclude(queue__in=served)

    def with_last_run(self) -> ScheduleQuerySet:
        """Annotate ``last_run_id``, the newest run of each schedule."""
        runs: Any = self.model.runs.rel.related_model
        return self.annotate(last_run_id=runs.objects.of_schedule(models.OuterRef("pk")).newest())

    def last_ran_on(self, node: str) -> ScheduleQuerySet:
        """Return schedules whose newest run was on a node of this name."""
        runs: Any = self.model.runs.rel.related_model
        newest = runs.objects.filter(pk=models.OuterRef("last_run_id"), node__name=node)
        return self.with_last_run().filter(models.Exists(newest))

    def tagged(self, tag: str) -> ScheduleQuerySet:
        """Return schedules that have this tag, ignoring case."""
        words = Concat(models.Value(" "), "tags", models.Value(" "))
        return self.alias(tag_words=words).filter(tag_words__icontains=f" {tag} ")

    def failing(self) -> ScheduleQuerySet:
        """Return the schedules whose latest outcome is a failure; see ``models.failing``."""
        return self.filter(is_failing(self.model))

    def with_failing(self) -> ScheduleQuerySet:
        """Annotate ``is_failing``."""
        return self.annotate(is_failing=is_failing(self.model))

    def never_ran(self) -> ScheduleQuerySet:
        """Return schedules that have no started run in the retained history."""
        runs: Any = self.model.runs.rel.related_model
        started = runs.objects.of_schedule(models.OuterRef("pk")).filter(started_at__isnull=False)
        # Avoid NOT EXISTS, which a database may turn into a scan of all runs.
        return self.filter(IsNull(started.newest(), True))

    def mark_invalid(self, reason: str) -> int:
        """Mark schedules as invalid and return their number.

        The version is not incremented, so open forms do not become stale.
        """
        return self._write(
            # Set planned_from to just before the next run, so that this run is planned again once
            # the schedule is fixed. This must come before next_run_at is cleared, because in MySQL
            # an assignment sees the results of the earlier ones.
            planned_from=Coalesce(
                F("next_run_at") - TICK, "planned_from", output_field=InstantField()
            ),
            state=self.model.State.INVALID,
            state_reason=reason[:500],
            next_run_at=None,
        )

    def write_plan(self, planned: Schedule) -> int:
        """Store the next run and state of ``planned`` without incrementing the version."""
        return self._write(**{name: getattr(planned, name) for name in _PLAN_RESULT})

    def write_plans(self, planned: Collection[Schedule]) -> None:
        """Apply ``write_plan()`` or ``mark_invalid()`` to each of a batch of locked schedules."""
        invalid = {each.pk: each for each in planned if each.state == each.State.INVALID}
        if invalid:
            self.filter(pk__in=invalid).mark_invalid("")
        reasons = {pk: [each.state_reason] for pk, each in invalid.items()}
        update_rows(self.model, ["state_reason"], reasons)
        read = operator.attrgetter(*_PLAN_RESULT)
        plans = {each.pk: read(each) for each in planned if each.pk not in invalid}
        update_rows(self.model, _PLAN_RESULT, plans)

    def mark_removed_from_code(self, at: datetime) -> int:
        """Record when the schedules were removed from the code. The version is unchanged."""
        return self._write(left_code_at=at)

    def write_origins(self, moved: Collection[Schedule]) -> None:
        """Store the new ``defined_in`` of each schedule. The version is unchanged."""
        self._plain().bulk_update(moved, ["defined_in"], batch_size=500)


def synced_at(prefix: str = "") -> models.Case:
    """Return an expression for ``updated_at`` if a schedule comes from code, or else NULL.

    ``prefix`` is the lookup path to the schedule, such as ``"schedule__"``.
    """
    is_in_code = ~models.Q(**{f"{prefix}defined_in": ""})
    return models.Case(models.When(is_in_code, then=f"{prefix}updated_at"))
