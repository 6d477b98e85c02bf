"""Plan a frequent PostgreSQL statement once for each connection.

Planning an update of one row by its key takes longer than executing it.
"""

import itertools
import math
import re
import uuid
import weakref
from collections.abc import Mapping, Sequence
from typing import Any

from django.db import DatabaseError

from distcron_app.database.error_kinds import sqlstate
from distcron_app.database.pooler import is_direct

type Params = Sequence[Any] | Mapping[str, Any]

_PLACEHOLDER = re.compile(r"%(?:\(\w+\))?s")
# The plan is still used after the table has grown, so force it to use the indexes even if the table
# is empty now. These settings are sent in one string with the EXECUTE, so they share its
# transaction and end with it.
_SETTINGS = "SET LOCAL enable_seqscan = off; SET LOCAL plan_cache_mode = force_generic_plan; "
# SQLSTATEs after which the statement is repeated unprepared, because preparing may be the cause:
# the session was reset, a migration has changed the type of a column, or a number is too large for
# the type that its parameter was given.
_PREPARED_ONLY_STATES = ("26000", "0A000", "42804", "42883", "22003")
# Preparing takes two more statements, which pay off only if the connection is used again.
_PREPARE_AFTER = 5

# By driver connection, the SQL that executes each prepared statement, or "" if it was refused.
_calls: weakref.WeakKeyDictionary[Any, dict[str, str]] = weakref.WeakKeyDictionary()
# By driver connection, the number of calls of ``execute_repeated()``.
_counts: weakref.WeakKeyDictionary[Any, float] = weakref.WeakKeyDictionary()


def execute_repeated(cursor: Any, sql: str, params: Params) -> None:
    """Like ``execute_prepared()``, for a project's own connection, which may be used only once.

    The planner's settings stay as they are, so the plan may scan a table that is small.
    """
    connection = cursor.db
    # A test that counts queries must get the same number each time.
    if connection.vendor == "postgresql" and not connection.force_debug_cursor:
        _counts[connection.connection] = count = _counts.get(connection.connection, 0) + 1
        if count > _PREPARE_AFTER:
            execute_prepared(cursor, sql, params, settings="")
            return
    cursor.execute(sql, params)


def execute_prepared(cursor: Any, sql: str, params: Params, *, settings: str = _SETTINGS) -> None:
    """Like ``cursor.execute()``, but use a prepared statement on PostgreSQL if that is safe.

    The statement must find each of its rows by an index, because sequential scans are disabled.
    """
    if not _may_prepare(cursor.db):
        cursor.execute(sql, params)
        return
    calls = _calls.setdefault(cursor.db.connection, {})
    if sql not in calls:
        calls[sql] = _prepare(cursor, sql)
    if not calls[sql]:
        cursor.execute(sql, params)
        return
    try:
        cursor.execute(settings + calls[sql], params)
    except DatabaseError as error:
        if sqlstate(error) not in _PREPARED_ONLY_STATES:
            raise
        del calls[sql]
        # A pool may reset the session after each use, and the server logs each such error.
        _counts[cursor.db.connection] = -math.inf
        cursor.execute(sql, params)
        return
    # Skip the results of the SET statements. psycopg starts at the first result, whereas psycopg2
    # is already at the last.
    while hasattr(cursor, "pgresult") and cursor.nextset():
        pass


def _may_prepare(connection: Any) -> bool:
    """Return whether the connection can safely use a prepared statement.

    It must be in autocommit mode, so that a failed statement can be repeated, and must not go
    through a pooler, so that each statement reaches the same session.
    """
    if connection.vendor != "postgresql" or not connection.get_autocommit():
        return False
    if connection.features.uses_server_side_binding:
        return False  # EXECUTE takes no bound parameters
    with connection.wrap_database_errors:
        return is_direct(connection.connection)


def _prepare(cursor: Any, sql: str) -> str:
    """Prepare the statement, and return SQL that executes it with the same parameters.

    Return "" if that is refused, as it is by some poolers whose process id has matched by chance.
    """
    # The name is unique, because such a pooler may also share the session with other processes.
    name, positions = f"distcron_{uuid.uuid4().hex}", itertools.count(1)
    body = _PLACEHOLDER.sub(lambda _match: f"${next(positions)}", sql)
    try:
        cursor.execute(f"PREPARE {name} AS {body}")
    except DatabaseError:
        if cursor.db.connection.closed:
            raise
        return ""
    return f"EXECUTE {name}({', '.join(_PLACEHOLDER.findall(sql))})"
