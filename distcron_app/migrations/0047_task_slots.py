"""Store a node's slots for tasks, and stop isolating schedules automatically."""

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
        # The table stays, because the processes of 0.10.0 read it during an upgrade.
        migrations.SeparateDatabaseAndState(
            state_operations=[migrations.DeleteModel(name="IsolatedSchedule")]
        ),
    ]
