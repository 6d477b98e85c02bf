"""The health check for changes in celery beat or django-q that were not imported.

The source is compared with the record of the import, so an edit in distcron is not a change.
The records that 0.1.0 stored have less, so for those the audit log supplies the imported values.
"""

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Any

from django.apps import apps
from django.db import DatabaseError, InterfaceError
from django.utils.translation import gettext as _

from distcron_app.database.exact_json import same_value
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.lifecycle import audit
from distcron_app.models import AuditEntry, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.queries.findings import Finding
from distcron_app.transfer.importer import import_batch
from distcron_app.transfer.other_schedulers.calls import Draft
from distcron_app.transfer.other_schedulers.celery_beat_tasks import BACKEND_CLEANUP
from distcron_app.transfer.other_schedulers.scheduler_tables import (
    SchedulerSource,
    celery_beat,
    django_q,
    imported_schedules,
    match_rows,
    settings_id,
)
from distcron_app.transfer.plans import unpaused

_COMMANDS = {"import-celery-beat": celery_beat, "import-django-q": django_q}
_MAX_LISTED = 5  # The number of entries that one finding names.

# django-q changes the values behind these fields with every run, so they are not compared.
_MOVING_FIELDS = frozenset({"interval_anchor", "calendar_date", "max_runs", "starts_at"})


# By finding code, the names of the added entries and the keys of the changed and the removed ones.
type SourceChanges = dict[str, list[str]]


def check_imports() -> Iterator[Finding]:
    """Warn about the entries that were added, changed or removed since the last import."""
    for verb, source in _COMMANDS.items():
        command = f"python manage.py schedulerctl {verb}"
        try:
            changes = find_changes(source)
        except DatabaseError, InterfaceError:
            raise  # The caller reports database errors, in the same way for every area.
        except Exception as error:  # noqa: BLE001 - importing the project's tasks can raise anything
            yield Finding.warning(
                "imports.readable",
                _("could not be read: %s") % str(error).strip().partition("\n")[0],
                subject=source.name,
                consequence=_("These checks were skipped."),
                fix=_("For details run: %s") % f"{command} --dry-run --traceback",
            )
        else:
            yield from _findings(source, changes, command)


def _findings(source: SchedulerSource, changes: SourceChanges, command: str) -> Iterator[Finding]:
    pause = _(
        "To pause them, run: %s --pause-removed. If the move to distcron is complete, disable or "
        "remove the other entries too."
    )
    wording = {
        "imports.added": (
            _("added since the import: %s"),
            _("distcron does not run these entries."),
        ),
        "imports.changed": (
            _("changed since the import: %s"),
            _("These schedules do not follow the change."),
        ),
        "imports.removed": (
            _("removed since the import: %s"),
            _("distcron still runs these schedules."),
        ),
    }
    for code, (text, consequence) in wording.items():
        if names := changes.get(code):
            yield Finding.warning(
                code,
                text % _listed(names),
                subject=source.name,
                consequence=consequence,
                fix=(pause if code == "imports.removed" else _("Import again: %s")) % command,
            )


def _listed(names: Sequence[str]) -> str:
    more = f", … ({len(names)})" if len(names) > _MAX_LISTED else ""
    return ", ".join(name[:100] for name in names[:_MAX_LISTED]) + more


def find_changes(source: SchedulerSource) -> SourceChanges:
    """Return how the source's entries have changed since they were imported.

    The result is empty if the project has moved off the source: no entry is new, and all imported
    ones are disabled or gone. The source is only read if a schedule was imported from it.
    """
    imported = imported_schedules(source.name)
    if not imported:
        return {}
    has_table = apps.is_installed(source.app)
    drafts = source.read({})
    stored = match_rows(drafts, source.name)
    gone = source.removed(imported, stored, has_table=has_table and source.has_table)
    drafts = [d for d in drafts if (has_table or d.is_static) and d.function != BACKEND_CLEANUP]
    added = _added(source, drafts, stored, imported)
    pairs = [(d, stored[d.pk]) for d in drafts if d.pk in stored]
    if not added and all(draft.is_disabled for draft, _row in pairs):
        return {}
    return {
        "imports.added": [draft.title for draft in added],
        "imports.changed": _changed(source, pairs),
        "imports.removed": [row.key for row in unpaused(gone) if _record(row).get("enabled", True)],
    }


