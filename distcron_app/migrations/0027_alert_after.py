"""Add the option ``alert_after``."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0026_alert_environments"),
    ]

    operations = [
        migrations.AddField(
            model_name="deletedschedule",
            name="alert_after",
            field=models.PositiveSmallIntegerField(db_default=1),
        ),
        # Last, so that no run waits for the other change.
        migrations.AddField(
            model_name="schedule",
            name="alert_after",
            field=models.PositiveSmallIntegerField(
                blank=True,
                db_default=1,
                default=1,
                help_text=(
                    "Alerts only after this many consecutive failed or lost runs, or if the "
                    "final run fails. Retries and manual runs do not count."
                ),
                verbose_name="alert after (failures)",
            ),
        ),
    ]
