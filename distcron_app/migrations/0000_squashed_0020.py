"""The released name of ``000_schema_0020``, for the migrations of projects that depend on it.

It has a dependency and a dependent so that it is neither ``__first__`` nor ``__latest__``. The
dependency is the first migration, because a database that was migrated backwards keeps this record.
"""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("distcron", "0001_initial")]
