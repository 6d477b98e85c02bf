"""Let a node store checksums of its settings."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ('distcron', '0036_node_unsynced'),
    ]

    operations = [
        migrations.AddField(
            model_name='node',
            name='settings_digests',
            field=models.JSONField(editable=False, null=True),
        ),
    ]
