"""Let equal calls of a unique task be merged."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0044_runday_failures"),
    ]

    operations = [
        migrations.AddField(
            model_name="run",
            name="call_digest",
            field=models.CharField(blank=True, editable=False, max_length=32, null=True),
        ),
        migrations.AddField(
            model_name="run",
            name="served_by",
            field=models.ForeignKey(
                blank=True,
                db_constraint=False,
                db_index=False,
                editable=False,
                null=True,
                on_delete=models.DO_NOTHING,
                related_name="+",
                to="distcron.run",
            ),
        ),
    ]
