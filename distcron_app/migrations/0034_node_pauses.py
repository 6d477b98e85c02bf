"""Add node pauses, and a node's drain period."""

from django.db import migrations, models

import distcron_app.database.instants
from distcron_app.database.migration import YieldingMigration


class Migration(YieldingMigration):
    initial = True  # for --fake-initial

    dependencies = [
        ('distcron', '0033_hot_restarts'),
    ]

    operations = [
        migrations.AddField(
            model_name='node',
            name='drain_seconds',
            field=models.FloatField(editable=False, null=True),
        ),
        migrations.CreateModel(
            name='NodePause',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('name', models.CharField(max_length=100, verbose_name='name')),
                ('environment', models.CharField(blank=True, max_length=100, verbose_name='environment')),
                ('until', distcron_app.database.instants.InstantField(blank=True, null=True, verbose_name='until')),
                ('reason', models.CharField(max_length=500, verbose_name='reason')),
                ('by', models.CharField(max_length=150, verbose_name='by')),
                ('at', distcron_app.database.instants.InstantField(verbose_name='at')),
            ],
            options={
                'verbose_name': 'node pause',
                'verbose_name_plural': 'node pauses',
                'default_permissions': (),
                'constraints': [models.UniqueConstraint(fields=('name', 'environment'), name='distcron_node_pause_name')],
            },
        ),
    ]
