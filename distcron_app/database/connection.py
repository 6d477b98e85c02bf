"""The alias, connection and transactions of the database that has distcron's tables.

Use these instead of Django's ``connection``, ``atomic()`` and ``on_commit()``, which use the
``default`` database. A transaction on the wrong database raises no error and protects nothing, so
ruff bans Django's names.
"""

import bisect
import contextlib
import contextvars
import functools
import os
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, cast

from django.apps import apps
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, transaction  # noqa: TID251
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import ConnectionRouter


class _Connection:
    """A proxy like ``django.db.connection``, which looks up distcron's alias on each use."""

    def __getattr__(self, name: str) -> Any:
        return getattr(connections[db_alias()], name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(connections[db_alias()], name, value)

    def __delattr__(self, name: str) -> None:
        delattr(connections[db_alias()], name)


connection = cast("BaseDatabaseWrapper", _Connection())


def db_alias() -> str:
    """Return the alias of distcron's tables, or ``default`` while the models are loading."""
    return _ask_routers("distcron.Schedule") if apps.models_ready else DEFAULT_DB_ALIAS


def is_separate() -> bool:
    """Return whether a router has moved distcron's tables out of the ``default`` database."""
    return db_alias() != DEFAULT_DB_ALIAS


def other_alias(label: str) -> str | None:
    """Return the alias of the model ``label`` if it is not in distcron's separate database.

    Return None if the model shares that database, or if distcron's tables are in ``default``.
    """
    if is_separate() and (alias := _ask_routers(label)) != db_alias():
        return alias
    return None


def database_option() -> str:
    """Return " --database ALIAS" for commands in hints, or "" for the default database."""
    return f" --database {shlex.quote(db_alias())}" if is_separate() else ""


def atomic(
    using: str | None = None, *, savepoint: bool = True, durable: bool = False, writes: bool = True
) -> Any:
    """Return an atomic block on distcron's database.

    Avoid using it as a decorator, which would choose the database at import time. On SQLite, the
    block first waits for the write lock, unless ``writes`` is False.
    """
    alias = using or db_alias()
    block = transaction.atomic(alias, savepoint, durable)
    return _reserving(block, alias) if writes and connections[alias].vendor == "sqlite" else block


@contextlib.contextmanager
def _reserving(block: transaction.Atomic, alias: str) -> Iterator[None]:
    with block:
        reserve_write(alias)
        yield


def reserve_write(using: str | None = None) -> None:
    """On SQLite, take the write lock for the current transaction, waiting if necessary.

    Call this before the first read. A transaction that has already read cannot wait for the lock,
    and fails at once if another connection is writing.
    """
    wrapper = connections[using or db_alias()]
    driver = wrapper.connection
    if wrapper.vendor != "sqlite" or driver is None or not driver.in_transaction:
        return
    try:
        # A DELETE that matches nothing takes the lock. Send it through the driver's connection, so
        # that it does not appear in the project's query counts and logs.
        with wrapper.wrap_database_errors:
            driver.execute("DELETE FROM sqlite_sequence WHERE 0")
    except OperationalError as error:
        # Ignore any error but a lock timeout: a read-only database has no write lock, and an empty
        # one lacks this table.
        if "locked" in str(error):
            raise


def database_name() -> str:
    """Return a name that distinguishes distcron's database from others on this host."""
    name = str(connection.settings_dict["NAME"])
    return os.path.realpath(name) if connection.vendor == "sqlite" else name


def on_commit(
    callback: Callable[[], object], using: str | None = None, *, robust: bool = False
) -> None:
    """Call ``callback`` after the current transaction commits, or now if there is none."""
    transaction.on_commit(callback, using or db_alias(), robust)


class _First(functools.partial[object]):
    """A callback of ``on_commit_first()``."""


def on_commit_first(callback: Callable[[], object], using: str | None = None) -> None:
    """Like ``on_commit()``, but go before its callbacks, because one that raises drops the rest."""
    wrapper: Any = connections[using or db_alias()]
    on_commit(_First(callback), using)
    # A TestCase finds the callbacks to capture by their position.
    if wrapper.in_atomic_block and not is_in_test_case(wrapper):
        entries = wrapper.run_on_commit
        entry = entries.pop()
        bisect.insort(entries, entry, key=lambda each: not isinstance(each[1], _First))


def is_in_test_case(wrapper: Any) -> bool:
    """Return whether a connection is in the transaction of a ``TestCase``, which never commits."""
    return any(getattr(each, "_from_testcase", False) for each in wrapper.atomic_blocks)


@functools.cache
def _ask_routers(label: str) -> str:
    """Return a model's write database, or ``default`` if the routers give no usable answer.

    The system checks report such routers.
    """
    # Ask new router instances, in an empty context, so that the question has no side effects. Some
    # routers remember a call to db_for_write(), and then send all reads to the primary.
    try:
        alias = contextvars.Context().run(ConnectionRouter().db_for_write, apps.get_model(label))
    except Exception:  # noqa: BLE001 - a router may work only during a request
        return DEFAULT_DB_ALIAS
    return alias if alias == DEFAULT_DB_ALIAS or alias in connections else DEFAULT_DB_ALIAS


def _on_setting_changed(*, setting: str, **_kwargs: object) -> None:
    if setting == "DATABASE_ROUTERS":
        _ask_routers.cache_clear()


setting_changed.connect(_on_setting_changed)


@contextlib.contextmanager
def wrapped(
    targets: Iterable[Any], wrapper: Callable[..., Any], *, inner: bool = False
) -> Iterator[None]:
    """Give the connections an execute wrapper for the block, outermost unless ``inner`` is set.

    An inner wrapper sees the SQL as a project's own wrappers have changed it.
    On exit, Django's ``execute_wrapper()`` removes whichever wrapper was added last. That may be a
    different one, such as one that a ``connection_created`` receiver has added since.
    """
    with contextlib.ExitStack() as stack:
        for each in targets:
            each.execute_wrappers.insert(len(each.execute_wrappers) if inner else 0, wrapper)
            stack.callback(each.execute_wrappers.remove, wrapper)
        yield


def connection_pool_sizes() -> dict[int, str]:
    """Return the ``max_size`` of each of Django's connection pools that has one, with its alias."""
    sizes = {}
    for alias, database in connections.settings.items():
        pool = database["OPTIONS"].get("pool")
        if isinstance(pool, Mapping) and pool.get("max_size"):
            sizes[pool["max_size"]] = alias
    return sizes
