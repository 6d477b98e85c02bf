"""The place and settings with which each environment last used the database."""

from django.db import models

from distcron_app.models.base import PrimaryModel
from distcron_app.text.language import gettext_lazy as _


class Origin(PrimaryModel):
    """Where one environment's nodes last found the database, or a hold on the work in a copy.

    A copy of the database contains these rows, so a node can tell that it is no longer there.
    """

    # The environment's name, with a suffix for a hold. It is the primary key so that loaddata
    # replaces the row of the same environment.
    key = models.CharField(max_length=110, primary_key=True)
    environment = models.CharField(max_length=100, blank=True)
    debug = models.BooleanField()
    # Checksums of ``database_address()``, ``storage_identity()`` and ``database_identity()``.
    address = models.CharField(max_length=64)
    storage = models.CharField(max_length=64)
    server = models.CharField(max_length=64)
    # The result of ``cluster_identity()``.
    cluster = models.CharField(max_length=64, blank=True)
    # For a hold, the fields of ``CopiedWork``, and when each recipient was last alerted.
    held = models.JSONField(null=True)
    notified = models.JSONField(default=dict)

    class Meta:
        verbose_name = verbose_name_plural = _("database")
        default_permissions = ()

    def __str__(self) -> str:
        return self.key
