"""Store the scheduled time of manual, chained and backfill runs."""

from django.db import migrations, models

import distcron_app.database.instants


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0023_last_success"),
    ]

    operations = [
        migrations.AddField(
            model_name="run",
            name="effective_at",
            field=distcron_app.database.instants.InstantField(editable=False, null=True),
        ),
        migrations.AddIndex(
            model_name="run",
            index=models.Index(
                condition=models.Q(("due_at__gt", models.F("scheduled_at"))),
                fields=["scheduled_at", "due_at"],
                name="distcron_run_delayed",
            ),
        ),
        migrations.AddIndex(
            model_name="run",
            index=models.Index(
                condition=models.Q(("effective_at__isnull", False)),
                fields=["effective_at"],
                name="distcron_run_effective",
            ),
        ),
    ]
