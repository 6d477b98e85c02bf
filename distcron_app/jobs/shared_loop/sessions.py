"""Detect whether a run still needs its database session after a synchronous call."""

from __future__ import annotations

import contextlib
import re
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.dispatch import receiver

# Statements and functions that change the session's state. If these lists miss a change, it is lost
# when the connection is reset, so it never reaches another run.
_STATEFUL_COMMAND = re.compile(
    r"\s*(SET\s+(?!LOCAL|TRANSACTION|CONSTRAINTS)|CREATE\s+TEMP|USE|LISTEN|PREPARE|DECLARE|LOCK)",
    re.IGNORECASE,
)
_STATEFUL_FUNCTIONS = ("advisory_lock", "get_lock", "set_config")


class SessionWatcher:
    """Watches one thread's queries for signs that it still needs its database session."""

    def __init__(self) -> None:
        self._changed_aliases: set[str] = set()
        self._cursors: weakref.WeakSet[Any] = weakref.WeakSet()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for connection in _available_connections():
                # Add and remove the wrapper directly. execute_wrapper() removes the last wrapper,
                # which may be one that a connection_created receiver has added since.
                connection.execute_wrappers.append(self)
                stack.callback(connection.execute_wrappers.remove, self)
            yield

    @property
    def is_in_use(self) -> bool:
        """Whether the thread must keep its database session.

        That is so if the thread has changed the session's state, is in a transaction, or still has
        a cursor, as ``aiterator()`` does.
        """
        if self._changed_aliases or self._cursors:
            return True
        return any(
            each.connection is not None and each.autocommit != each.settings_dict["AUTOCOMMIT"]
            for each in connections.all(initialized_only=True)
        )

    def forget(self, alias: str) -> None:
        self._changed_aliases.discard(alias)

    def __call__(
        self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any
    ) -> Any:
        result = execute(sql, params, many, context)
        self._cursors.add(context["cursor"])
        if _changes_session(sql):
            self._changed_aliases.add(context["connection"].alias)
        return result


@receiver(connection_created)
def _ignore_set_up(connection: BaseDatabaseWrapper, **_kwargs: Any) -> None:
    """Ignore the state that the backend and the project's receivers give every connection."""
    for wrapper in connection.execute_wrappers:
        if isinstance(wrapper, SessionWatcher):
            wrapper.forget(connection.alias)


def _available_connections() -> Iterator[BaseDatabaseWrapper]:
    for alias in connections:
        # Skip a database whose driver is not installed, which is possible if no job uses it.
        with contextlib.suppress(ImproperlyConfigured, ImportError):
            yield connections[alias]


def _changes_session(sql: object) -> bool:
    if not isinstance(sql, str) or _STATEFUL_COMMAND.match(sql):
        return True
    lowered = sql.lower()
    return any(name in lowered for name in _STATEFUL_FUNCTIONS)
