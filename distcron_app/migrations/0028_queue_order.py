"""Index the queued runs in the order in which they start."""

from django.db import models

from distcron_app.database.migration import AddMissingIndex, YieldingMigration
from distcron_app.models.indexes import OneValueIndex


class Migration(YieldingMigration):
    dependencies = [
        ("distcron", "0027_alert_after"),
    ]

    operations = [
        AddMissingIndex(
            model_name="run",
            index=OneValueIndex(
                condition=models.Q(("state__in", ["queued"])),
                fields=["state", "attempt", "trigger", "schedule", "-priority", "due_at", "id"],
                name="distcron_run_queue",
            ),
        ),
    ]
