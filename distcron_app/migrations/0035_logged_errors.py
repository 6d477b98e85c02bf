"""Add logged errors and the option ``fail_on_logged_error``."""

from django.db import migrations, models

from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ('distcron', '0034_node_pauses'),
    ]

    operations = [
        migrations.AddField(
            model_name='attempt',
            name='first_logged_error',
            field=models.TextField(blank=True, editable=False, null=True),
        ),
        migrations.AddField(
            model_name='attempt',
            name='logged_error_count',
            field=models.BigIntegerField(blank=True, editable=False, null=True),
        ),
        migrations.AddField(
            model_name='runoutput',
            name='first_logged_error',
            field=models.TextField(blank=True, editable=False, null=True),
        ),
        migrations.AddField(
            model_name='schedule',
            name='fail_on_logged_error',
            field=models.BooleanField(db_default=False, default=False, help_text='The job runs to its end, and then fails as if it had raised an exception. Use this for jobs that catch and log their exceptions.', verbose_name='fail if the job logs an error'),
        ),
    ]
