from django.db import migrations, models

import distcron_app.clock
import distcron_app.database.instants


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0020_callable_choices"),
    ]

    operations = [
        migrations.AddField(
            model_name="notification",
            name="job_label",
            field=models.CharField(blank=True, db_default="", default="", max_length=300),
        ),
        migrations.AddField(
            model_name="notification",
            name="cause",
            field=models.CharField(blank=True, db_default="", default="", max_length=100),
        ),
        migrations.CreateModel(
            name="JobSilence",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("job", models.CharField(max_length=100, verbose_name="job")),
                ("target", models.CharField(blank=True, max_length=255)),
                ("fingerprint", models.CharField(max_length=100, verbose_name="fingerprint")),
                ("until", distcron_app.database.instants.InstantField(verbose_name="until")),
                ("reason", models.CharField(max_length=500, verbose_name="reason")),
                ("by", models.CharField(max_length=150, verbose_name="by")),
                (
                    "at",
                    distcron_app.database.instants.InstantField(
                        default=distcron_app.clock.utc_now, verbose_name="at"
                    ),
                ),
            ],
            options={
                "verbose_name": "silence",
                "verbose_name_plural": "silences",
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("job", "target", "fingerprint"), name="distcron_silence_job"
                    )
                ],
            },
        ),
    ]
