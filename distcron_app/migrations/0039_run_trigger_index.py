"""Index the runs that are not tasks."""

from django.db import models

from distcron_app.database.migration import AddMissingIndex, YieldingMigration


class Migration(YieldingMigration):
    dependencies = [
        ("distcron", "0038_task_outcomes"),
    ]

    operations = [
        AddMissingIndex(
            model_name="run",
            index=models.Index(
                condition=models.Q(("trigger__startswith", "task"), _negated=True),
                fields=["trigger", "-id"],
                name="distcron_run_trigger",
            ),
        ),
    ]
