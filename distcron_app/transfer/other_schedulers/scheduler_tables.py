"""Read the tables of django-celery-beat and django-q, whether or not they are still installed."""

import dataclasses
import json
import zlib
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from django.apps.registry import Apps
from django.conf import settings
from django.db import connection, models  # noqa: TID251 - the sources are the project's
from django.utils import timezone
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.database.bulk import batches, lock_rows, update_rows
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import AuditEntry, Schedule
from distcron_app.transfer.allowlists import missing_entries
from distcron_app.transfer.importer import ImportEntry
from distcron_app.transfer.keys import KeyAllocator
from distcron_app.transfer.other_schedulers.calls import Draft, UnsupportedRow
from distcron_app.transfer.other_schedulers.celery_beat_tasks import (
    CRONTAB_FIELDS,
    has_settings,
    static_entries,
    translate_entry,
    translate_task,
)
from distcron_app.transfer.other_schedulers.django_q_schedules import translate_schedule
from distcron_app.transfer.plans import removed_schedules

# A separate registry avoids clashes with the packages' models if they are installed.
_TABLES = Apps()
# The combinations of values on which a source row is matched with a schedule, from the most to the
# least certain. An id alone is not enough, because a rebuilt table reuses ids. The last four also
# find schedules that were imported without ``imported_from``.
_PASSES = (
    ("name", "id", "function"),
    ("name", "function"),
    ("id", "function"),
    ("name", "id"),
    ("title", "job", "arguments", "timing"),
    ("title", "job", "arguments", "is_unrecorded"),
    ("title", "job", "is_named", "is_unrecorded"),
    ("title", "has_problem", "is_unrecorded"),
)


def _table(name: str, /, **fields: models.Field[Any, Any]) -> Any:
    meta = {"apps": _TABLES, "app_label": "distcron_others", "db_table": name, "managed": False}
    body = {"__module__": __name__, "Meta": type("Meta", (), meta), **fields}
    return type(name, (models.Model,), body)


def _columns(kind: type[models.Field[Any, Any]], *names: str) -> dict[str, Any]:
    return {name: kind(null=True) for name in names}


