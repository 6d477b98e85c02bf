"""Mark the chain links that ``after()`` made."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0029_node_wakes_at"),
    ]

    operations = [
        migrations.AddField(
            model_name="chainlink",
            name="made_by_code",
            field=models.BooleanField(db_default=False, default=False, editable=False),
        ),
    ]
