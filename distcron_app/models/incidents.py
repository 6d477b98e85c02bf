"""Incidents: the alerting state of schedules that have stopped running."""

from django.db import models
from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from distcron_app.conf.environments import STAMP_LENGTH
from distcron_app.database.instants import InstantField
from distcron_app.models.base import Choices, PrimaryModel
from distcron_app.models.fields import LOOSE_KEY, HistoryKey
from distcron_app.models.schedules import Schedule


class BaseIncident(PrimaryModel):
    """The alerting state of a stalled schedule in one environment, until the stall is resolved.

    A schedule is stalled if it is invalid, overdue or blocked. That is computed from schedules and
    runs, because health must also be correct while no node is running. An open incident can keep a
    schedule stalled, but never makes it so.
    """

    class Problem(Choices):
        INVALID = "invalid", _("invalid")
        OVERDUE = "overdue", pgettext_lazy("state", "overdue")
        BLOCKED = "blocked", pgettext_lazy("state", "blocked")

    schedule_id: int
    environment = models.CharField(max_length=STAMP_LENGTH, blank=True, default="", db_default="")
    problem = models.CharField(max_length=10, choices=Problem.pairs)
    opened_at = InstantField()
    alerted_at = InstantField(null=True)
    # When the problem went away, if the incident stays open because the schedule is flapping.
    cleared_at = InstantField(null=True)
    # The alerted recipients, and the payload of the last alert.
    recipients = models.JSONField(default=list)
    facts = models.JSONField(default=dict)

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return f"{self.schedule_id} {self.problem}"


class Incident(BaseIncident):
    """The incident of the first environment that found the stall.

    The schedule is the primary key of the stored rows, so further environments use
    ParallelIncident. Merging the two tables would take a data migration.
    """

    # The incident outlives its schedule, so that a resolution can be sent after a deletion.
    schedule = models.OneToOneField(
        Schedule,
        on_delete=models.DO_NOTHING,
        db_constraint=False,
        primary_key=True,
        related_name="+",
        verbose_name=_("schedule"),
    )

    class Meta:
        verbose_name = _("incident")
        verbose_name_plural = _("incidents")
        default_permissions = ()


class ParallelIncident(BaseIncident):
    """The incident of a further environment that uses the same database.

    Incident has one row per schedule, so this table is used if another environment has that row.
    """

    id = models.BigAutoField(primary_key=True)
    schedule = HistoryKey(Schedule, related_name="+", **LOOSE_KEY)

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(
                fields=["schedule", "environment"], name="distcron_parallelincident_key"
            )
        ]
