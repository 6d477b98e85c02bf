"""Remember the parent that a chained schedule has lost."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0030_links_in_code"),
    ]

    operations = [
        migrations.AddField(
            model_name="schedule",
            name="lost_parent",
            field=models.CharField(
                blank=True, db_default="", default="", editable=False, max_length=100
            ),
        ),
    ]
