"""The audit log: one immutable AuditEntry per change.

An entry is written in the same transaction as its change, with secret arguments masked. If the user
is known, a LogEntry is also written for the admin's history page.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, date, datetime, time, tzinfo
from typing import Any, Literal, NamedTuple

from django.apps import apps
from django.db import models
from django.utils import translation
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
lazy from django.contrib.auth.models import AbstractBaseUser

from distcron_app.database import instances
from distcron_app.database.connection import atomic, on_commit, other_alias
from distcron_app.database.exact_json import same_value
from distcron_app.database.tenants import refuse_tenant_user
from distcron_app.jobs import registry
from distcron_app.models import EDITABLE_FIELDS, AuditEntry, Maintenance, Run, Schedule
from distcron_app.models.audit import model_of
from distcron_app.models.node_controls import NodePause
from distcron_app.models.wakeups import wake_host_on_commit

# The permission that is required wherever an audit entry, or a part of one, is shown.
VIEW_PERMISSION = "distcron.view_auditentry"

Via = Literal["admin", "dashboard", "cli", "api", "scheduler", "code"]

# Fields that are left out of an entry's changes, because they would repeat its actor and time.
_BOOKKEEPING = frozenset({"state_by", "state_at"})
_MAX_VALUE_LENGTH = 200
# The labels of the details that are not fields.
_LABELS = {
    "after_attempt": gettext_lazy("after attempt"),
    "asked": gettext_lazy("asked to stop"),
    "backfill": gettext_lazy("backfill"),
    "cancelled": gettext_lazy("cancelled"),
    "deleted": gettext_lazy("deleted"),
    "drain_seconds": gettext_lazy("drain period (seconds)"),
    "failure": gettext_lazy("error type"),
    "holds": gettext_lazy("maintenance periods"),
    "keys": gettext_lazy("keys"),
    "lock": gettext_lazy("lock"),
    "lost": gettext_lazy("lost"),
    "outcome": gettext_lazy("outcome"),
    "recipients": gettext_lazy("recipients"),
    "requeued": gettext_lazy("queued again"),
    "run": gettext_lazy("run"),
    "runs": gettext_lazy("runs"),
    "target": gettext_lazy("command, program or task"),
    "environment": gettext_lazy("environment"),
}
_PLAIN = frozenset({str, int, bool, dict, type(None)})


class Difference(NamedTuple):
    """One changed field, formatted for display. Missing values are empty strings."""

    label: str
    before: str
    after: str


class Draft(NamedTuple):
    """An unsaved entry, with the unsaved LogEntry for the admin's history page if it has one."""

    entry: AuditEntry
    log_entry: models.Model | None


def record(**values: Any) -> AuditEntry:
    """Write and return one audit entry. ``values`` are the arguments of ``draft()``."""
    drafted = draft(**values)
    record_all([drafted])
    return drafted.entry


def record_all(drafts: Sequence[Draft]) -> None:
    """Write entries in a fixed number of statements, in the caller's transaction.

    Raise IntegrityError if an idempotency key was already used.
    """
    entries = [each.entry for each in drafts]
    if instances.is_batch(entries) and any(entry.user_id is not None for entry in entries):
        refuse_tenant_user()  # a bulk insert bypasses this check in AuditEntry.save()
    instances.append(entries)
    # Wake this host's sleeping nodes, because any audited action may concern them.
    wake_host_on_commit()
    log_entries = [each.log_entry for each in drafts if each.log_entry]
    if log_entries and (alias := other_alias("admin.LogEntry")):

        def write_admin_log() -> None:
            with atomic(alias):
                instances.append(log_entries)

        # The admin log is in another database, so write it after the commit. A rollback of the
        # change could not undo these rows, and a failure to write them cannot undo the change.
        on_commit(write_admin_log, robust=True)
    else:
        instances.append(log_entries)


