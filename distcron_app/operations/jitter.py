"""Add start jitter to schedules that are due at the same time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from django.db import transaction

from distcron_app.lifecycle import audit
from distcron_app.models import Schedule, ScheduleQuerySet
from distcron_app.operations.actor import Actor, audit_key, entries_with_key
from distcron_app.operations.saving import check_and_save

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


def spreadable(ids: Iterable[int]) -> ScheduleQuerySet:
    """Return the given schedules that have no start jitter and are not defined in code."""
    schedules = Schedule.objects.filter(pk__in=list(ids), spread_seconds=0, defined_in="")
    return schedules.order_by("pk")


def spread(
    ids: Iterable[int],
    seconds: int,
    *,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    idempotency_key: str | None = None,
) -> int:
    """Set the start jitter of the ``spreadable()`` schedules and return how many changed.

    Their scheduled times and jitter mode stay the same.
    """
    author = Actor(actor, user, via, reason)
    count = 0
    with transaction.atomic():
        # Lock in primary key order, as claims do, to avoid deadlocks.
        for schedule in spreadable(ids).select_for_update():
            key = audit_key("spread", schedule.pk, idempotency_key)
            if key is not None and entries_with_key(key).exists():
                continue
            before = audit.snapshot(schedule)
            schedule.spread_seconds = seconds
            check_and_save(
                schedule,
                before,
                author,
                granted="all",
                fields=["spread_seconds"],
                idempotency_key=key,
            )
            count += 1
    return count