_PeriodicTask = _table(
    "django_celery_beat_periodictask",
    **_columns(models.TextField, "name", "task", "args", "kwargs", "queue", "description"),
    **_columns(models.IntegerField, "interval_id", "crontab_id", "solar_id", "clocked_id"),
    **_columns(models.DateTimeField, "expires", "start_time", "last_run_at", "date_changed"),
    **_columns(models.TextField, "exchange", "routing_key", "headers"),
    **_columns(models.IntegerField, "expire_seconds", "priority", "total_run_count"),
    one_off=models.BooleanField(),
    enabled=models.BooleanField(),
)
_Interval = _table(
    "django_celery_beat_intervalschedule",
    every=models.IntegerField(null=True),
    period=models.TextField(null=True),
)
_Crontab = _table(
    "django_celery_beat_crontabschedule",
    **_columns(models.TextField, *CRONTAB_FIELDS, "timezone"),
)
_Clocked = _table(
    "django_celery_beat_clockedschedule", clocked_time=models.DateTimeField(null=True)
)
_Changes = _table(
    "django_celery_beat_periodictasks",
    ident=models.SmallIntegerField(primary_key=True),
    last_update=models.DateTimeField(null=True),
)
_QSchedule = _table(
    "django_q_schedule",
    **_columns(models.TextField, "name", "func", "hook", "args", "kwargs", "cron"),
    **_columns(models.TextField, "schedule_type", "task", "cluster", "intended_date_kwarg"),
    **_columns(models.IntegerField, "minutes", "repeats"),
    next_run=models.DateTimeField(null=True),
)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SchedulerSource:
    """Another scheduler from which schedules can be imported.

    ``read`` translates its entries, and ``switch_off`` disables its rows by id.
    """

    name: str
    table: str
    read: Callable[[Mapping[str, str]], list[Draft]]
    switch_off: Callable[[Collection[int]], None]
    static_entries: Callable[[], Collection[str]] = tuple
    has_settings: Callable[[], bool] = bool
    # Returns the warning for imported entries that stay enabled and so would run twice. None
    # selects the default warning, which suggests --disable-source, and "" omits it.
    twice_warning: Callable[[], str | None] = lambda: None
    # The package's name in INSTALLED_APPS.
    app: str = ""

    @property
    def has_table(self) -> bool:
        """Return whether the table exists."""
        return self.table in connection.introspection.table_names()

    @property
    def is_present(self) -> bool:
        """Return whether there is anything to import or to report as removed.

        That is so if the table exists, or if the settings define entries or once did.
        """
        if self.has_table or self.static_entries():
            return True
        return bool(self.removed(imported_schedules(self.name), {}, has_table=False))

    def compare(
        self, jobs: Mapping[str, str], paused: str = ""
    ) -> tuple[list[tuple[int, ImportEntry]], tuple[Schedule, ...]]:
        """Return the id and import entry of each row, and the schedules whose entries are gone.

        ``jobs`` maps the source's function names to job names. ``paused`` is the pause reason for
        all new schedules.
        """
        drafts = self.read(jobs)
        stored = match_rows(drafts, self.name)
        entries = zip((d.pk for d in drafts), self.entries(drafts, stored, paused), strict=True)
        imported = imported_schedules(self.name)
        return list(entries), self.removed(imported, stored, has_table=self.has_table)

    def entries(
        self, drafts: Sequence[Draft], stored: Mapping[int, Schedule], paused: str = ""
    ) -> list[ImportEntry]:
        """Return the import entry of each draft. ``stored`` holds their schedules by id."""
        # Record which entries this import has seen, so that an entry that is added later can be
        # distinguished from one that this import skipped.
        seen = {
            "last_id": max([0, *(d.pk for d in drafts)]),
            "settings_ids": sorted(settings_id(d.name) for d in drafts if d.is_static),
        }
        keys = KeyAllocator()
        return [self._entry(d, stored.get(d.pk), keys, paused, seen) for d in drafts]

    def removed(
        self, imported: Iterable[Schedule], stored: Mapping[int, Schedule], *, has_table: bool
    ) -> tuple[Schedule, ...]:
        """Return the imported schedules whose entry is gone from the source.

        ``stored`` has the schedules that still match an entry. If the table or the Celery app is
        missing, the entries that came from it do not count as removed.
        """
        matched, has_settings = set(stored.values()), self.has_settings()
        return removed_schedules(
            row
            for row in imported
            if row not in matched
            and (has_settings if (row.imported_from or {}).get("id", 0) < 0 else has_table)
        )

    def record_disabled(self, ids: Collection[int]) -> None:
        """Note on their schedules that ``switch_off`` has disabled these rows."""
        disabled = {pk for pk in ids if pk >= 0}
        records = {
            row.pk: [row.imported_from | {"enabled": False}]
            for row in imported_schedules(self.name)
            if row.imported_from and row.imported_from["id"] in disabled
        }
        for batch in batches(sorted(records)):
            with atomic():
                locked = [pk for (pk,) in lock_rows(Schedule, ["id"], batch)]
                update_rows(Schedule, ["imported_from"], {pk: records[pk] for pk in locked})

    def _entry(
        self,
        draft: Draft,
        stored: Schedule | None,
        keys: KeyAllocator,
        paused: str,
        seen: Mapping[str, Any],
    ) -> ImportEntry:
        title = draft.title
        if draft.problem:
            return ImportEntry(
                key="", origin=title, problem=draft.problem, is_unneeded=draft.is_unneeded
            )
        columns = {"name": title[:200], **({} if stored else draft.initial), **draft.columns}
        if stored is not None and stored.interval_anchor is not None:
            # The anchor is the time from which an interval is counted. The source moves it with
            # every run, so a repeated import keeps the stored one.
            columns.pop("interval_anchor", None)
        if stored is not None and draft.counts_down and "max_runs" in columns:
            columns["max_runs"] += stored.runs_planned
        run_at = columns.get("run_at")
        if run_at and not draft.is_disabled and datetime.fromisoformat(run_at) < draft.read_at:
            draft.notes.append(_("Its time has passed. If it is still needed, run it manually."))
        job, arguments = columns["job"], columns["arguments"]
        command = arguments.get("command") if job == MANAGEMENT_COMMAND else ""
        missing = tuple(missing_entries(job, arguments)) if command or job == CELERY_TASK else ()
        state = {"digest": draft.digest, "enabled": not draft.is_disabled, **seen}
        return ImportEntry(
            key=stored.key if stored else keys.allocate(draft.name or str(command or title)),
            origin=title,
            columns=columns,
            paused=_("Disabled in %s.") % self.name if draft.is_disabled else paused,
            notes=tuple(draft.notes),
            imported_from=_source_record(draft, self.name) | state,
            not_allowed=missing,
        )


