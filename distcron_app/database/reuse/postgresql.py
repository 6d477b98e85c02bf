"""Reset PostgreSQL sessions, with psycopg or psycopg2.

A custom setting, such as ``app.tenant``, cannot be reset. Once it has been assigned, even in a
transaction that rolls back, it reads as "" instead of NULL until the session ends. The server does
not list these settings, so they are found in the text of statements and of stored functions. A
false match only costs a new connection.
"""

import math
import re
import select
from collections.abc import Callable, Iterator
from typing import Any

from distcron_app.database.pooler import brief_connection, is_direct, shares_sessions
from distcron_app.database.reuse.session import Session
from distcron_app.runtime.private_apis import has_private

# The steps of DISCARD ALL, spelled out. DISCARD ALL itself cannot share a round trip with other
# statements, and would also drop the cached plans of foreign keys and functions.
_RESET = (
    "RESET ALL; SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; CLOSE ALL; UNLISTEN *; "
    "SELECT pg_catalog.pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES"
)
# Drops only the statements that were prepared with SQL's PREPARE. With prepare_threshold, psycopg
# expects its own prepared statements to remain.
_DEALLOCATE_EXPLICIT = """
DO $$ DECLARE prepared text; BEGIN
  FOR prepared IN SELECT name FROM pg_catalog.pg_prepared_statements WHERE from_sql LOOP
    EXECUTE format('DEALLOCATE %I', prepared);
  END LOOP;
END $$
"""
# A session that has been idle for less than this needs no health check, because it has just
# responded to the reset.
_TRUSTED_SECONDS = 0.5
_NO_TRANSACTION = 0  # PQTRANS_IDLE
_COMMAND_OK = 1  # PGRES_COMMAND_OK
_PROBE_SECONDS = 2
# The settings that a transaction pooler may remember for each client, and apply to its sessions.
_TRACKED_SETTINGS = (
    *("TimeZone", "DateStyle", "IntervalStyle", "client_encoding", "application_name"),
    *("standard_conforming_strings", "default_transaction_read_only", "search_path"),
)

# By the address of a pooler or proxy, whether it shares sessions between its clients.
_is_shared: dict[tuple[str, int, str], bool] = {}
_GAP = r"(?>(?:\s|/\*.{0,200}?\*/|--[^\n]*+)+)"
_PART = r'(?:"[\w$.]++"|[\w$]++)'
# Finds SET, RESET and set_config() in lowercase SQL. The pattern starts with a literal, which keeps
# the search fast in long statements.
_ASSIGNMENT = re.compile(
    rf"""set(?:
        (?<!\wset)_config\b(?:"?\s*\(\s*'(?P<argument>[\w$.]+)'(?:::\w+)?\s*,)?
      | (?:(?<!\wset)|(?<=reset))(?>(?:{_GAP}(?:local|session)\b)?)
        (?:{_GAP}|(?="\w))(?>(?P<name>{_PART}(?:\s*\.\s*{_PART})*)?)(?P<computed>[%'.])?
    )""",
    re.VERBOSE | re.DOTALL,
)
_COMPUTED = "?"

# Reads the functions that may assign a setting, except those of extensions and the built-in ones,
# whose OIDs are below 16384.
_FUNCTIONS = """
SELECT concat_ws(';', prosrc, pg_catalog.pg_get_function_sqlbody(oid),
                 'SET ' || array_to_string(proconfig, ';SET '))
FROM pg_catalog.pg_proc
WHERE oid >= 16384 AND NOT EXISTS (
  SELECT FROM pg_catalog.pg_depend
  WHERE classid = 'pg_catalog.pg_proc'::regclass AND objid = pg_proc.oid AND deptype = 'e'
) AND (prosrc ILIKE '%set%' OR prosqlbody IS NOT NULL OR proconfig IS NOT NULL)
"""
_FUNCTIONS_CACHE_SECONDS = 1.0
_ANY_EMPTY = """
SELECT FROM unnest(%s::text[]) AS name WHERE pg_catalog.current_setting(name, true) = ''
"""
_STATEMENT_METHODS = ("execute", "executemany", "callproc", "stream", "copy", "copy_expert")


