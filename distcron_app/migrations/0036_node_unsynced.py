"""Let a node report the schedules in its code that are not synced."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ('distcron', '0035_logged_errors'),
    ]

    operations = [
        migrations.AddField(
            model_name='node',
            name='unsynced',
            field=models.JSONField(editable=False, null=True),
        ),
    ]
