"""Mark Celery's processes among the nodes."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0001_initial"),
    ]

    operations = [
        migrations.AddField(
            model_name="node",
            name="is_celery",
            field=models.BooleanField(
                db_default=False, default=False, verbose_name="Celery worker"
            ),
        ),
    ]
