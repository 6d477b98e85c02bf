"""Tell outages, contention and missing migrations apart from other database errors.

The exception class is not enough: the MySQL and SQLite drivers raise OperationalError for
invalid SQL as well as for a lost connection. Error codes decide, since servers translate
their messages.
"""

import logging
import pkgutil
import sqlite3
from pathlib import Path

from django.apps import apps
from django.conf import settings
from django.db import Error, InterfaceError, OperationalError, connections
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.recorder import MigrationRecorder
from django.utils.translation import gettext as _

from distcron_app.database.connection import database_option, db_alias

# The SQLSTATE prefixes of an outage: connection, authentication, unknown database, too many
# connections, shutdown, and session ended by a timeout.
_POSTGRESQL_OUTAGE = ("08", "28", "3D", "53300", "57P", "25P03", "25P04")
# Serialization failure, deadlock, lock timeout, statement timeout.
_POSTGRESQL_CONTENTION = ("40001", "40P01", "55P03", "57014")
_POSTGRESQL_UNDEFINED = ("42P01", "42703")  # undefined table, undefined column
_POSTGRESQL_READ_ONLY = "25006"
# Read-only, out of disk space or memory (class 53), and I/O errors (class 58).
_POSTGRESQL_UNWRITABLE = (_POSTGRESQL_READ_ONLY, "53", "58")
# The session's transaction or prepared statements are broken; a new session helps.
_POSTGRESQL_SESSION = ("25", "26", "42P05", "XX000")

# A failure to connect has no SQLSTATE, so these parts of the messages of PostgreSQL and PgBouncer
# show that they allow no more connections.
_POSTGRESQL_FULL = (
    "too many clients",
    "too many connections",
    "connection slots",
    "no more connections",
)

_MYSQL_FULL = {1040, 1203, 1226}  # too many connections
_MYSQL_OUTAGE = {
    *_MYSQL_FULL,
    *(1042, 1043, 1044, 1045, 1049, 1129, 1130, 1698),  # login refused
    *(1047, 1053, 1927, 3032, 3169, 4031),  # not ready, shutting down, session ended
    *(1152, 1158, 1159, 1160, 1161, 1184),  # network error seen by the server
    # network error seen by the client
    *(2001, 2002, 2003, 2004, 2005, 2006, 2012, 2013, 2026, 2055),
}
# Lock timeout, deadlock, statement timeout (MariaDB, MySQL), NOWAIT.
_MYSQL_CONTENTION = {1205, 1213, 1969, 3024, 3572}
_MYSQL_UNDEFINED = {1146, 1054}  # undefined table, undefined column
_MYSQL_READ_ONLY = {1036, 1290, 1792, 1836}
_MYSQL_UNWRITABLE = {
    *_MYSQL_READ_ONLY,
    *(3, 1021, 1026, 1030, 1037, 1041, 1114),  # out of disk space or memory, I/O error
}

_SQLITE_OUTAGE = {sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_IOERR}
_SQLITE_CONTENTION = {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}
_SQLITE_UNWRITABLE = {sqlite3.SQLITE_READONLY, sqlite3.SQLITE_FULL, sqlite3.SQLITE_NOMEM}
# SQLite has no error code for a missing table or column, so match the messages. It does not
# translate them.
_SQLITE_UNDEFINED = ("no such table", "no such column", "has no column named")


def is_outage(error: BaseException) -> bool:
    """Return True if the connection could not be opened or was lost. Runs no query."""
    if state := sqlstate(error):
        return state.startswith(_POSTGRESQL_OUTAGE)
    if code := _mysql_code(error):
        return code in _MYSQL_OUTAGE
    if code := _sqlite_code(error):
        return code in _SQLITE_OUTAGE
    # An error without a code did not come from a server, so these classes mean that the connection
    # failed.
    return isinstance(error, OperationalError | InterfaceError)


def is_server_full(error: BaseException) -> bool:
    """Return True if a driver could not connect, because the server allows no more connections."""
    code = error.args[0] if error.args else None
    return (
        code in _MYSQL_FULL
        if isinstance(code, int)
        else any(text in str(error) for text in _POSTGRESQL_FULL)
    )


def is_read_only(error: BaseException) -> bool:
    """Return True if a write failed because the server is read-only, such as a standby."""
    return sqlstate(error) == _POSTGRESQL_READ_ONLY or _mysql_code(error) in _MYSQL_READ_ONLY


def is_unwritable(error: BaseException) -> bool:
    """Return True if the server accepts no writes for now: it is read-only or out of resources."""
    return (
        sqlstate(error).startswith(_POSTGRESQL_UNWRITABLE)
        or _mysql_code(error) in _MYSQL_UNWRITABLE
        or _sqlite_code(error) in _SQLITE_UNWRITABLE
    )