def _rows(model: Any) -> dict[int, dict[str, Any]]:
    """Return a table's rows by id, whichever version of the package created it.

    Columns that the table lacks are None. ``unknown`` lists those that are not read.
    """
    table, known = model._meta.db_table, [field.name for field in model._meta.fields]
    if table not in connection.introspection.table_names():
        return {}
    with connection.cursor() as cursor:
        present = {c.name for c in connection.introspection.get_table_description(cursor, table)}
    defaults = {**dict.fromkeys(known), "unknown": sorted(present.difference(known))}
    rows = model.objects.using(connection.alias).order_by("id").values(*present.intersection(known))
    return {row["id"]: defaults | row for row in rows}


def _translated(
    translate: Callable[[Draft, Mapping[str, Any], Mapping[str, str]], None],
    draft: Draft,
    row: Mapping[str, Any],
    jobs: Mapping[str, str],
) -> Draft:
    try:
        translate(draft, row, jobs)
    except (UnsupportedRow, OverflowError) as error:
        draft.problem = str(error)
    except TimetableError as error:
        draft.problem = str(error.message)
    except RecursionError:
        draft.problem = _("The arguments are nested too deeply.")
    draft.drop(row["unknown"])
    return draft


def _read_celery(jobs: Mapping[str, str]) -> list[Draft]:
    related = {"interval": _rows(_Interval), "crontab": _rows(_Crontab), "clocked": _rows(_Clocked)}
    drafts, now = [], database_now()
    for pk, row in _with_static_entries(_rows(_PeriodicTask)).items():
        row.update({name: rows.get(row[f"{name}_id"]) for name, rows in related.items()})
        # Treat a one-off task that has run as disabled. Beat only disables it at the next tick.
        is_disabled = not row["enabled"] or bool(row["one_off"] and row["total_run_count"])
        draft = Draft(
            pk=pk, name=row["name"], function=row["task"], is_disabled=is_disabled, read_at=now
        )
        draft.is_static = "entry" in row
        translate = translate_entry if draft.is_static else translate_task
        drafts.append(_translated(translate, draft, row, jobs))
    return drafts


def _with_static_entries(rows: dict[int, dict[str, Any]]) -> dict[int, dict[str, Any]]:
    """Add each entry of ``beat_schedule`` to the row that beat made from it, or to a blank one."""
    ids = {row["name"]: pk for pk, row in rows.items()}
    blank = {field.name: None for field in _PeriodicTask._meta.fields}
    for name, entry in static_entries().items():
        pk = ids.get(name, settings_id(name))
        row = rows.setdefault(pk, {**blank, "name": str(name), "enabled": True, "unknown": []})
        row["task"] = str(entry.get("task") or "") if isinstance(entry, Mapping) else ""
        row["entry"] = entry
    return rows


def _switch_off_celery(ids: Collection[int]) -> None:
    ids = [pk for pk in ids if pk >= 0]
    if not ids:
        return
    _PeriodicTask.objects.filter(pk__in=ids).update(enabled=False)
    # Updating this timestamp makes a running beat process reload its schedule.
    now = utc_now() if settings.USE_TZ else timezone.make_naive(utc_now())
    if not _Changes.objects.filter(pk=1).update(last_update=now):
        _Changes.objects.create(pk=1, last_update=now)


def _read_q(jobs: Mapping[str, str]) -> list[Draft]:
    drafts, now = [], database_now()
    for pk, row in _rows(_QSchedule).items():
        draft = Draft(
            pk=pk,
            name=(row["name"] or "").strip(),
            function=row["func"],
            is_disabled=row["repeats"] == 0,
            counts_down=True,
            read_at=now,
        )
        drafts.append(_translated(translate_schedule, draft, row, jobs))
    return drafts


