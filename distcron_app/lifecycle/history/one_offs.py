"""Delete finished one-off schedules with their runs, after KEEP_ONE_OFF_DAYS."""

from collections.abc import Collection, Iterator
from datetime import timedelta

from django.db import models
from django.db.models import Exists, Min, OuterRef, Q

from distcron_app.conf import get_config
from distcron_app.database.connection import atomic
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.database.rowlocks import lock_available
from distcron_app.lifecycle.history.retention import Retention, one_off_retention
from distcron_app.models import (
    ChainLink,
    ChainStart,
    NotificationLook,
    Run,
    RunDay,
    Schedule,
    ScheduleQuerySet,
)
from distcron_app.models.relations import has_relations, protected_ids

# The maximum number of distinct retention periods per pass. Each adds a condition, and SQLite
# limits the depth of an expression. The rest wait for a later pass.
_MAX_RETENTIONS = 200


def finished_one_offs() -> ScheduleQuerySet:
    """Return the finished one-offs, except those in code, which a sync would create again."""
    is_in_code = ~Q(defined_in="") & Q(left_code_at=None)
    finished = Schedule.objects.filter(state=Schedule.State.EXHAUSTED, kind=Schedule.Kind.ONCE)
    return finished.exclude(is_in_code).order_by()


def expired_one_offs(schedule_id: int | None = None) -> ScheduleQuerySet:
    """Return the one-offs that the retention settings no longer keep."""
    if not get_config().keep_one_off_days:
        return Schedule.objects.none()
    finished = finished_one_offs()
    if schedule_id is not None:
        finished = finished.filter(pk=schedule_id)
    is_expired = Q(pk__in=())
    now, oldest = database_now(), finished.values_list("keep_days").annotate(Min("updated_at"))
    retentions = [
        (days, retention)
        for days, updated_at in oldest.order_by("keep_days")
        if 0 < (retention := one_off_retention(days)).days <= (now - updated_at).days
    ]
    for days, retention in retentions[:_MAX_RETENTIONS]:
        is_expired |= Q(keep_days=days) & _is_older(retention)
    if since := NotificationLook.objects.unscanned_since():
        # Keep one-offs with runs that the alert scan has not read, which may still raise an alert.
        unscanned = Run.objects.filter(schedule=OuterRef("pk"), finished_at__gte=since)
        finished = finished.filter(~Exists(unscanned))
    return _unprotected(finished.filter(is_expired, *(~Exists(rows) for rows in _dependents())))


def delete_one_offs(ids: Collection[int], expired: ScheduleQuerySet) -> list[str]:
    """Delete those of ``ids`` that are still ``expired`` and not locked; return their keys."""
    with atomic():
        rows = lock_available(Schedule.objects.filter(pk__in=ids).order_by("pk"))
        locked = list(rows.values_list("pk", flat=True))
        # Check the expiry again under the lock, which an edit, a retry and a manual run also take.
        keys = dict(_unprotected(expired.filter(pk__in=locked)).values_list("pk", "key"))
        ChainStart.objects.filter(run__schedule__in=keys).delete()
        Run.objects.filter(schedule__in=keys).only("pk").delete()
        RunDay.objects.filter(schedule__in=keys).delete()
        Schedule.objects.filter(pk__in=keys).delete()
    return sorted(keys.values())


def _unprotected(one_offs: ScheduleQuerySet) -> ScheduleQuerySet:
    """Exclude the one-offs that a project's foreign key keeps from being deleted.

    The key may protect the schedule itself, one of its runs or its daily totals.
    """
    kept: set[int] = set()
    for model, path in ((Schedule, "pk"), (Run, "schedule"), (RunDay, "schedule")):
        if has_relations(model):
            rows = model.objects.filter(**{f"{path}__in": one_offs.values("pk")})
            owners = dict(rows.values_list("pk", path))
            kept.update(owners[pk] for pk in protected_ids(model, owners))
    return one_offs.exclude(pk__in=kept) if kept else one_offs


def _is_older(retention: Retention) -> Q:
    """Return the condition that a one-off is older than ``retention`` allows.

    Its scheduled time, its last edit and all its runs must be that old.
    """
    is_kept = Q(state__in=Run.OPEN_STATES)
    for states, days, _count in retention.by_states:
        is_recent = Q(finished_at__gte=DatabaseNow(-timedelta(days=days))) if days else Q()
        is_kept |= Q(state__in=states) & is_recent
    limit = DatabaseNow(-timedelta(days=retention.days))
    kept_runs = Run.objects.filter(is_kept, schedule=OuterRef("pk"))
    return Q(~Exists(kept_runs), run_at__lt=limit, updated_at__lt=limit)


def _dependents() -> Iterator[models.QuerySet[models.Model]]:
    """Yield the rows that prevent a one-off's deletion: chain links and the project's rows."""
    for relation in Schedule._meta.get_fields(include_hidden=True):
        if not isinstance(relation, models.ManyToOneRel):
            continue
        model = relation.field.model
        if model._meta.app_label == Schedule._meta.app_label:
            is_needed = model is ChainLink
        else:
            is_needed = relation.on_delete not in (models.SET_NULL, models.DB_SET_NULL)
        if is_needed:
            target = OuterRef(relation.field.target_field.attname)
            yield model._base_manager.filter(**{relation.field.attname: target})
