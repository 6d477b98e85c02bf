"""Maintenance mode, which stops all nodes from claiming runs."""

from datetime import datetime

from django.db import models
from django.db.models import Q
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from distcron_app.database.instants import DatabaseNow, InstantField
from distcron_app.models.base import PrimaryModel, PrimaryQuerySet


class MaintenanceQuerySet(PrimaryQuerySet["Maintenance"]):
    """Filters on the maintenance row."""

    def started(self) -> MaintenanceQuerySet:
        """Return the row if maintenance mode is on, or if no node has recorded its expiry yet."""
        return self.filter(pk=Maintenance.ONLY, is_on=True)

    def on(self) -> MaintenanceQuerySet:
        """Return the row if maintenance mode is on and has not expired."""
        return self.started().filter(Q(until=None) | Q(until__gt=DatabaseNow()))


class Maintenance(PrimaryModel):
    """A single row. While it is on, nodes finish their active runs and claim no new ones."""

    ONLY = 1

    id = models.PositiveSmallIntegerField(primary_key=True, default=ONLY)
    is_on = models.BooleanField(_("on"), default=False)
    until = InstantField(_("until"), null=True, blank=True)
    reason = models.CharField(_("reason"), max_length=500, blank=True)
    by = models.CharField(_("by"), max_length=150, blank=True)
    at = InstantField(_("at"), null=True, blank=True)

    objects = MaintenanceQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("maintenance")
        verbose_name_plural = _("maintenance")

    def __str__(self) -> str:
        return gettext("maintenance")

    def holds(self, at: datetime) -> bool:
        """Return whether a run that is due at this time waits for the end of the maintenance."""
        return self.until is None or at < self.until
