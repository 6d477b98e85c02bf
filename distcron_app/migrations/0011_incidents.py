"""Add incidents, isolation and the output of attempts. This includes the migrations up to 0017."""

import django.db.models.deletion
from django.db import migrations, models

import distcron_app.database.instants
import distcron_app.models.incidents
import distcron_app.models.isolation


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    replaces = [
        ("distcron", "0012_edited_reason"),
        ("distcron", "0013_isolated_schedules"),
        ("distcron", "0014_node_jobs"),
        ("distcron", "0015_imported_from"),
        ("distcron", "0016_attempt_output"),
        ("distcron", "0017_labels"),
    ]

    dependencies = [
        ("distcron", "0010_celery_processes"),
    ]

    operations = [
        migrations.CreateModel(
            name="Incident",
            fields=[
                (
                    "schedule",
                    models.OneToOneField(
                        db_constraint=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        primary_key=True,
                        related_name="+",
                        serialize=False,
                        to="distcron.schedule",
                        verbose_name="schedule",
                    ),
                ),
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
                "verbose_name": "incident",
                "verbose_name_plural": "incidents",
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="IsolatedSchedule",
            fields=[
                (
                    "schedule",
                    models.OneToOneField(
                        db_constraint=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        primary_key=True,
                        related_name="automatic_isolation",
                        serialize=False,
                        to="distcron.schedule",
                    ),
                ),
                (
                    "reason",
                    models.CharField(
                        choices=distcron_app.models.isolation.IsolatedSchedule.Reason.pairs,
                        max_length=20,
                    ),
                ),
                ("crash_id", models.UUIDField(null=True)),
                ("expires_at", distcron_app.database.instants.InstantField(null=True)),
            ],
            options={
                "default_permissions": (),
            },
        ),
        migrations.AddField(
            model_name="notification",
            name="accepted_by",
            field=models.JSONField(blank=True, null=True),
        ),
        migrations.AddField(
            model_name="notification",
            name="problem",
            field=models.CharField(
                blank=True,
                choices=distcron_app.models.incidents.Incident.Problem.pairs,
                db_default="",
                default="",
                max_length=10,
            ),
        ),
        migrations.AddField(
            model_name="notification",
            name="retry_after",
            field=distcron_app.database.instants.InstantField(null=True),
        ),
        migrations.AddField(
            model_name="notificationlook",
            name="checked_at",
            field=distcron_app.database.instants.InstantField(null=True),
        ),
        migrations.AddField(
            model_name="notificationlook",
            name="pinged_at",
            field=distcron_app.database.instants.InstantField(null=True),
        ),
        migrations.AddField(
            model_name="node",
            name="jobs",
            field=models.JSONField(blank=True, editable=False, null=True, verbose_name="jobs"),
        ),
        migrations.AddField(
            model_name="schedule",
            name="imported_from",
            field=models.JSONField(
                blank=True, editable=False, null=True, verbose_name="imported from"
            ),
        ),
        migrations.AddField(
            model_name="attempt",
            name="output",
            field=models.TextField(blank=True, null=True, verbose_name="output"),
        ),
        migrations.AddField(
            model_name="attempt",
            name="traceback",
            field=models.TextField(blank=True, null=True, verbose_name="traceback"),
        ),
    ]
