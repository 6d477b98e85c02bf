"""Detect custom settings, such as ``app.tenant``, on a PostgreSQL connection.

Once such a setting has been assigned, even in a transaction that rolls back, it reads as "" instead
of NULL until the session ends. The server does not list these settings, so they are found in the
text of statements and of stored functions. A false match only costs a new connection.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator
from typing import Any

# Use atomic groups here, because Python 3.11.2 matches a group with a possessive quantifier
# incorrectly.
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
