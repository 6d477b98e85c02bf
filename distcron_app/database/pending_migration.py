"""Replace the errors of tables or columns that ``migrate`` has yet to create with advice."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import TypeVar

from django.db import Error
from django.utils.translation import gettext as _

from distcron_app.database.error_kinds import is_missing_migration, unapplied_migrations
from distcron_app.db import atomic, connection, database_option

_T = TypeVar("_T")

# Only new code, and so only a new process, brings another migration.
known_migrated = threading.Event()


def migration_advice() -> str:
    return _("A migration is pending. Run: %s") % migrate_command()


def render_or_advise(render: Callable[[], str]) -> str:
    """Render a part of the project's own page, which a pending migration must not break."""
    return attempt(render, migration_advice) if is_pending() else render()


def attempt(call: Callable[[], _T], fallback: Callable[[], _T]) -> _T:
    """Return the result of ``call``, or that of ``fallback`` if a migration is missing."""
    try:
        # Under ATOMIC_REQUESTS, PostgreSQL would refuse every query after the error.
        with atomic(writes=False) if connection.in_atomic_block else contextlib.nullcontext():
            return call()
    except Error as error:
        if not is_missing_migration(error):
            raise
        return fallback()


def is_pending() -> bool:
    if not known_migrated.is_set():
        with contextlib.suppress(Error):  # The view reports an outage in its own way.
            if unapplied_migrations():
                return True
            known_migrated.set()
    return False


def migrate_command() -> str:
    return f"python manage.py migrate{database_option()}"
