"""A database lock on the connection that a job writes through.

If the connection is lost, the server drops the lock and the uncommitted writes together, so the
next holder knows that the previous one cannot commit later. The ``database`` backend cannot
guarantee this: its lock is in a separate session, which may end while the job continues.
"""

from __future__ import annotations

from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from distcron_app.locks.advisory import session_locks


class TransactionLock:
    """A lock in the session of ``connection``. Its key is distinct from those of other locks.

    PostgreSQL releases it when the transaction ends, so it also works behind transaction poolers.
    MariaDB and MySQL release it on ``free()`` or when the session ends. Other databases are not
    supported.
    """

    def __init__(self, connection: BaseDatabaseWrapper, namespace: str, name: str) -> None:
        self._connection = connection
        self._key = self._make_key(namespace, name)

    def try_take(self) -> bool:
        """Try to acquire the lock. Call it inside the transaction. May raise DatabaseError."""
        if self._connection.vendor == "postgresql":
            return bool(self._fetch_value("SELECT pg_try_advisory_xact_lock(%s::bigint)"))
        return bool(self._fetch_value("SELECT GET_LOCK(%s, 0)"))

    def free(self) -> None:
        """Release the lock after the transaction has ended. May raise DatabaseError."""
        if self._connection.vendor == "mysql" and self._connection.connection is not None:
            self._fetch_value("SELECT RELEASE_LOCK(%s)")

    def _make_key(self, namespace: str, name: str) -> Any:
        key = session_locks(self._connection.alias, namespace).key(f"effects:{name}")
        # A PostgreSQL key is (is_schedule, number), and only the number is needed here.
        return key[1] if isinstance(key, tuple) else key

    def _fetch_value(self, sql: str) -> Any:
        with self._connection.cursor() as cursor:
            cursor.execute(sql, [self._key])
            return cursor.fetchone()[0]
