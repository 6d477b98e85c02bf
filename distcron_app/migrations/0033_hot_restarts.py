"""Add hot restarts, and a node's environment and code."""

from django.db import migrations, models

import distcron_app.database.instants
from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ('distcron', '0032_inherited_parents'),
    ]

    operations = [
        migrations.CreateModel(
            name='NodeRestart',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('parent_id', models.UUIDField(db_index=True)),
                ('drain_seconds', models.FloatField(null=True)),
                ('requested_at', distcron_app.database.instants.InstantField()),
                ('ended_at', distcron_app.database.instants.InstantField(null=True)),
                ('error', models.TextField(default='')),
            ],
            options={
                'default_permissions': (),
            },
        ),
        migrations.AddField(
            model_name='node',
            name='code_changed_at',
            field=distcron_app.database.instants.InstantField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name='node',
            name='directory',
            field=models.CharField(db_default='', default='', editable=False, max_length=500),
        ),
        migrations.AddField(
            model_name='node',
            name='environment',
            field=models.CharField(editable=False, max_length=100, null=True),
        ),
        migrations.AddField(
            model_name='node',
            name='follows_code',
            field=models.BooleanField(db_default=False, default=False, editable=False),
        ),
        migrations.AddField(
            model_name='node',
            name='parent_id',
            field=models.UUIDField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name='node',
            name='retired_at',
            field=distcron_app.database.instants.InstantField(editable=False, null=True),
        ),
    ]