def _changed(source: SchedulerSource, pairs: Sequence[tuple[Draft, Schedule]]) -> list[str]:
    pairs = [(draft, row) for draft, row in pairs if row.state != Schedule.State.EXHAUSTED]
    changed = {row.key for draft, row in pairs if _differs_from_record(draft, row)}
    unrecorded = [(draft, row) for draft, row in pairs if "digest" not in _record(row)]
    return sorted(changed.union(_changed_by_history(source, unrecorded)))


def _record(row: Schedule) -> Mapping[str, Any]:
    return row.imported_from or {}


def _added(
    source: SchedulerSource,
    drafts: Sequence[Draft],
    matched: Container[int],
    imported: Sequence[Schedule],
) -> list[Draft]:
    """Return the enabled entries that no earlier import has either created or skipped."""
    drafts = [draft for draft in drafts if not (draft.is_disabled or draft.pk in matched)]
    if records := [record for record in map(_record, imported) if "last_id" in record]:
        last_id = max(record["last_id"] for record in records)
        seen = {pk for record in records for pk in record["settings_ids"]}
        drafts = [draft for draft in drafts if settings_id(draft.name) not in seen]
        return [draft for draft in drafts if draft.is_static or draft.pk > last_id]
    # Records stored by early releases do not say which entries the import saw. An entry that can be
    # imported but has no schedule cannot have been skipped. It is therefore new, unless its
    # schedule was imported and then deleted.
    deletions = AuditEntry.objects.filter(object_type="schedule", verb=AuditEntry.Verb.DELETE)
    deleted = set(deletions.values_list("object_label", flat=True)) if drafts else ()
    entries = zip(drafts, source.entries(drafts, {}), strict=True)
    return [d for d, e in entries if not (e.problem or e.not_allowed or d.title[:200] in deleted)]


def _differs_from_record(draft: Draft, row: Schedule) -> bool:
    record = _record(row)
    if draft.is_disabled:
        return bool(record.get("enabled"))
    current = {"enabled": True, "digest": draft.digest, "function": draft.function}
    return any(record.get(name, value) != value for name, value in current.items())


def _changed_by_history(
    source: SchedulerSource, pairs: Sequence[tuple[Draft, Schedule]]
) -> Iterator[str]:
    """Yield the keys of the changed schedules among those imported without a digest.

    A schedule counts as changed if an import would give it a value that its audit log has never
    shown.
    """
    stored = {draft.pk: row for draft, row in pairs if not draft.is_disabled}
    # An entry that has a schedule but cannot be translated was imported with --job. Repeat that
    # mapping.
    jobs = {d.function: row.job for d, row in pairs if d.problem and row.job != CELERY_TASK}
    drafts = source.read(jobs) if jobs else [draft for draft, _row in pairs]
    drafts = [draft for draft in drafts if draft.pk in stored and not draft.problem]
    author = Actor("", None, "cli", "")
    for draft, entry in zip(drafts, source.entries(drafts, stored), strict=True):
        row = stored[draft.pk]
        (result,) = import_batch([entry], author, dry_run=True)
        if result.after is None or not (names := set(result.changed) - _MOVING_FIELDS):
            continue
        values, history = audit.masked(audit.snapshot(result.after)), _past_values(row)
        if values["job"] not in history["job"]:
            # The schedule has never had the job that an import would choose now. These fields then
            # differ because of that choice, and not because the source has changed.
            names -= {"job", "arguments", "queue"}
        if any(_is_new(values[name], history[name]) for name in names):
            yield row.key


def _is_new(value: Any, past: Sequence[Any]) -> bool:
    return bool(past) and not any(same_value(value, each) for each in past)


def _past_values(row: Schedule) -> dict[str, list[Any]]:
    history = defaultdict(list)
    entries = AuditEntry.objects.filter(object_type="schedule", object_id=str(row.pk))
    for before, after in entries.values_list("before", "after"):
        for values in filter(None, (before, after)):
            for name, value in audit.masked(values, row.job).items():
                history[name].append(value)
    return history
