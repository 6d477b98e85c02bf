"""Database migrations.

The first migration creates foreign keys to users. If the users are in another database, those keys
are detached here, before Django reads any migration. ``pre_migrate`` would be too late for the
state from which SQLite rebuilds a table, and ``sqlmigrate`` does not send that signal.
"""

from importlib import import_module

from distcron_app.models.users import detach_key, other_user_alias

if other_user_alias():
    for operation in import_module(f"{__name__}.0001_initial").Migration.operations:
        if key := dict(getattr(operation, "fields", ())).get("user"):
            detach_key(key)
