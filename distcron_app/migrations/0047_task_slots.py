"""Store a node's slots for tasks."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0046_run_digest_index"),
    ]

    operations = [
        migrations.AddField(
            model_name="node",
            name="task_slots",
            field=models.PositiveIntegerField(editable=False, null=True),
        ),

    ]
