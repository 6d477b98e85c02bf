"""Schedules that nodes have moved out of the shared workers."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from distcron_app.database.instants import InstantField
from distcron_app.models.base import Choices, PrimaryModel
from distcron_app.models.schedules import Schedule


class IsolatedSchedule(PrimaryModel):
    """Makes every node run a schedule in a separate process, whatever its ``isolation``."""

    class Reason(Choices):
        SUSPECT = "suspect", _("It was running when a shared worker crashed.")
        CRASHED = "crashed", _("Its job crashed a worker process.")
        MAIN_THREAD = "main_thread", _("Its job installs a signal handler.")

    schedule = models.OneToOneField(
        Schedule,
        primary_key=True,
        on_delete=models.CASCADE,
        # The stored table has no constraint, so only Django's cascade deletes the row.
        db_constraint=False,
        related_name="automatic_isolation",
    )
    reason = models.CharField(max_length=20, choices=Reason.pairs)
    # All schedules that are suspected of causing the same crash have the same ``crash_id``.
    crash_id = models.UUIDField(null=True)
    expires_at = InstantField(null=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.schedule_id}: {self.reason}"
