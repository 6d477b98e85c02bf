"""Keep the alert settings of deleted schedules."""

from datetime import UTC, datetime, timedelta

from django.db import migrations, models

import distcron_app.database.instants


def stop_abandoned_cursors(apps, schema_editor):
    """Nodes that ran for over a day without scanning had no recipients, so nothing is owed."""
    alias = schema_editor.connection.alias
    cursors = apps.get_model("distcron", "NotificationLook").objects.using(alias)
    started = apps.get_model("distcron", "Run").objects.using(alias).exclude(started_at=None)
    for pk, until in list(cursors.values_list("pk", "until")):
        if started.filter(due_at__gt=until + timedelta(days=1)).exists():
            cursors.filter(pk=pk).update(until=datetime(1970, 1, 1, tzinfo=UTC))


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0024_scheduled_time"),
    ]

    operations = [
        migrations.CreateModel(
            name="DeletedSchedule",
            fields=[
                ("id", models.BigIntegerField(primary_key=True, serialize=False)),
                ("notify", models.CharField(max_length=500)),
                ("notify_on", models.CharField(max_length=60)),
                ("environments", models.CharField(max_length=200)),
                ("kind", models.CharField(max_length=10)),
                ("overlap", models.CharField(max_length=10)),
                ("max_queued", models.PositiveSmallIntegerField()),
                ("details", models.JSONField()),
                ("silences", models.JSONField()),
                ("created_at", distcron_app.database.instants.InstantField()),
                ("deleted_at", distcron_app.database.instants.InstantField()),
            ],
            options={"default_permissions": ()},
        ),
        migrations.RunPython(stop_abandoned_cursors, migrations.RunPython.noop, elidable=True),
    ]
