"""Bulk writes of schedules, which recompute the next run like ``Schedule.save()``.

A bulk write clears ``next_run_at`` and a node's next sweep computes it. Only rows that may have a
run due, or that are not active, are read one by one to keep or skip their due times.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

from django.db import models
from django.db.models import F

from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.db import atomic
from distcron_app.models import one_off_skips, replanning
from distcron_app.models.base import PrimaryQuerySet
from distcron_app.models.deletions import DeletedSchedule
from distcron_app.models.normalization import normalized
from distcron_app.models.schedule_fields import (
    DEFINED_FIELDS,
    EDITABLE_FIELDS,
    PLAN_FIELDS,
    PLANNING_FIELDS,
    SCHEDULER_FIELDS,
)
from distcron_app.models.wakeups import wake_host_on_commit, wake_nodes_on_commit

if TYPE_CHECKING:
    from distcron_app.models.schedules import Schedule

_BATCH_SIZE = 500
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
        values = one_off_skips.implied_limits(self.model, values) | values | normalized(values)
        fields = set(values)
        if "state" in fields:
            # Reset the fields that described the previous state, unless the caller sets them.
            values = {"state_by": "", "state_at": DatabaseNow(), "paused_until": None} | values
        if fields & _EDITABLE:
            values.setdefault("version", F("version") + 1)
        if "next_run_at" in fields or not fields & (_PLANNING | _DEFINED):
            count = self._write(**values)
            self.wake_host_on_commit()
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
            self.wake_host_on_commit()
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

    def wake_host_on_commit(self) -> None:
        """Wake this host's sleeping nodes after the commit. Awake nodes find changes by polling."""
        wake_host_on_commit(self.db)

    def _write(self, **values: Any) -> int:
        """Update rows with a plain UPDATE, which changes no version and resets no next run."""
        return super().update(**values)

    def _plain(self) -> models.QuerySet[Schedule]:
        return models.QuerySet(self.model, using=self.db)

    def _batches(self, field: str, values: Sequence[Any]) -> Iterator[models.QuerySet[Schedule]]:
        for start in range(0, len(values), _BATCH_SIZE):
            yield self._plain().filter(**{f"{field}__in": values[start : start + _BATCH_SIZE]})

    def _lock(self, ids: Iterable[int]) -> dict[int, Schedule]:
        # Lock in primary key order, as the claim does, to avoid deadlocks.
        batches = self._batches("pk", sorted(ids))
        return {row.pk: row for rows in batches for row in rows.select_for_update().order_by("pk")}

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
