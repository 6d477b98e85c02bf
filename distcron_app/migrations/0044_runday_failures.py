"""Index the pruned days that have failures, for the charts of all schedules."""

from django.db import models

from distcron_app.database.migration import AddMissingIndex, YieldingMigration
from distcron_app.models.indexes import partial_index


class Migration(YieldingMigration):
    dependencies = [
        ("distcron", "0043_calendar_zone"),
    ]

    operations = [
        AddMissingIndex(
            model_name="runday",
            index=partial_index(
                "distcron_runday_failures", ["day"], models.Q(failed__gt=0) | models.Q(lost__gt=0)
            ),
        ),
    ]
