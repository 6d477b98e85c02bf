"""Requests to replace a node that runs with ``--hot-restart``."""

from __future__ import annotations

from django.db import models

from distcron_app.database.instants import InstantField
from distcron_app.models.base import PrimaryModel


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
