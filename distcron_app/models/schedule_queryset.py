"""Filters on schedules, bulk writes, and the scheduler's own writes.

A bulk write clears ``next_run_at`` and a node's next sweep computes it. Only rows that may have a
run due, or that are not active, are read one by one to keep or skip their due times.
"""

import operator
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Coalesce, Concat
from django.db.models.lookups import IsNull

from distcron_app.conf import Environment, current_environment
from distcron_app.database.bulk import batches, update_rows
from distcron_app.database.connection import atomic
from distcron_app.database.instants import DatabaseNow, InstantField, database_now
from distcron_app.jobs.task_calls import JOB_PREFIX
from distcron_app.jobs.workloads import SCHEDULES, TASKS, Workload
from distcron_app.models import normalization, replanning
from distcron_app.models.base import PrimaryQuerySet
from distcron_app.models.deletions import DeletedSchedule
from distcron_app.models.environments import HAS_OWN_ENVIRONMENTS, runs_elsewhere, runs_here
from distcron_app.models.failing import is_failing
from distcron_app.models.fields import DELETED
from distcron_app.models.normalization import normalized
from distcron_app.models.replanning import TICK
from distcron_app.models.schedule_fields import (
    DEFINED_FIELDS,
    EDITABLE_FIELDS,
    PLAN_FIELDS,
    PLANNING_FIELDS,
    SCHEDULER_FIELDS,
)
from distcron_app.models.wakeups import wake_host_on_commit, wake_nodes_on_commit
lazy from distcron_app.models.schedules import Schedule

# A dump's runs may refer to a deleted schedule whose id belongs to another schedule in this
# database. This offset is added to the id, so that the other schedule does not inherit the runs.
FOREIGN_IDS = 2**52
# The rows that hold the options and pauses of tasks.
IS_OF_TASK = Q(job__startswith=JOB_PREFIX)
_PLAN_RESULT = ("next_run_at", "planned_zones", "cron_canonical", "state", "state_reason")
# The ORM accepts both "calendar" and "calendar_id", so these sets include both.
_PLANNING = PLANNING_FIELDS | {"calendar"}
_DEFINED = {*DEFINED_FIELDS, "calendar_id"}
_EDITABLE = {*EDITABLE_FIELDS, "calendar_id"}


