"""Let a holiday calendar follow each schedule's time zone. Stored calendars keep their zones."""

from django.conf import settings
from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


def fill_blank_zones(apps, schema_editor):
    """Earlier releases reject a calendar without a time zone."""
    calendars = apps.get_model("distcron", "Calendar").objects.using(schema_editor.connection.alias)
    calendars.filter(timezone="").update(timezone=settings.TIME_ZONE)


class Migration(YieldingMigration):
    dependencies = [
        ("distcron", "0042_chainstart_exact_result"),
    ]

    operations = [
        # The column stays as it is, so SQLite need not rebuild the table.
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.AlterField(
                    model_name="calendar",
                    name="timezone",
                    field=models.CharField(
                        blank=True,
                        help_text="Leave blank to use each schedule's own time zone.",
                        max_length=64,
                        verbose_name="time zone",
                    ),
                ),
            ],
        ),
        migrations.RunPython(migrations.RunPython.noop, fill_blank_zones, elidable=True),
    ]
