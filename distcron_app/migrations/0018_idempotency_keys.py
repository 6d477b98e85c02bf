"""Add the idempotency keys of API requests."""

from django.db import migrations, models

import distcron_app.clock
import distcron_app.database.instants


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        # Django leaves out a partly applied 0011. It would then report two leaves and advise a
        # merge, before refuse_interrupted_upgrade() can explain.
        ("distcron", "0010_celery_processes"),
        ("distcron", "0011_incidents"),
    ]

    operations = [
        migrations.CreateModel(
            name="IdempotencyKey",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("key", models.CharField(max_length=64, unique=True)),
                ("body_digest", models.CharField(max_length=64)),
                (
                    "created_at",
                    distcron_app.database.instants.InstantField(default=distcron_app.clock.utc_now),
                ),
            ],
            options={
                "default_permissions": (),
            },
        ),
    ]
