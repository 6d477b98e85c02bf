"""Run counts and start delay histograms per minute, hour and day."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from distcron_app.database.instants import InstantField
from distcron_app.models.base import Choices, PrimaryModel
from distcron_app.models.fields import LOOSE_KEY
from distcron_app.models.nodes import Node

# Bucket 0 counts start delays below 1 ms, and bucket n those in [2 ** (n - 1), 2 ** n) ms. The last
# bucket starts at 2 ** 18 ms (4.4 minutes) and is unbounded.
LAG_BUCKETS = 20


class RunTotal(PrimaryModel):
    """The run counts of one node in one UTC period.

    Only that node writes the row, with absolute values, so writes are idempotent. For old days, the
    rows of all nodes are merged into one. ``lag_0`` to ``lag_19`` are the histogram buckets.
    """

    class Period(Choices):
        MINUTE = "minute", _("minute")
        HOUR = "hour", _("hour")
        DAY = "day", _("day")

    # No constraint, because totals outlive their node.
    node = models.ForeignKey(Node, related_name="totals", verbose_name=_("node"), **LOOSE_KEY)
    period = models.CharField(_("period"), max_length=6, choices=Period.pairs)
    start = InstantField(_("start"))
    succeeded = models.PositiveBigIntegerField(_("succeeded"), default=0)
    failed = models.PositiveBigIntegerField(_("failed"), default=0)
    cancelled = models.PositiveBigIntegerField(_("cancelled"), default=0)
    lost = models.PositiveBigIntegerField(_("lost"), default=0)
    skipped = models.PositiveBigIntegerField(_("skipped"), default=0)

    class Meta:
        verbose_name = _("run total")
        verbose_name_plural = _("run totals")
        default_permissions = ()
        constraints = [
            # The column order suits the chart and pruning queries.
            models.UniqueConstraint(
                fields=["period", "start", "node"], name="distcron_runtotal_period"
            )
        ]

    def __str__(self) -> str:
        return f"{self.period} {self.start:%Y-%m-%d %H:%M}"


for _number in range(LAG_BUCKETS):
    RunTotal.add_to_class(f"lag_{_number}", models.PositiveBigIntegerField(default=0))


class ScheduleCounts(PrimaryModel):
    """A single row with the run outcomes per schedule, for ``/metrics``.

    ``counts`` has one entry per exported series, however many schedules exist.
    """

    ONLY = 1

    id = models.PositiveSmallIntegerField(primary_key=True, default=ONLY)
    until = InstantField(_("until"))
    counts = models.JSONField(_("counts"), default=dict)

    class Meta:
        verbose_name = _("counts by schedule")
        verbose_name_plural = _("counts by schedule")
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.until:%Y-%m-%d %H:%M:%S}"
