"""Add start jitter to schedules that are due at the same time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from distcron_app.lifecycle import audit
from distcron_app.models import Schedule, ScheduleQuerySet
from distcron_app.operations.actor import Actor
from distcron_app.operations.edits import set_field
from distcron_app.operations.pauses import Locked, change_in_batches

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

    def add(rows: Locked) -> list[Schedule]:
        # Check again, because a schedule may have been edited before it was locked.
        rows = {row: key for row, key in rows.items() if not (row.spread_seconds or row.defined_in)}
        return set_field(rows, "spread_seconds", seconds, author)

    chosen = spreadable(ids).only("pk")
    return len(change_in_batches(chosen, "spread", add, idempotency_key).changed)
