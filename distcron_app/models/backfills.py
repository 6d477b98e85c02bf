"""Backfills: runs for a range of past scheduled times."""

import dataclasses
from datetime import datetime, timedelta
from typing import Any

from django.db import models
from django.db.models import Q
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from distcron_app.conf import Environment
from distcron_app.conf.routes import page_url
from distcron_app.database.instants import InstantField
from distcron_app.models.base import Choices, PrimaryModel, PrimaryQuerySet
from distcron_app.models.environments import starts_here
from distcron_app.models.fields import HistoryKey
from distcron_app.models.indexes import partial_index
from distcron_app.models.schedules import Schedule


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BackfillProgress:
    """The runs of a backfill, counted by state. Pruned runs count as ended.

    ``last_due_at`` is the earliest start of the last queued run, or None if none is queued.
    """

    total: int
    states: dict[str, int]
    began_at: datetime
    last_due_at: datetime | None = None

    @property
    def open(self) -> int:
        """Return how many runs have not ended."""
        return sum(self.states.get(state, 0) for state in ("queued", "claimed", "running"))

    @property
    def ended(self) -> int:
        """Return how many runs have ended, pruned ones included."""
        return self.total - self.open

    @property
    def failed(self) -> int:
        """Return how many runs have failed or were lost."""
        return self.states.get("failed", 0) + self.states.get("lost", 0)

    @property
    def pruned(self) -> int:
        """Return how many runs were deleted from the history."""
        return max(0, self.total - sum(self.states.values()))

    @property
    def percent(self) -> int:
        """Return the percentage of runs that have ended, rounded down."""
        return self.ended * 100 // self.total if self.total else 100

    def remaining_seconds(self, now: datetime) -> float | None:
        """Estimate the remaining time from the rate limit and the average time per run.

        Return None if there is no estimate yet, and 0 if no run is open.
        """
        if not self.open:
            return 0.0
        rate_limited = 0.0
        if self.last_due_at is not None:
            rate_limited = max(0.0, (self.last_due_at - now).total_seconds())
        if not self.ended:
            return rate_limited or None
        extrapolated = (now - self.began_at).total_seconds() / self.ended * self.open
        return max(rate_limited, extrapolated)


class BackfillQuerySet(PrimaryQuerySet["Backfill"]):
    """Backfill filters."""

    def active(self) -> BackfillQuerySet:
        """Return backfills that have queued or active runs."""
        return self.filter(state=Backfill.State.ACTIVE)

    def here(self, environment: Environment | None = None) -> BackfillQuerySet:
        """Return the backfills that this environment must execute."""
        return self.filter(starts_here(Backfill, environment))

    def progress(self) -> dict[int, BackfillProgress]:
        """Return the progress of each backfill by id. Two queries."""
        rows = list(self.values_list("pk", "planned", "created_at"))
        states: dict[int, dict[str, int]] = {pk: {} for pk, _planned, _at in rows}
        last: dict[int, datetime] = {}
        runs: Any = Backfill.runs.rel.related_model
        found = runs.objects.filter(backfill__in=list(states)).order_by()
        counts = found.values_list("backfill_id", "state").annotate(
            count=models.Count("pk"), last=models.Max("due_at")
        )
        for pk, state, count, last_due_at in counts:
            states[pk][state] = count
            if state == "queued":
                last[pk] = last_due_at
        return {
            pk: BackfillProgress(
                total=planned, states=states[pk], began_at=created_at, last_due_at=last.get(pk)
            )
            for pk, planned, created_at in rows
        }


class Backfill(PrimaryModel):
    """A request to run a schedule for its past times from ``first_at`` to ``last_at``.

    All runs are created up front, and ``planned`` is their number. After the last run has ended, a
    node's periodic sweep sets ``state`` to ``done``.
    """

    class State(Choices):
        ACTIVE = "active", pgettext_lazy("backfill", "active")  # has open runs
        DONE = "done", pgettext_lazy("backfill", "done")  # final: every run has ended
        CANCELLED = "cancelled", pgettext_lazy("backfill", "cancelled")  # final

    class Overlap(Choices):
        ONE_BY_ONE = "one_by_one", _("sequentially, with no other active run")
        SIDE_BY_SIDE = "side_by_side", _("concurrently, up to the limit")

    class Repeat(Choices):
        NONE = "none", _("only times without a run")
        FAILED = "failed", _("include failed, cancelled and lost runs")
        ALL = "all", _("all, including successful runs")

    schedule = HistoryKey(
        Schedule,
        on_delete=models.DO_NOTHING,
        db_constraint=False,
        null=True,
        related_name="backfills",
        verbose_name=_("schedule"),
    )
    schedule_name = models.CharField(_("schedule name"), max_length=200)
    first_at = InstantField(_("from"))
    last_at = InstantField(_("to"))
    # The job's arguments for these runs. None means that the schedule's arguments are used.
    arguments = models.JSONField(_("arguments"), null=True, blank=True)
    overlap = models.CharField(
        _("overlap"), max_length=20, choices=Overlap.pairs, default=Overlap.ONE_BY_ONE
    )
    most_active = models.PositiveIntegerField(_("maximum concurrent runs"), null=True)
    per_minute = models.PositiveIntegerField(_("runs per minute"), null=True)
    repeat = models.CharField(_("repeat"), max_length=10, choices=Repeat.pairs, default=Repeat.NONE)
    planned = models.PositiveIntegerField(_("runs"))
    by = models.CharField(_("started by"), max_length=150)
    reason = models.CharField(_("reason"), max_length=500, blank=True)
    created_at = InstantField(_("started"))

    state = models.CharField(_("state"), max_length=10, choices=State.pairs, default=State.ACTIVE)
    state_by = models.CharField(_("ended by"), max_length=150, blank=True)
    state_reason = models.CharField(_("end reason"), max_length=500, blank=True)
    state_at = InstantField(_("ended"), null=True)
    # The environment in which a user requested the backfill, if the schedule does not normally run
    # there. Only that environment executes the backfill.
    requested_in = models.TextField(null=True, blank=True, editable=False)  # noqa: DJ001

    objects = BackfillQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("backfill")
        verbose_name_plural = _("backfills")
        ordering = ["-id"]
        # Access is governed by the permissions of schedules and runs.
        default_permissions = ()
        indexes = [partial_index("distcron_backfill_active", ["state"], Q(state="active"))]
        constraints = [
            models.CheckConstraint(
                name="distcron_backfill_state",
                condition=Q(state__in=["active", "done", "cancelled"]),
            )
        ]

    def __str__(self) -> str:
        return f"{self.schedule_name} #{self.pk}"

    def get_absolute_url(self) -> str:
        return page_url("backfill", self.pk)

    def progress(self) -> BackfillProgress:
        """Return this backfill's runs counted by state, using two queries."""
        return Backfill.objects.filter(pk=self.pk).progress()[self.pk]

    def verdict(self, progress: BackfillProgress) -> tuple[str, str]:
        """Return the state to show and its label, which is "failed" if it ended with a failure."""
        if self.state == self.State.DONE and progress.failed:
            return "failed", str(_("failed"))
        if self.state == self.State.DONE and progress.pruned:
            # The pruned runs may have failed, so it must not look like a success.
            return "exhausted", self.get_state_display()
        return self.state, self.get_state_display()

    @property
    def pause(self) -> timedelta:
        """Return the minimum interval between the starts of two runs."""
        return timedelta(minutes=1) / self.per_minute if self.per_minute else timedelta()
