"""Add the time until which a node sleeps."""

from django.db import migrations

import distcron_app.database.instants
from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0028_queue_order"),
    ]

    operations = [
        migrations.AddField(
            model_name="node",
            name="wakes_at",
            field=distcron_app.database.instants.InstantField(
                blank=True, null=True, verbose_name="asleep until"
            ),
        ),
    ]