def is_rejection(error: BaseException) -> bool:
    """Return True if the error is caused by the statement or its data.

    Repeating the statement would fail again, but other rows may be accepted.
    """
    return not (
        is_outage(error)
        or is_contention(error)
        or is_unwritable(error)
        or _is_undefined(error)
        or sqlstate(error).startswith(_POSTGRESQL_SESSION)
    )


def is_contention(error: BaseException) -> bool:
    """Return True for a deadlock or a lock or statement timeout: a retry may succeed."""
    return (
        sqlstate(error) in _POSTGRESQL_CONTENTION
        or _mysql_code(error) in _MYSQL_CONTENTION
        or _sqlite_code(error) in _SQLITE_CONTENTION
    )


def is_deadlock(error: BaseException) -> bool:
    """Return True if the database ended the transaction to resolve a deadlock."""
    return sqlstate(error) == "40P01" or _mysql_code(error) == 1213


def is_lock_timeout(error: BaseException) -> bool:
    """Return True if a statement gave up waiting for a row or table lock."""
    return sqlstate(error) == "55P03" or _mysql_code(error) == 1205


def is_missing_migration(error: BaseException) -> bool:
    """Return True if a table or column is missing and ``migrate`` has something to apply.

    For such errors only, this reads the migration history.
    """
    try:
        return _is_undefined(error) and bool(unapplied_migrations())
    except Error:
        return False


def unapplied_migrations() -> list[str]:
    """Return the names of the migrations that the app still needs."""
    if _has_newest_migration():
        return []
    executor = MigrationExecutor(connections[db_alias()])
    plan = executor.migration_plan(executor.loader.graph.leaf_nodes("distcron"))
    return [migration.name for migration, _backwards in plan]


def _has_newest_migration() -> bool:
    """Return whether the app's newest migration file is recorded as applied.

    This shortcut avoids building a plan, which imports the migrations of all the project's apps.
    """
    recorder = MigrationRecorder(connections[db_alias()])
    if "distcron" in settings.MIGRATION_MODULES or not recorder.has_table():
        return False
    directory = Path(apps.get_app_config("distcron").path, "migrations")
    names = [module.name for module in pkgutil.iter_modules([str(directory)])]
    newest = max((name for name in names if name[0].isdigit()), default="")
    return recorder.migration_qs.filter(app="distcron", name=newest).exists()


def describe_failure(error: BaseException) -> str:
    """Return one translated line with the kind of failure and the driver's message."""
    cause = str(error).strip().partition("\n")[0]
    if is_outage(error):
        return _("Database unreachable: %s") % cause
    if is_contention(error):
        return _("Database busy: %s") % cause
    if is_missing_migration(error):
        return (
            _("Unapplied migrations: %s. Run: python manage.py migrate") % cause + database_option()
        )
    return _("SQL error: %s") % cause


def is_sqlite_locked(error: BaseException) -> bool:
    """Return whether the error is SQLite's "database is locked"."""
    return _sqlite_code(error) == sqlite3.SQLITE_BUSY


def lock_advice(error: BaseException) -> str:
    """Return what to do if SQLite's write lock is never released, or "" for any other error."""
    if not is_sqlite_locked(error):
        return ""
    return _(
        "On SQLite, a job that hangs inside a transaction blocks all writes, including its "
        "cancellation. If this persists, restart the node. Then give the job a timeout, or give "
        "distcron a separate database."
    )


def sqlstate(error: BaseException) -> str:
    """Return PostgreSQL's error code, from psycopg or psycopg2, or an empty string."""
    diagnostics = getattr(error.__cause__ or error, "diag", None)
    return getattr(diagnostics, "sqlstate", None) or ""


def _is_undefined(error: BaseException) -> bool:
    return (
        sqlstate(error) in _POSTGRESQL_UNDEFINED
        or _mysql_code(error) in _MYSQL_UNDEFINED
        or (bool(_sqlite_code(error)) and any(text in str(error) for text in _SQLITE_UNDEFINED))
    )


def _mysql_code(error: BaseException) -> int:
    code = error.args[0] if isinstance(error, Error) and error.args else None
    return code if isinstance(code, int) else 0


def _sqlite_code(error: BaseException) -> int:
    # The low byte of an extended result code is the primary code.
    return int(getattr(error.__cause__ or error, "sqlite_errorcode", 0)) & 0xFF


def log_failure(logger: logging.Logger, outage_event: str, error: BaseException) -> None:
    """Log a warning for an outage or contention, and a traceback for any other error.

    ``outage_event`` is the event name in the warning about an outage.
    """
    if is_outage(error):
        logger.warning("%s error=%s", outage_event, error)
    elif is_contention(error):
        logger.warning("database_busy error=%s", error)
    else:
        logger.error("database_error error=%s", error, exc_info=error)
