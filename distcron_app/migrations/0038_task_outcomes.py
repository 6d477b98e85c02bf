"""Let a task store its exact return value or exception class."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ('distcron', '0037_node_settings_digests'),
    ]

    operations = [
        migrations.AddField(
            model_name='attempt',
            name='exception_class',
            field=models.TextField(blank=True, editable=False, null=True),
        ),
        migrations.AddField(
            model_name='runoutput',
            name='exact_result',
            field=models.TextField(blank=True, editable=False, null=True),
        ),
        migrations.AddField(
            model_name='runoutput',
            name='exception_class',
            field=models.TextField(blank=True, editable=False, null=True),
        ),
    ]