def _switch_off_q(ids: Collection[int]) -> None:
    _QSchedule.objects.filter(pk__in=ids).update(repeats=0)


def _beat_warning() -> str | None:
    return _("Stop celery beat, or these entries will run twice.") if static_entries() else None


def _q_warning() -> str | None:
    return None if getattr(settings, "Q_CLUSTER", {}).get("scheduler", True) else ""


celery_beat = SchedulerSource(
    name="django-celery-beat",
    table=_PeriodicTask._meta.db_table,
    read=_read_celery,
    switch_off=_switch_off_celery,
    static_entries=static_entries,
    has_settings=has_settings,
    twice_warning=_beat_warning,
    app="django_celery_beat",
)
django_q = SchedulerSource(
    name="django-q2",
    table=_QSchedule._meta.db_table,
    read=_read_q,
    switch_off=_switch_off_q,
    twice_warning=_q_warning,
    app="django_q",
)


def _source_record(draft: Draft, source: str) -> dict[str, Any]:
    """Return the part of ``imported_from`` that identifies a row."""
    return {"source": source, "id": draft.pk, "name": draft.name, "function": draft.function}


def settings_id(name: object) -> int:
    """Return a stand-in id for a ``beat_schedule`` entry, derived from its name.

    It is negative, so that it differs from the id of every database row.
    """
    return -1 - zlib.crc32(str(name).encode())


def imported_schedules(source: str) -> list[Schedule]:
    """Return the schedules that were imported from a scheduler."""
    rows = Schedule.objects.filter(defined_in="")
    # Schedules that 0.1.0 stored may lack imported_from. Their source is named only in the default
    # reason of the audit entry, so search those too.
    additions = AuditEntry.objects.filter(
        object_type="schedule", verb=AuditEntry.Verb.ADD, via="cli", reason__endswith=f" {source}"
    )
    ids = [int(pk) for pk in additions.values_list("object_id", flat=True)]
    unrecorded = rows.filter(imported_from__isnull=True).in_bulk(ids)
    return [*rows.filter(imported_from__source=source), *unrecorded.values()]


def match_rows(drafts: Sequence[Draft], source: str) -> dict[int, Schedule]:
    """Return the stored schedule of each row that was imported before, by the row's id."""
    free = {
        row: _row_traits(row)
        for row in Schedule.objects.of(SCHEDULES).filter(defined_in="").order_by("-pk")
        if not row.imported_from or row.imported_from.get("source") == source
    }
    unmatched = {draft.pk: _draft_traits(draft, source) for draft in drafts}
    matched = {}
    for names in _PASSES:
        index: dict[Hashable, list[Schedule]] = defaultdict(list)
        for row, traits in free.items():
            if all(map(traits.get, names)):
                index[tuple(map(traits.get, names))].append(row)
        for pk, traits in list(unmatched.items()):
            if rows := index.get(tuple(map(traits.get, names))):
                matched[pk] = rows.pop()
                del free[matched[pk]], unmatched[pk]
    return matched


def _row_traits(row: Schedule) -> dict[str, Any]:
    flags = {"title": row.name, "is_named": True, "is_unrecorded": not row.imported_from}
    flags["has_problem"] = True
    return {**(row.imported_from or {}), **_content(vars(row)), **flags}


def _draft_traits(draft: Draft, source: str) -> dict[str, Any]:
    flags = {"title": draft.title[:200], "is_named": bool(draft.name), "is_unrecorded": True}
    flags["has_problem"] = bool(draft.problem)
    return _source_record(draft, source) | _content(draft.columns) | flags


def _content(columns: Mapping[str, Any]) -> dict[str, Any]:
    run_at = Schedule._meta.get_field("run_at").to_python(columns.get("run_at"))
    names = ("kind", "cron", "interval_seconds", "calendar_every", "calendar_time")
    return {
        "job": columns.get("job"),
        "arguments": json.dumps(columns.get("arguments"), sort_keys=True),
        "timing": (run_at, *(str(columns.get(name)) for name in names)),
    }
