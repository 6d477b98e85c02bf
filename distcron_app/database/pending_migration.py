"""Handle a database that lacks migrations: show advice instead of an error, or refuse to go on."""

import contextlib
import threading
from collections.abc import Callable

from django.core.management import CommandError
from django.db import Error, connections
from django.db.migrations.recorder import MigrationRecorder
from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic, connection, database_option
from distcron_app.database.error_kinds import is_missing_migration, unapplied_migrations

# Set once all migrations are applied. It is never cleared, because a new migration arrives only
# with new code, and so with a new process.
known_migrated = threading.Event()

# The numbers of the first and the last step of each migration that replaces several.
_FOLDED = (("0001", "0009"), ("0011", "0017"))


def migration_advice() -> str:
    return _("A migration is pending. Run: %s") % migrate_command()


def render_or_advise(render: Callable[[], str]) -> str:
    """Return ``render()``, or advice to run ``migrate`` if a missing migration makes it fail.

    This is for content in the project's own pages, which a pending migration must not break.
    """
    return attempt(render, migration_advice) if is_pending() else render()


def attempt[T](call: Callable[[], T], fallback: Callable[[], T]) -> T:
    """Return the result of ``call``, or that of ``fallback`` if a migration is missing."""
    try:
        # Use a savepoint inside a transaction, as under ATOMIC_REQUESTS. Without one, PostgreSQL
        # would refuse every query after the error.
        with atomic(writes=False) if connection.in_atomic_block else contextlib.nullcontext():
            return call()
    except Error as error:
        if not is_missing_migration(error):
            raise
        return fallback()


def is_pending() -> bool:
    if not known_migrated.is_set():
        # Ignore an outage here, and leave it to the view to report.
        with contextlib.suppress(Error):
            if unapplied_migrations():
                return True
            known_migrated.set()
    return False


def migrate_command() -> str:
    return f"python manage.py migrate{database_option()}"


def refuse_interrupted_upgrade(using: str) -> None:
    """Refuse to migrate a database that stopped within the steps that one migration now replaces.

    Django would leave that migration out and apply the later ones, so its tables would be missing.
    """
    applied = MigrationRecorder(connections[using]).applied_migrations()
    numbers = {name[:4] for app, name in applied if app == "distcron"}
    for first, last in _FOLDED:
        steps = [number for number in numbers if first <= number <= last]
        if steps and last not in steps:
            message = _(
                "distcron's migrations stopped after %(number)s, and this version cannot continue "
                "from there. Install distcron 0.9.0 and run migrate, then upgrade again."
            )
            raise CommandError(message % {"number": max(steps)})
