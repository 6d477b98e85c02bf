"""Record the environment of runs and alerts."""

import django.db.models.deletion
from django.db import migrations, models

import distcron_app.database.instants
import distcron_app.models.incidents


def stamp():
    return models.CharField(blank=True, db_default="", default="", max_length=100)


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0025_deleted_schedules"),
    ]

    operations = [
        migrations.CreateModel(
            name="ParallelIncident",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                (
                    "schedule",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="+",
                        to="distcron.schedule",
                    ),
                ),
                ("environment", stamp()),
                (
                    "problem",
                    models.CharField(
                        choices=distcron_app.models.incidents.Incident.Problem.pairs, max_length=10
                    ),
                ),
                ("opened_at", distcron_app.database.instants.InstantField()),
                ("alerted_at", distcron_app.database.instants.InstantField(null=True)),
                ("cleared_at", distcron_app.database.instants.InstantField(null=True)),
                ("recipients", models.JSONField(default=list)),
                ("facts", models.JSONField(default=dict)),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("schedule", "environment"), name="distcron_parallelincident_key"
                    )
                ],
            },
        ),
        migrations.AddField(model_name="incident", name="environment", field=stamp()),
        migrations.AddField(model_name="notificationlook", name="environment", field=stamp()),
        migrations.AddField(model_name="notification", name="environment", field=stamp()),
        migrations.AddConstraint(
            model_name="notification",
            constraint=models.UniqueConstraint(
                fields=("schedule", "event", "at", "recipient", "environment"),
                name="distcron_notification_key",
            ),
        ),
        migrations.RemoveConstraint(model_name="notification", name="distcron_notification_once"),
        # Last, so that no run waits for the other changes.
        migrations.AddField(
            model_name="run",
            name="environment",
            field=models.TextField(blank=True, editable=False, null=True),
        ),
    ]
