"""Schedules whose entry has left the source that they were imported from."""

from __future__ import annotations

from collections.abc import Iterable

from django.utils.translation import gettext as _

from distcron_app.models import Schedule


def removed_schedules(unmatched: Iterable[Schedule]) -> tuple[Schedule, ...]:
    """Return the unmatched schedules that an import reports as removed, sorted by key.

    Finished schedules are left out, because schedulers delete a one-off entry after its run.
    """
    rows = (row for row in unmatched if row.state != Schedule.State.EXHAUSTED)
    return tuple(sorted(rows, key=lambda row: row.key))


def unpaused(removed: Iterable[Schedule]) -> list[Schedule]:
    """Return the removed schedules that still need to be paused."""
    return [row for row in removed if row.state != Schedule.State.PAUSED]


def removal_warning(removed: Iterable[Schedule]) -> str:
    """Return the warning about removed schedules that an import leaves as they are."""
    message = _("Imported earlier but no longer in the source, and left unchanged: %s.")
    return message % ", ".join(row.key for row in removed)