class Psycopg2Session(Session):
    driver_attributes: tuple[str, ...] = (
        "isolation_level",
        "readonly",
        "deferrable",
        "cursor_factory",
        "encoding",
        "string_types",
        "notifies",
    )

    _reset_sql = ""

    def __init__(self, raw: Any, params: dict[str, Any], opened_at: float) -> None:
        # Install the watcher before calling the base class. It replaces cursor_factory, whose
        # initial value the base class records.
        self._custom_settings = CustomSettings.of(raw)
        super().__init__(raw, params, opened_at)
        self._at_start = self._tracked()

    def reset(self, connection: Any) -> bool:
        if self.raw.info.transaction_status != _NO_TRANSACTION:
            self.raw.rollback()
        if self.raw.info.transaction_status != _NO_TRANSACTION:
            # The transaction began with a raw BEGIN, which psycopg2 does not notice, so its
            # rollback() did nothing. Do not reuse the session.
            return False
        if not self.raw.autocommit:
            self.raw.autocommit = True
        is_pooled = bool(connection.pool)
        if not is_direct(self.raw):
            # Behind a pooler such as PgBouncer, the reset could reach another client's session.
            # Closing the connection is safe, and ends a session that a proxy keeps for it. If
            # sessions are shared, closing would only undo the settings that the pooler tracks.
            return is_pooled and self._is_shared(connection) and self._tracked() == self._at_start
        if is_pooled and not has_private(connection, "_configure_connection"):
            return False
        self._reset_sql = self._reset_sql or self._build_reset_sql(connection)
        self._execute(self._reset_sql)
        if is_pooled:
            # Restore Django's session settings, which the pool applies only to a new connection.
            connection._configure_connection(self.raw)
        return True

    def has_leftovers(self, now: float) -> bool:
        return super().has_leftovers(now) or (
            is_direct(self.raw) and self._custom_settings.may_exist(self.raw, now)
        )

    def is_alive(self, idle_seconds: float) -> bool:
        try:
            if idle_seconds > _TRUSTED_SECONDS or self._has_input():
                self._execute("UNLISTEN *")  # a ping that has no effect and returns no rows
        except self.raw.Error:
            return False
        return True

    def _is_shared(self, connection: Any) -> bool:
        """Return whether Django's pool connects to a transaction pooler. Each process asks once.

        RDS Proxy, which reports no process id, does not count. It shares a session only until a job
        changes its state, and then keeps it for that connection.
        """
        address = (self.raw.info.host, self.raw.info.port, self.raw.info.dbname)
        if self.raw.info.backend_pid and address not in _is_shared:
            _is_shared[address] = False
            with brief_connection(connection, _PROBE_SECONDS) as other:
                _is_shared[address] = shares_sessions(_reader(self.raw), _reader(other))
        return _is_shared.get(address, False)

    def _tracked(self) -> list[str | None]:
        return [self.raw.info.parameter_status(name) for name in _TRACKED_SETTINGS]

    def _has_input(self) -> bool:
        """Return True if the server has sent something, as it does when it ends a session."""
        poll = select.poll()
        poll.register(self.raw.fileno(), select.POLLIN)
        return bool(poll.poll(0))

    def _build_reset_sql(self, connection: Any) -> str:
        prepares = getattr(self.raw, "prepare_threshold", None) is not None
        statements = [_RESET, _DEALLOCATE_EXPLICIT if prepares else "DEALLOCATE ALL"]
        if zone := connection.timezone_name:
            # Set the time zone now, which saves Django a round trip on the next connect().
            statements.append("SET TIME ZONE '{}'".format(zone.replace("'", "''")))
        return "; ".join(statements)

    def _execute(self, sql: str) -> None:
        with self.raw.cursor() as cursor:
            cursor.execute(sql)