def draft(
    *,
    actor: str,
    user: AbstractBaseUser | None = None,
    via: Via,
    verb: str,
    target: models.Model | type[models.Model] | str,
    reason: str = "",
    before: Mapping[str, Any] | None = None,
    after: Mapping[str, Any] | None = None,
    idempotency_key: str | None = None,
    log_message: str | list[dict[str, Any]] = "",
) -> Draft:
    """Return an audit entry, with a LogEntry if there is a user and the admin is installed.

    ``target`` is the changed object, a model for bulk changes, or a lock name. ``log_message``
    replaces the LogEntry's text.
    """
    job = getattr(target, "job", None) if isinstance(target, models.Model) else None
    entry = AuditEntry(
        actor=actor[:150],
        user_id=None if user is None else user.pk,
        via=via,
        verb=verb,
        **_object_columns(target),
        reason=reason,
        before=None if before is None else masked(before, job),
        after=None if after is None else masked(after, job),
        idempotency_key=idempotency_key,
    )
    if user is None or not isinstance(target, models.Model):
        return Draft(entry, None)
    return Draft(entry, _log_entry(entry, target, log_message))


def snapshot(schedule: Schedule, names: Collection[str] = EDITABLE_FIELDS) -> dict[str, Any]:
    """Return a schedule's editable fields as JSON values. Secrets are not masked."""
    values = zip(names, [getattr(schedule, name) for name in names], strict=True)
    return {name: value if type(value) in _PLAIN else json_value(value) for name, value in values}


