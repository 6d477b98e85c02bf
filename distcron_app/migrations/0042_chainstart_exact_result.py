"""Let a chained run keep its parent's exact result."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ('distcron', '0041_origin'),
    ]

    operations = [
        migrations.AddField(
            model_name='chainstart',
            name='exact_result',
            field=models.TextField(blank=True, editable=False, null=True),
        ),
    ]
