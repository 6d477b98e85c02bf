"""Pauses of single nodes, and requests to replace one that runs with ``--hot-restart``."""

from django.db import models
from django.db.models import OuterRef, Q

from distcron_app.database.instants import DatabaseNow, InstantField
from distcron_app.models.base import PrimaryModel, PrimaryQuerySet
from distcron_app.text.language import gettext_lazy as _


class NodeRestart(PrimaryModel):
    """A request to replace a node, addressed to the node's parent process.

    The request therefore survives a node's crash, sleep or change of id. It is pending until
    ``ended_at`` is set, and has then succeeded unless it has an ``error``. A request for all
    parents has a ``parent_id`` that is derived from the environment, and never ends.
    """

    parent_id = models.UUIDField(db_index=True)
    # How long the old node's jobs may continue once the new node is ready; None means no limit.
    drain_seconds = models.FloatField(null=True)
    requested_at = InstantField()
    ended_at = InstantField(null=True)
    error = models.TextField(default="")

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.parent_id} {self.requested_at}"


class NodePauseQuerySet(PrimaryQuerySet["NodePause"]):
    """Node pause filters."""

    def on(self) -> NodePauseQuerySet:
        """Return the pauses that have not expired."""
        return self.filter(Q(until=None) | Q(until__gt=DatabaseNow()))

    def of_outer_node(self) -> NodePauseQuerySet:
        """Return the active pause of the node in the outer query, for use as a subquery."""
        return self.on().filter(name=OuterRef("name"), environment=OuterRef("environment"))


class NodePause(PrimaryModel):
    """A pause that keeps the nodes with this name and environment from claiming runs.

    It also applies to nodes that start after it was created.
    """

    name = models.CharField(_("name"), max_length=100)
    environment = models.CharField(_("environment"), max_length=100, blank=True)
    until = InstantField(_("until"), null=True, blank=True)
    reason = models.CharField(_("reason"), max_length=500)
    by = models.CharField(_("by"), max_length=150)
    at = InstantField(_("at"))

    objects = NodePauseQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("node pause")
        verbose_name_plural = _("node pauses")
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["name", "environment"], name="distcron_node_pause_name")
        ]

    def __str__(self) -> str:
        return self.name
