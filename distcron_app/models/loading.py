"""Merge the rows that ``loaddata`` saves with those already in the database.

``migrate`` has already created the schedules of tasks and those that are defined in code, with
other ids than in the dump. If no row refers to such a schedule yet, it is moved or deleted, so that
the dump's rows keep their ids.
"""

import dataclasses
import uuid
from collections.abc import Iterator
from typing import Any

from django.db import connections, models
from django.db.models import Max, Model
from django.db.models.functions import Cast

from distcron_app.database.connection import on_commit, other_alias
from distcron_app.models.audit import AuditEntry
from distcron_app.models.calendars import Calendar, CalendarEntry
from distcron_app.models.deletions import DeletedSchedule
from distcron_app.models.fields import FormerId
from distcron_app.models.origins import Origin
from distcron_app.models.runs import Run
from distcron_app.models.schedule_queryset import FOREIGN_IDS
from distcron_app.models.schedules import Schedule
from distcron_app.models.timetables import clear_calendar_caches
from distcron_app.models.wakeups import wake_host_on_commit


def before_raw_save(instance: models.Model, using: str) -> None:
    """Prepare the database for a row that ``loaddata`` is about to save.

    This resolves conflicts between the ids of loaded and stored rows, and invalidates cached
    calendars.
    """
    load = _Load.current(using)
    load.kinds.add(type(instance))
    if isinstance(instance, Schedule):
        load.place_schedule(instance)
    elif isinstance(instance, Calendar):
        load.place_calendar(instance)
    elif isinstance(instance, CalendarEntry):
        load.revise(instance.calendar_id)
    elif isinstance(instance, Run):
        load.protect_history(instance)
    elif isinstance(instance, Origin):
        # The dump may add work that a hold does not cover, so let the nodes decide again.
        Origin.objects.using(using).filter(held__isnull=False).delete()


