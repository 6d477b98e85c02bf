"""The stored rows of schedules that nodes before 0.11.0 moved out of their threads."""

from django.db import models

from distcron_app.database.instants import InstantField
from distcron_app.models.base import Choices, PrimaryModel
from distcron_app.models.schedules import Schedule


class IsolatedSchedule(PrimaryModel):
    """Has no effect. Earlier releases' databases and dumps have such rows."""

    class Reason(Choices):
        SUSPECT = "suspect"
        CRASHED = "crashed"
        MAIN_THREAD = "main_thread"

    schedule = models.OneToOneField(
        Schedule,
        primary_key=True,
        on_delete=models.CASCADE,
        # The stored table has no constraint, so only Django's cascade deletes the row.
        db_constraint=False,
        related_name="automatic_isolation",
    )
    reason = models.CharField(max_length=20, choices=Reason.pairs)
    crash_id = models.UUIDField(null=True)
    expires_at = InstantField(null=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.schedule_id}: {self.reason}"
