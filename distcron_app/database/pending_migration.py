"""Show advice instead of an error if ``migrate`` has yet to create a table or column."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import TypeVar

from django.db import Error
from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic, connection, database_option
from distcron_app.database.error_kinds import is_missing_migration, unapplied_migrations

_T = TypeVar("_T")

# Set once all migrations are applied. It is never cleared, because a new migration arrives only
# with new code, and so with a new process.
known_migrated = threading.Event()


def migration_advice() -> str:
    return _("A migration is pending. Run: %s") % migrate_command()


def render_or_advise(render: Callable[[], str]) -> str:
    """Return ``render()``, or advice to run ``migrate`` if a missing migration makes it fail.

    This is for content in the project's own pages, which a pending migration must not break.
    """
    return attempt(render, migration_advice) if is_pending() else render()


def attempt(call: Callable[[], _T], fallback: Callable[[], _T]) -> _T:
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
