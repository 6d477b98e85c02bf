"""Plan schedules from now on, after the database's clock was corrected backwards."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from distcron_app import lifecycle
from distcron_app.lifecycle import audit
from distcron_app.models import Schedule
from distcron_app.operations.actor import Actor
from distcron_app.operations.pauses import Locked, StateChange, change_in_batches

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


def replan(
    schedules: Iterable[Schedule],
    *,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
) -> StateChange:
    """Move each schedule back to its first future scheduled time that has no run.

    Nodes do this automatically unless the history was pruned. Here the caller accepts that a
    scheduled time runs again if it ran early and its run was then pruned.
    """
    author = Actor(actor, user, via, reason)

    def rewind(schedule: Schedule) -> bool:
        before = _next_run(schedule)
        if not lifecycle.rewind(schedule, force=True):
            return False
        author.record("change", schedule, before=before, after=_next_run(schedule))
        return True

    def rewind_all(rows: Locked) -> list[Schedule]:
        return [row for row in rows if rewind(row)]

    return change_in_batches(schedules, "change", rewind_all, None)


def _next_run(schedule: Schedule) -> dict[str, str | None]:
    return {"next_run_at": schedule.next_run_at and schedule.next_run_at.isoformat()}