class PsycopgSession(Psycopg2Session):
    # This class uses private attributes, because psycopg has no public way to list handlers or to
    # unregister adapters.
    driver_attributes = (
        "isolation_level",
        "read_only",
        "deferrable",
        "cursor_factory",
        "server_cursor_factory",
        "row_factory",
        "prepare_threshold",
        "_notice_handlers",
        "_notify_handlers",
        "_notifies_backlog",
    )
    # _notifies_backlog is not required, because older versions of psycopg do not have it.
    private_attributes = ("_adapters", "_notice_handlers", "_notify_handlers")

    def __init__(self, raw: Any, params: dict[str, Any], opened_at: float) -> None:
        super().__init__(raw, params, opened_at)
        self._adapters = raw.adapters
        self._restore_adapters()

    def reset(self, connection: Any) -> bool:
        if self.raw.lock.locked():
            return False  # an unfinished stream() or notifies() still holds the lock
        self._restore_adapters()
        return super().reset(connection) and self.raw.pgconn.notifies() is None

    def _restore_adapters(self) -> None:
        # Give the connection a copy-on-write copy of the adapters, so that a job cannot change the
        # originals.
        self.raw._adapters = type(self._adapters)(self._adapters)

    def _execute(self, sql: str) -> None:
        # Call libpq directly. A cursor would release and reacquire the GIL for the result of each
        # statement.
        result = self.raw.pgconn.exec_(sql.encode())
        if result.status != _COMMAND_OK:
            raise self.raw.OperationalError(result.error_message.decode(errors="replace"))


def _reader(raw: Any) -> Callable[[str], Any]:
    return lambda sql: raw.execute(sql, prepare=False).fetchall()


class CustomSettings:
    """Watches the statements of one driver connection, through its ``cursor_factory``."""

    def __init__(self, raw: Any) -> None:
        self._is_assigned = False
        self._in_functions: set[str] = set()
        self._read_at = -math.inf
        self._base = base = raw.cursor_factory
        methods = {name: self._watch(name) for name in _STATEMENT_METHODS if hasattr(base, name)}
        raw.cursor_factory = type(base.__name__, (base,), {"custom_settings": self, **methods})

    @classmethod
    def of(cls, raw: Any) -> CustomSettings:
        """Return the ``CustomSettings`` of a driver connection, creating it on first use.

        It is stored on the connection, so it outlives a checkout from Django's pool.
        """
        return getattr(raw.cursor_factory, "custom_settings", None) or cls(raw)

    def may_exist(self, raw: Any, now: float) -> bool:
        """Return whether the session may have a custom setting. Call this after ``RESET ALL``."""
        if self._is_assigned:
            return True
        if now - self._read_at >= _FUNCTIONS_CACHE_SECONDS:
            sources = self._query(raw, _FUNCTIONS)
            self._in_functions = {name for (text,) in sources for name in _assigned_names(text)}
            self._read_at = now
        if not self._in_functions:
            return False
        return _COMPUTED in self._in_functions or bool(
            self._query(raw, _ANY_EMPTY, [list(self._in_functions)])
        )

    def _query(self, raw: Any, sql: str, params: list[Any] | None = None) -> Any:
        with raw.cursor() as cursor:
            self._base.execute(cursor, sql, params)
            return cursor.fetchall()

    def _watch(self, name: str) -> Callable[..., Any]:
        def method(cursor: Any, /, *args: Any, **kwargs: Any) -> Any:
            if not self._is_assigned:
                statement = args[0] if args else kwargs.get("query")
                self._is_assigned = _may_assign(statement, cursor)
            return getattr(self._base, name)(cursor, *args, **kwargs)

        return method


def _may_assign(statement: Any, cursor: Any) -> bool:
    if hasattr(statement, "as_string"):  # a composed statement from the driver's sql module
        statement = statement.as_string(cursor)
    elif isinstance(statement, bytes):
        statement = statement.decode(errors="replace")
    return not isinstance(statement, str) or any(_assigned_names(statement))


def _assigned_names(sql: str) -> Iterator[str]:
    """Yield the custom settings that the SQL assigns, and ``_COMPUTED`` for an unknown name."""
    sql = sql.lower()
    for match in _ASSIGNMENT.finditer(sql):
        name = match["argument"] or match["name"] or ""
        if match[0] == "set_config" or (match["computed"] and _starts_statement(match)):
            yield _COMPUTED
        elif "." in name:
            yield re.sub(r'["\s]', "", name)


def _starts_statement(match: re.Match[str]) -> bool:
    """Distinguish a SET statement from the SET clause of an UPDATE."""
    before = match.string[max(match.start() - 200, 0) : match.start()]
    return before.removesuffix("re").rstrip()[-1:] in ("", ";", "'", "$")
