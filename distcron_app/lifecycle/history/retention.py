"""Retention limits, from the settings and the schedules that override them."""

import dataclasses
from collections.abc import Sequence
from datetime import timedelta

from distcron_app.conf import get_config
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.models import Run, Schedule
from distcron_app.models.replanning import one_off_days


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class PruneOptions:
    """Options for manual pruning: a schedule filter and retention overrides."""

    schedule_id: int | None = None
    keep_days: int | None = None
    keep_failed: int | None = None


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """A schedule's retention limits. 0 means unlimited."""

    days: int
    failed_days: int
    succeeded: int
    failed: int

    @property
    def max_age(self) -> timedelta | None:
        """The maximum age of any run, or None if some runs have no age limit."""
        is_limited = self.days and self.failed_days
        return timedelta(days=max(self.days, self.failed_days)) if is_limited else None

    @property
    def by_states(self) -> tuple[tuple[tuple[str, ...], int, int], ...]:
        """The limits for each group of final states, as (states, days, count).

        The first group has succeeded, skipped and cancelled runs, and the second failed and lost
        ones.
        """
        return (
            (Run.ENDED_STATES, self.days, self.succeeded),
            (Run.BROKEN_STATES, self.failed_days, self.failed),
        )

    @property
    def is_unlimited(self) -> bool:
        """Whether the failures, or the other runs, have neither an age nor a count limit."""
        return any(not days and not count for _states, days, count in self.by_states)


def default_retention() -> timedelta | None:
    """Return the longest retention in the settings, or None if it is unlimited."""
    return _retention(days=None).max_age


def one_off_retention(keep_days: int | None) -> Retention:
    """Return the age limits of a finished one-off."""
    return _retention(days=one_off_days(keep_days))


def schedules_kept_longer(age: timedelta) -> list[int]:
    """Return the ids of schedules whose ``keep_days`` retains runs of this age."""
    overrides = (
        Schedule.objects.exclude(keep_days=None).order_by("pk").values_list("pk", "keep_days")
    )
    retentions = {pk: _retention(days=days) for pk, days in overrides}
    return [pk for pk, each in retentions.items() if each.max_age is None or each.max_age > age]


def schedules_kept_forever() -> list[int]:
    """Return the ids of schedules that keep some or all runs forever."""
    names = ("keep_days", "keep_succeeded", "keep_failed")
    return [
        pk
        for pk, days, succeeded, failed in Schedule.objects.order_by("pk").values_list("pk", *names)
        if _retention(days=days, succeeded=succeeded, failed=failed).is_unlimited
    ]


def group_by_retention(ids: Sequence[int], limits: PruneOptions) -> dict[Retention, list[int]]:
    """Group schedule ids by retention. Deleted schedules use the default age limits."""
    rows = Schedule.objects.filter(pk_in(ids)).order_by()
    stored: dict[int, tuple[int | None, ...]] = {
        pk: tuple(overrides)
        for pk, *overrides in rows.values_list("pk", "keep_days", "keep_succeeded", "keep_failed")
    }
    by_overrides: dict[tuple[int | None, ...], list[int]] = {}
    for pk in ids:
        by_overrides.setdefault(stored.get(pk, (None, 0, 0)), []).append(pk)
    groups: dict[Retention, list[int]] = {}
    for (days, succeeded, failed), pks in by_overrides.items():
        retention = _retention(
            days=days if limits.keep_days is None else limits.keep_days,
            succeeded=succeeded,
            failed=failed if limits.keep_failed is None else limits.keep_failed,
        )
        groups.setdefault(retention, []).extend(pks)
    return groups


def _retention(*, days: int | None, succeeded: int | None = 0, failed: int | None = 0) -> Retention:
    config = get_config()
    days = config.keep_days if days is None else days
    failed_days = config.keep_failed_days
    return Retention(
        days=days,
        # Failures are investigated later, so keep them at least as long as other runs.
        failed_days=max(days, failed_days) if days and failed_days else 0,
        succeeded=config.keep_succeeded if succeeded is None else succeeded,
        failed=config.keep_failed if failed is None else failed,
    )
