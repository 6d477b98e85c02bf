"""Remember the last success among pruned runs."""

from django.db import migrations

import distcron_app.database.instants


class Migration(migrations.Migration):
    initial = True  # for --fake-initial

    dependencies = [
        ("distcron", "0022_environments"),
    ]

    operations = [
        migrations.AddField(
            model_name="runday",
            name="last_success_at",
            field=distcron_app.database.instants.InstantField(editable=False, null=True),
        ),
    ]
