"""A base class for migrations that do not block running nodes.

While a schema change waits for a table lock, every later query of that table waits behind it. One
long reader, such as a backup, would stop all runs. These migrations therefore wait only briefly for
the lock, and then retry.
"""

import contextlib
import functools
import re
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from django.db import DatabaseError, Error, migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.database.connection import atomic
from distcron_app.database.error_kinds import is_deadlock, is_lock_timeout

_PAUSE_SECONDS = 3.0
_ATTEMPTS_PER_MESSAGE = 10
_POSTGRESQL_SETTINGS = {
    # Keep this shorter than a node's own lock timeout, so that the node's queries are delayed but
    # do not fail.
    "lock_timeout": "500ms",
    # Disable this timeout. The pauses between retries happen inside Django's transaction, and the
    # server would end the session as idle.
    "idle_in_transaction_session_timeout": "0",
}
_MYSQL_SETTINGS = {"lock_wait_timeout": 1}  # the lowest value that MySQL accepts
_SCHEMA_CHANGE = re.compile(r"\s*(ALTER|CREATE|DROP|RENAME|TRUNCATE)\b", re.IGNORECASE)

_POSTGRESQL_SESSIONS = """
SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND pid IN (
    SELECT l.pid FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
    WHERE l.granted AND c.relname::text = ANY (%s) AND pg_table_is_visible(c.oid))
ORDER BY xact_start NULLS FIRST LIMIT 5
"""
# List the oldest transactions, because MariaDB does not show the holders of a table lock by
# default.
_MYSQL_SESSIONS = """
SELECT trx_mysql_thread_id FROM information_schema.innodb_trx
WHERE trx_mysql_thread_id <> 0 ORDER BY trx_started LIMIT 5
"""


class YieldingMigration(migrations.Migration):
    """A migration that waits only briefly for a table lock, and retries until it gets it.

    The migration must be atomic.
    """

    def apply(
        self,
        project_state: ProjectState,
        schema_editor: BaseDatabaseSchemaEditor,
        collect_sql: bool = False,
    ) -> ProjectState:
        return self._run(super().apply, project_state, schema_editor, collect_sql)

    def unapply(
        self,
        project_state: ProjectState,
        schema_editor: BaseDatabaseSchemaEditor,
        collect_sql: bool = False,
    ) -> ProjectState:
        return self._run(super().unapply, project_state, schema_editor, collect_sql)

    def _run(
        self, step: Callable[..., ProjectState], state: ProjectState, editor: Any, collect_sql: bool
    ) -> ProjectState:
        connection = editor.connection
        if collect_sql or connection.vendor not in ("postgresql", "mysql"):
            return step(state, editor, collect_sql)

        def migrate() -> ProjectState:
            editor.deferred_sql.clear()  # drop the statements that a failed attempt left
            new_state = step(state.clone(), editor)
            # Create the deferred indexes and constraints now. Django would do so after this method
            # returns, without the lock timeout.
            while editor.deferred_sql:
                editor.execute(editor.deferred_sql.pop(0), None)
            return new_state

        retrier = _Retrier(str(self), connection)
        with connection.execute_wrapper(retrier.execute):
            if connection.vendor == "mysql":
                return migrate()
            # On PostgreSQL, retry the whole migration. Rolling it back also releases the locks that
            # its earlier statements took.
            attempt: Callable[[], ProjectState] = atomic(connection.alias)(migrate)
            return retrier.retry(attempt, _POSTGRESQL_SETTINGS)


class AddMissingIndex(migrations.AddIndex):
    """Adds an index unless it exists.

    ``--fake-initial`` cannot skip an existing index, because it recognizes only tables and columns.
    """

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        model = to_state.apps.get_model(app_label, self.model_name)
        connection = schema_editor.connection
        if not schema_editor.collect_sql and self.allow_migrate_model(connection.alias, model):
            with connection.cursor() as cursor:
                existing = connection.introspection.get_constraints(cursor, model._meta.db_table)
            if self.index.name in existing:
                return
        super().database_forwards(app_label, schema_editor, from_state, to_state)


class _Retrier:
    """Repeats the parts of one migration that did not get their lock."""

    def __init__(self, name: str, connection: Any) -> None:
        self._name = name
        self._connection = connection
        self._failed_sql = ""

    def execute(self, execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        """Execute a statement, and on MySQL retry it if it is a schema change.

        MySQL commits each schema change, so the migration cannot be retried as a whole.
        """
        run = functools.partial(self._execute_once, execute, sql, *arguments)
        if self._connection.vendor == "mysql" and _SCHEMA_CHANGE.match(str(sql)):
            return self.retry(run, _MYSQL_SETTINGS)
        return run()

    def retry[T](self, attempt: Callable[[], T], settings: Mapping[str, object]) -> T:
        failures = 0
        with contextlib.ExitStack() as stack:
            for name, value in settings.items():
                stack.enter_context(_setting(self._connection, name, value))
            while True:
                try:
                    return attempt()
                except DatabaseError as error:
                    if not (is_lock_timeout(error) or is_deadlock(error)):
                        raise
                if failures % _ATTEMPTS_PER_MESSAGE == 0:
                    self._report()
                failures += 1
                Clock().wait(threading.Event(), _PAUSE_SECONDS)

    def _execute_once(self, execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        try:
            return execute(sql, *arguments)
        except DatabaseError:
            self._failed_sql = str(sql)
            raise

    def _report(self) -> None:
        words = set(re.findall(r"\w+", self._failed_sql))
        tables = sorted(words.intersection(self._connection.introspection.table_names()))
        text = _(
            "%(migration)s is waiting for another transaction to release %(tables)s, and will "
            "keep trying. Runs continue."
        ) % {"migration": self._name, "tables": ", ".join(tables) or f"({self._failed_sql})"}
        if sessions := _oldest_sessions(self._connection, tables):
            text += " " + _("Database sessions to check: %s.") % ", ".join(sessions)
        # Write to stderr, because a project may send its logs elsewhere. Start with a line break,
        # because Django's "Applying..." line is still unfinished.
        sys.stderr.write(f"\n  {text}\n")


@contextlib.contextmanager
def _setting(connection: Any, name: str, value: object) -> Iterator[None]:
    """Change a setting for the block. On PostgreSQL it is local, and so safe behind a pooler."""
    read, write = {
        "postgresql": (f"SHOW {name}", f"SELECT set_config('{name}', %s, true)"),
        "mysql": (f"SELECT @@SESSION.{name}", f"SET SESSION {name} = %s"),
    }[connection.vendor]
    with connection.cursor() as cursor:
        cursor.execute(read)
        previous = cursor.fetchone()
        cursor.execute(write, [value])
    try:
        yield
    finally:
        # If the connection was lost, the setting is gone with it. Ignore the failure to restore it,
        # so that the original error is reported.
        with contextlib.suppress(Error), connection.cursor() as cursor:
            cursor.execute(write, previous)


def _oldest_sessions(connection: Any, tables: list[str]) -> list[str]:
    """Return the ids of the sessions that may hold the lock, if this user may list them."""
    try:
        with atomic(connection.alias), connection.cursor() as cursor:
            if connection.vendor == "mysql":
                cursor.execute(_MYSQL_SESSIONS)
            else:
                cursor.execute("SELECT pg_stat_clear_snapshot()")
                cursor.execute(_POSTGRESQL_SESSIONS, [tables])
            return [str(session) for (session,) in cursor.fetchall()]
    except DatabaseError:
        return []