class ReplanningQuerySet(PrimaryQuerySet["Schedule"]):
    """Keeps the next run of schedules consistent with what is written to them."""

    def update(self, **values: Any) -> int:
        """Update rows, and reset their next run if the timing changes.

        The next run is not reset if the caller sets ``next_run_at`` itself.
        """
        # Put max_queued first. MySQL assigns columns from left to right, so it would otherwise
        # compute the limit from the new kind and overlap policy.
        values = normalization.implied_limits(self.model, values) | values | normalized(values)
        fields = set(values)
        if "state" in fields:
            # Reset the fields that described the previous state, unless the caller sets them.
            values = {"state_by": "", "state_at": DatabaseNow(), "paused_until": None} | values
        if fields & _EDITABLE:
            values.setdefault("version", F("version") + 1)
        if "next_run_at" in fields or not fields & (_PLANNING | _DEFINED):
            count = self._write(**values)
            wake_host_on_commit(self.db)
            return count
        with atomic(using=self.db):
            now = database_now(self.db)
            before = self._lock_unsettled(fields, now)
            if fields & _PLANNING:
                values = {"next_run_at": None, "planned_from": now} | values
            count = self._write(**values)
            self._settle(before, fields, now)
        return count

    def bulk_update(
        self, objs: Iterable[Schedule], fields: Iterable[str], batch_size: int | None = None
    ) -> int:
        """Normalize the schedules' timing, and save ``fields`` by way of ``update()``."""
        schedules = list(objs)
        for schedule in schedules:
            schedule.normalize_timing()
        return super().bulk_update(schedules, _without_scheduler_fields(fields), batch_size)

    def bulk_create(
        self,
        objs: Iterable[Schedule],
        batch_size: int | None = None,
        ignore_conflicts: bool = False,
        update_conflicts: bool = False,
        update_fields: Collection[str] | None = None,
        unique_fields: Collection[str] | None = None,
    ) -> list[Schedule]:
        """Insert schedules, whose runs start from now. An upsert counts as an edit."""
        schedules = list(objs)
        fields = set(_without_scheduler_fields(update_fields or ()))
        written = fields | {"next_run_at", "planned_from"} if fields & _PLANNING else fields
        with atomic(using=self.db):
            now = database_now(self.db)
            for schedule in schedules:
                schedule.normalize_timing()
                if _is_copy(schedule):
                    schedule.reactivate()
                    schedule.next_run_at = schedule.planned_from = None
                if schedule.next_run_at is None and schedule.planned_from is None:
                    schedule.planned_from = replanning.initial_start(schedule, now)
            existing = self._lock_existing(schedules) if update_conflicts else {}
            created = super().bulk_create(
                schedules, batch_size, ignore_conflicts, update_conflicts, written, unique_fields
            )
            self._mark_edited(list(existing), fields, now)
            self._settle(existing, fields, now)
            # Read back by key, because MySQL does not return the ids of new rows.
            one_offs = [each.key for each in schedules if each.kind == each.Kind.ONCE]
            for rows in self._batches("key", one_offs):
                past = rows.filter(run_at__lte=now, planned_from=now)
                replanning.record_missed_one_offs([x for x in past if x.pk not in existing], now)
        return created

    def delete(self) -> tuple[int, dict[str, int]]:
        """Delete schedules, but keep their alert settings so that their last runs are reported."""
        with atomic(using=self.db):
            # Django refuses to delete from a sliced or combined queryset, so record nothing for
            # those.
            if not (self.query.is_sliced or self.query.combinator):
                DeletedSchedule.objects.using(self.db).record(self)
            wake_host_on_commit(self.db)
            return super().delete()

    # As in Django, keep templates from calling delete(), and keep the method off managers.
    delete.alters_data = delete.queryset_only = True  # type: ignore[attr-defined]

    def replan_active(self) -> int:
        """Replan the active rows after a change to their calendar; return how many."""
        active = self.filter(state=self.model.State.ACTIVE)
        with atomic(using=self.db):
            now = database_now(self.db)
            before = active._lock_unsettled({"calendar"}, now)
            count = active._write(next_run_at=None, planned_from=now)
            self._settle(before, {"calendar"}, now)
        return count

    def _write(self, **values: Any) -> int:
        """Update rows with a plain UPDATE, which changes no version and resets no next run."""
        return super().update(**values)

    def _plain(self) -> models.QuerySet[Schedule]:
        return models.QuerySet(self.model, using=self.db)

    def _batches(self, field: str, values: Sequence[Any]) -> Iterator[models.QuerySet[Schedule]]:
        for batch in batches(values):
            yield self._plain().filter(**{f"{field}__in": batch})

    def _lock(self, ids: Iterable[int]) -> dict[int, Schedule]:
        # Lock in primary key order, as the claim does, to avoid deadlocks.
        parts = self._batches("pk", sorted(ids))
        return {row.pk: row for rows in parts for row in rows.select_for_update().order_by("pk")}

    def _lock_unsettled(self, fields: set[str], now: datetime) -> dict[int, Schedule]:
        """Lock and return the rows whose due times or state a write of ``fields`` may affect.

        The caller passes them to ``_settle()`` after the write.
        """
        rows = self
        if not fields & _PLANNING:
            rows = self.filter(state=self.model.State.INVALID)
        elif not fields & {"kind", "run_at"}:
            rows = self.exclude(state=self.model.State.ACTIVE, next_run_at__gt=now)
        return self._lock(rows.values_list("pk", flat=True))

    def _lock_existing(self, schedules: Sequence[Schedule]) -> dict[int, Schedule]:
        ids = {each.pk for each in schedules if each.pk is not None}
        for rows in self._batches("key", [each.key for each in schedules]):
            ids.update(rows.values_list("pk", flat=True))
        return self._lock(ids)

    def _mark_edited(self, ids: Sequence[int], fields: set[str], now: datetime) -> None:
        """Increment the version of upserted rows and reset their plan, as ``update()`` does."""
        reset = {"next_run_at": None, "planned_from": now} if fields & _PLANNING else {}
        for rows in self._batches("pk", ids) if fields & _EDITABLE else ():
            rows.update(version=F("version") + 1, **reset)

    def _settle(self, before: dict[int, Schedule], fields: set[str], now: datetime) -> None:
        """Keep or skip the due times of updated rows. ``before`` has the rows before the update."""
        for rows in self._batches("pk", list(before)):
            after = list(rows.select_related("calendar"))
            history = replanning.History(after)
            for row in after:
                if values := _settled(before[row.pk], row, fields, now, history):
                    self._plain().filter(pk=row.pk).update(**values)
            history.write()
        wake_nodes_on_commit(self.db)


def _is_copy(schedule: Schedule) -> bool:
    """Return whether an unsaved schedule is a copy of a stored one, with its planning state."""
    is_planned = bool(schedule.planned_from or schedule.planned_zones)
    return is_planned and schedule.pk is None and schedule._state.db is not None


def _settled(
    before: Schedule, after: Schedule, fields: set[str], now: datetime, history: replanning.History
) -> dict[str, Any]:
    """Return the planning fields to correct on one schedule after a bulk write of ``fields``.

    The write may have reactivated the schedule, or may have left due times that must still run.
    """
    if after.state == before.state and fields & _DEFINED and after.reactivate():
        after.replan(replanning.settle_due(before, after, now, history), history)
        return {name: getattr(after, name) for name in PLAN_FIELDS}
    if not fields & _PLANNING or "planned_from" in fields:
        return {}
    start = replanning.settle_due(
        before, after, now, history, calendar_changed="calendar" in fields
    )
    return {} if start == now else {"planned_from": start}


def _without_scheduler_fields(fields: Iterable[str]) -> list[str]:
    """Remove SCHEDULER_FIELDS from ``fields`` if these include any of DEFINED_FIELDS.

    An edit that lists every field would otherwise overwrite the next run and the fencing token with
    stale values.
    """
    names = list(fields)
    if _DEFINED.isdisjoint(names):
        return names
    return [name for name in names if name not in SCHEDULER_FIELDS]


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

    def in_use(self, workload: Workload) -> ScheduleQuerySet:
        """Like ``of()``, but without a query if the project does not use the workload."""
        return self.of(workload) if workload.is_used else self.none()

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
        return self.alias(tag_words=words).filter(tag_words__icontains=f" {tag} ")  # type: ignore[misc]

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
