"""Index the queued runs that have a concurrency key or wait for a retry."""

from django.db import models

from distcron_app.database.migration import AddMissingIndex, YieldingMigration
from distcron_app.models.indexes import NarrowValueIndex


class Migration(YieldingMigration):
    dependencies = [
        ("distcron", "0039_run_trigger_index"),
    ]

    operations = [
        AddMissingIndex(
            model_name="run",
            index=NarrowValueIndex(
                condition=models.Q(
                    ("state__in", ["queued"]),
                    models.Q(("concurrency_key__gt", ""), ("attempt__gt", 0), _connector="OR"),
                ),
                fields=[
                    "state",
                    "trigger",
                    "attempt",
                    "schedule",
                    "concurrency_key",
                    "-priority",
                    "due_at",
                    "id",
                ],
                name="distcron_run_keys",
            ),
        ),
    ]
