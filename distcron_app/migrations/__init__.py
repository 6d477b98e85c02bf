"""Database migrations.

Released migrations are never edited, but three of them create foreign keys to users. If the users
are in another database, those keys are detached here, before Django reads any migration.
``pre_migrate`` would be too late for the state from which SQLite rebuilds a table, and
``sqlmigrate`` does not send that signal.
"""

from importlib import import_module

from distcron_app.models.users import detach_key, other_user_alias


def _detach_user_keys(operations):
    for operation in operations:
        _detach_user_keys(getattr(operation, "operations", ()))
        if key := dict(getattr(operation, "fields", ())).get("user"):
            detach_key(key)


if other_user_alias():
    for name in ("0001_initial", "0005_tokens_and_releases", "000_schema_0020"):
        _detach_user_keys(import_module(f"{__name__}.{name}").Migration.operations)