@dataclasses.dataclass
class _Load:
    """Tracks the rows that ``loaddata`` saves in one transaction, and resolves id conflicts."""

    using: str
    kinds: set[type[models.Model]] = dataclasses.field(default_factory=set)
    new_calendars: set[int] = dataclasses.field(default_factory=set)
    # The ids that ``protect_history()`` need not check: those of loaded schedules, and those that
    # it has checked for an earlier run.
    settled: set[int | None] = dataclasses.field(default_factory=set)

    @classmethod
    def current(cls, using: str) -> _Load:
        for _savepoints, callback, _robust in connections[using].run_on_commit:
            if isinstance(load := getattr(callback, "__self__", None), cls):
                return load
        load = cls(using)
        on_commit(load.finish, using=using, robust=True)
        return load

    def finish(self) -> None:
        """Advance the id sequences past every id that a row has or refers to.

        Django would reuse the ids of deleted rows, and new rows would inherit their history.
        """
        if Run in self.kinds:
            self.kinds.add(Schedule)
        for model in self.kinds - {CalendarEntry, Origin}:
            _skip_ids(model, self._highest_id(model), self.using)
        wake_host_on_commit(self.using)

    def place_schedule(self, loaded: Schedule) -> None:
        rows = self._rows(Schedule)
        is_natural = isinstance(loaded.pk, FormerId)
        same = rows.filter(key=loaded.key).first()
        other = rows.filter(pk=loaded.pk).first() if loaded.pk is not None else None
        if loaded.pk is not None and (same is None or same != other):
            # Find the stored schedules that conflict with the loaded one by key or id, and that no
            # row refers to. In a dump with plain ids, the project's rows may be loaded before the
            # schedules. Their foreign keys then mean the schedule in the dump, so the project's
            # rows are considered only if the dump has natural keys.
            unused = [row for row in (same, other) if row and _is_unused(row, is_natural)]
            is_taken = {same, other} - {None, *unused}
            if is_natural and (is_taken or self._has_foreign_history(loaded)):
                loaded.pk = same.pk if same else self._highest_id(Schedule) + 1
            else:
                if other in unused:
                    self._move(other, self._highest_id(Schedule) + 1)
                if same and same in unused:
                    self._move_audit_entries(same, loaded.pk)
                    with connections[self.using].cursor() as cursor:
                        cursor.execute("DELETE FROM distcron_schedule WHERE id = %s", [same.pk])
        if same is not None:
            # Never lower the fencing token. Jobs have passed the stored token to other systems,
            # which refuse a smaller one.
            loaded.fencing_token = max(loaded.fencing_token, same.fencing_token)
        loaded.pk = loaded.pk and int(loaded.pk)
        self.settled.add(loaded.pk)

    def protect_history(self, run: Run) -> None:
        """Keep a schedule that is defined in code from inheriting a deleted schedule's runs.

        A dump can have the runs of a deleted schedule whose id now belongs to a schedule that
        ``migrate`` has created. If that schedule is not in the dump, has another job and has no
        runs, it gets a new id.
        """
        if Schedule in self.kinds and run.schedule_id not in self.settled:
            self.settled.add(run.schedule_id)
            other = self._rows(Schedule).filter(pk=run.schedule_id).exclude(job=run.job).first()
            if other and other.is_generated and not other.runs.exists():
                self._move(other, self._highest_id(Schedule) + 1)

    def place_calendar(self, loaded: Calendar) -> None:
        rows = self._rows(Calendar)
        if isinstance(loaded.pk, FormerId):
            same, former = rows.filter(name=loaded.name).first(), int(loaded.pk)
            is_taken = rows.filter(pk=former).exists()
            loaded.pk = same.pk if same else self._highest_id(Calendar) + 1 if is_taken else former
        if loaded.pk is not None and rows.filter(pk=loaded.pk).exists():
            loaded.revision = uuid.uuid4()
            self.new_calendars.discard(loaded.pk)
        else:
            self.new_calendars.add(loaded.pk)
        clear_calendar_caches()

    def revise(self, calendar_id: int) -> None:
        """Change a calendar's revision, so that every process drops its cached copy."""
        if calendar_id not in self.new_calendars:
            self._rows(Calendar).filter(pk=calendar_id).update(revision=uuid.uuid4())
        clear_calendar_caches()

    def _rows(self, model: type[models.Model]) -> models.QuerySet[Any]:
        return models.QuerySet(model, using=self.using).order_by()

    def _has_foreign_history(self, loaded: Schedule) -> bool:
        runs = self._rows(Run).filter(schedule=int(loaded.pk))
        return runs.exists() and not runs.filter(schedule_name=loaded.name).exists()

    def _move(self, schedule: Any, pk: int) -> None:
        self._move_audit_entries(schedule, pk)
        self._rows(Schedule).filter(pk=schedule.pk).update(id=pk)

    def _move_audit_entries(self, schedule: Any, pk: int) -> None:
        # Move only the stored schedule's own audit entries, by matching the label and the time as
        # well as the id. The dump's audit entries have been loaded already, and those with this id
        # are about another schedule.
        self._rows(AuditEntry).filter(
            object_type="schedule",
            object_id=str(schedule.pk),
            object_label=str(schedule)[:200],
            at__gte=schedule.created_at,
        ).update(object_id=str(int(pk)))

    def _highest_id(self, model: type[models.Model]) -> int:
        """Return the highest id of ``model`` that is stored, or that distcron's rows refer to."""
        columns = [(model, "pk"), *((key.model, key.attname) for key in _keys_to(model))]
        if model is Schedule:
            columns.append((DeletedSchedule, "pk"))
        found = [
            self._rows(table).filter(**{f"{name}__lt": FOREIGN_IDS}).aggregate(id=Max(name))
            for table, name in columns
            if table._meta.app_label == model._meta.app_label
        ]
        entries = self._rows(AuditEntry).filter(
            object_type=model._meta.model_name, object_id__regex=r"^[0-9]{1,15}$"
        )
        found.append(entries.aggregate(id=Max(Cast("object_id", models.BigIntegerField()))))
        return max(each["id"] or 0 for each in found)


def _is_unused(schedule: Schedule, counts_project: bool) -> bool:
    """Return whether ``migrate`` creates the schedule and no row refers to it.

    The project's own rows are considered only if ``counts_project`` is true.
    """
    return schedule.is_generated and not any(
        models.QuerySet(key.model, using=other_alias(key.model._meta.label) or schedule._state.db)
        .filter(**{key.name: schedule})
        .exists()
        for key in _keys_to(Schedule)
        if counts_project or key.model._meta.app_label == Schedule._meta.app_label
    )


def _keys_to(model: type[models.Model]) -> Iterator[Any]:
    for each in model._meta.get_fields(include_hidden=True):
        if isinstance(each, models.ManyToOneRel):
            yield each.field


def _skip_ids(model: type[Model], highest: int, using: str) -> None:
    """Make new rows get ids above ``highest``. On MySQL, this ends an open transaction."""
    connection, table = connections[using], model._meta.db_table
    stored = model._base_manager.using(using).aggregate(id=Max("pk"))["id"] or 0
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            sql = "SELECT setval(s, GREATEST(nextval(s), %s)) FROM pg_get_serial_sequence(%s, %s) s"
            cursor.execute(sql, [max(highest, stored), table, "id"])
        elif highest <= stored:
            return  # MySQL and SQLite already continue after the highest stored id.
        elif connection.vendor == "mysql":
            cursor.execute(f"ALTER TABLE {table} AUTO_INCREMENT = {highest + 1:d}")
        else:
            update = "UPDATE sqlite_sequence SET seq = max(seq, %s) WHERE name = %s"
            cursor.execute(update, [highest, table])
            if not cursor.rowcount:
                insert = "INSERT INTO sqlite_sequence (seq, name) VALUES (%s, %s)"
                cursor.execute(insert, [highest, table])
