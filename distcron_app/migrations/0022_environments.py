from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0021_job_failures"),
    ]

    operations = [
        migrations.AddField(
            model_name="schedule",
            name="environments",
            field=models.CharField(
                blank=True,
                db_default="",
                default="",
                help_text=(
                    "The schedule starts and alerts only in these environments. Separate names "
                    "with spaces, or enter * for all. Leave blank to use the project setting."
                ),
                max_length=200,
                verbose_name="environments",
            ),
        ),
        migrations.AddIndex(
            model_name="schedule",
            index=models.Index(
                condition=models.Q(("environments__gt", "")),
                fields=["environments"],
                name="distcron_schedule_limited",
            ),
        ),
        migrations.AddField(
            model_name="backfill",
            name="requested_in",
            field=models.TextField(blank=True, editable=False, null=True),
        ),
        migrations.AddField(
            model_name="run",
            name="requested_in",
            field=models.TextField(blank=True, editable=False, null=True),
        ),
    ]
