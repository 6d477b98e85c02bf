"""An empty step that keeps ``__latest__`` at 0020. No migration of ours may depend on it.

Django takes the first leaf by name for ``__latest__``, before it applies ``replaces``. If that moved
with each new migration, Django would refuse to upgrade a project that has applied a dependent of it.
"""

from django.db import migrations


class Migration(migrations.Migration):
    replaces = [("distcron", "0020_callable_choices")]

    dependencies = [("distcron", "0000_squashed_0020")]
