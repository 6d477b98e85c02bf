"""Record where each environment uses the database, so that a copy is recognized."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0040_run_key_index"),
    ]

    operations = [
        migrations.CreateModel(
            name="Origin",
            fields=[
                ("key", models.CharField(max_length=110, primary_key=True, serialize=False)),
                ("environment", models.CharField(blank=True, max_length=100)),
                ("debug", models.BooleanField()),
                ("address", models.CharField(max_length=64)),
                ("storage", models.CharField(max_length=64)),
                ("cluster", models.CharField(blank=True, max_length=64)),
                ("server", models.CharField(max_length=64)),
                ("held", models.JSONField(null=True)),
                ("notified", models.JSONField(default=dict)),
            ],
            options={
                "verbose_name": "database",
                "verbose_name_plural": "database",
                "default_permissions": (),
            },
        ),
    ]
