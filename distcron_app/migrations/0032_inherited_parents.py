"""Let a manual run have a copy of a chained run's start."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    dependencies = [
        ("distcron", "0031_lost_parent"),
    ]

    operations = [
        migrations.AlterField(
            model_name="chainstart",
            name="schedule",
            field=models.ForeignKey(
                db_constraint=False,
                db_index=False,
                null=True,
                on_delete=models.DO_NOTHING,
                related_name="+",
                to="distcron.schedule",
                verbose_name="schedule",
            ),
        ),
        migrations.RunSQL(
            migrations.RunSQL.noop,
            "DELETE FROM distcron_chainstart WHERE schedule_id IS NULL",
            hints={"model_name": "chainstart"},
        ),
    ]
