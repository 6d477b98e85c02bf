"""Index the calls of unique tasks that wait or were merged."""

from django.db import models

from distcron_app.database.migration import AddMissingIndex, YieldingMigration
from distcron_app.models.indexes import partial_index


class Migration(YieldingMigration):
    dependencies = [
        ("distcron", "0045_merged_calls"),
    ]

    operations = [
        AddMissingIndex(
            model_name="run",
            index=partial_index(
                "distcron_run_digest",
                ["call_digest", "served_by", "due_at"],
                models.Q(call_digest__isnull=False),
            ),
        ),
    ]