def changes(
    before: Mapping[str, Any], after: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the fields that differ between two results of ``snapshot()``.

    The result is a pair of dictionaries, (before, after), with secrets masked.
    """
    names = [
        name
        for name in after
        if name not in _BOOKKEEPING and not same_value(before.get(name), after[name])
    ]
    return (
        masked({name: before.get(name) for name in names}, before.get("job")),
        masked({name: after[name] for name in names}, after.get("job")),
    )


def json_value(value: Any) -> Any:
    """Convert a field value for a snapshot: datetimes to UTC, related objects to their names."""
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat()
    if isinstance(value, (date, time)):
        return value.isoformat()
    return str(value) if isinstance(value, models.Model) else value


def masked(values: Mapping[str, Any], job: str | None = None) -> dict[str, Any]:
    """Return a copy of a schedule's field values, with the job's secret arguments masked.

    The arguments from code that are kept in ``overridden`` are masked too.
    """
    copied = dict(values)
    job = values.get("job") or job
    if "arguments" in values:
        copied["arguments"] = registry.masked_value(values["arguments"], job)
    if isinstance(overridden := values.get("overridden"), Mapping):
        copied["overridden"] = masked(overridden, job)
    return copied


def format_changes(before: Mapping[str, Any] | None, after: Mapping[str, Any] | None) -> str:
    """Format changes as ``cron: 0 2 * * * → 0 3 * * *``, or plain values if one side is None."""
    before, after = before and masked(before), after and masked(after)
    if before is None or after is None:
        return "; ".join(
            f"{name}: {_truncate(value)}" for name, value in (before or after or {}).items()
        )
    return "; ".join(
        f"{name}: {_truncate(before.get(name))} → {_truncate(value)}"
        for name, value in after.items()
    )


def differences(
    before: Mapping[str, Any],
    after: Mapping[str, Any],
    place: tzinfo,
    object_type: str = "schedule",
) -> list[Difference]:
    """Return the changed fields in the active language, with times in the zone ``place``."""
    # An action's options are named like the fields of the rows that it writes.
    sources: list[Any] = [NodePause, Run, *filter(None, [model_of(object_type)])]
    fields = {field.name: field for model in sources for field in model._meta.concrete_fields}
    labels = {name: field.verbose_name for name, field in fields.items()} | _LABELS
    # Mask the values again, because an entry may be older than the rule that makes one of them
    # secret.
    before, after = masked(before), masked(after)
    rows = (
        Difference(
            capfirst(str(labels.get(name, name.replace("_", " ")))),
            _format_value(fields.get(name), before.get(name), place),
            _format_value(fields.get(name), after.get(name), place),
        )
        for name in after or before
    )
    return [row for row in rows if row.before != row.after]


def _format_value(field: Any, value: Any, zone: tzinfo) -> str:
    if value in (None, "", {}, []):
        return ""
    if isinstance(value, bool):
        return _("yes") if value else _("no")
    if field is not None and field.flatchoices:
        return str(dict(field.flatchoices).get(value, value))
    if isinstance(field, models.DateTimeField):
        return f"{datetime.fromisoformat(value).astimezone(zone):%Y-%m-%d %H:%M:%S %Z}"
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def entries_matching(
    *,
    actor: str = "",
    verb: str = "",
    via: str = "",
    target: str = "",
    since: datetime | None = None,
    until: datetime | None = None,
) -> models.QuerySet[AuditEntry]:
    """Return the entries that match all given conditions, newest first.

    ``target`` is part of the object's label, or its type and id: ``schedule:12``.
    """
    entries = AuditEntry.objects.order_by("-id")
    kind, _colon, pk = target.partition(":")
    if pk.isdigit():
        entries = entries.filter(object_type=kind, object_id=pk)
    elif target:
        entries = entries.filter(label_contains(target))
    if actor:
        entries = entries.filter(actor__icontains=actor)
    exact = {"verb": verb, "via": via, "at__gte": since, "at__lte": until}
    return entries.filter(**{name: value for name, value in exact.items() if value})


def existing(entries: Sequence[AuditEntry]) -> list[AuditEntry]:
    """Return the entries whose object still exists, with one query for each type."""
    found = set()
    for kind in {entry.object_type for entry in entries}:
        ids = [each.object_id for each in entries if each.object_type == kind and each.object_id]
        if model := model_of(kind):
            rows = model._default_manager.filter(pk__in=ids).values_list("pk", flat=True)
            found |= {(kind, str(pk)) for pk in rows}
    return [entry for entry in entries if (entry.object_type, entry.object_id) in found]


def label_contains(text: str) -> models.Q:
    """Match the entries whose ``shown_label`` has the text, in English or the active language."""
    kinds = set()
    for language in (None, translation.get_language()):
        with translation.override(language):
            for model in apps.get_app_config("distcron").get_models():
                if text.lower() in str(model._meta.verbose_name_plural).lower():
                    kinds.add(model._meta.model_name)
    is_unnamed = models.Q(object_id="") | models.Q(object_type="maintenance")
    return models.Q(object_label__icontains=text) | models.Q(is_unnamed, object_type__in=kinds)


def _log_message(entry: AuditEntry) -> str:
    difference = format_changes(entry.before, entry.after)
    parts = [
        entry.get_verb_display(),
        entry.reason and f"“{entry.reason}”",
        difference and f"({difference})",
    ]
    return " ".join(part for part in parts if part)


def _object_columns(target: models.Model | type[models.Model] | str) -> dict[str, str]:
    if isinstance(target, str):
        return {"object_type": "lock", "object_id": target[:40], "object_label": target[:200]}
    if isinstance(target, type | Maintenance):
        # Store the English name, so that an entry is the same whichever language its user had.
        with translation.override(None):
            label = str(target._meta.verbose_name_plural)
    else:
        label = str(target)[:200]
    pk = "" if isinstance(target, type) else str(target.pk)
    return {"object_type": target._meta.model_name or "", "object_id": pk, "object_label": label}


def _truncate(value: Any) -> str:
    text = "∅" if value in (None, "", {}) else str(value)
    return text if len(text) <= _MAX_VALUE_LENGTH else f"{text[:_MAX_VALUE_LENGTH]}…"


def _log_entry(
    entry: AuditEntry, target: models.Model, message: str | list[dict[str, Any]]
) -> models.Model | None:
    # The admin is optional; its models cannot be imported where it is not installed.
    if not apps.is_installed("django.contrib.admin"):
        return None
    from django.contrib.admin.models import ADDITION, CHANGE, DELETION, LogEntry
    from django.contrib.contenttypes.models import ContentType

    message = message or _log_message(entry)
    return LogEntry(
        user_id=entry.user_id,
        content_type_id=ContentType.objects.get_for_model(target, for_concrete_model=False).pk,
        object_id=target.pk,
        object_repr=entry.object_label,
        action_flag={"add": ADDITION, "delete": DELETION}.get(entry.verb, CHANGE),
        change_message=message if isinstance(message, str) else json.dumps(message),
    )
