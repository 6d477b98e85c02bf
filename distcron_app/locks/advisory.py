"""SQL for session-level locks in PostgreSQL and MariaDB/MySQL.

In both, locks are reentrant and end with their session. The caller must track which ones it holds.
"""

import abc
import hashlib
import itertools
import re
from collections.abc import Collection, Iterator
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import schedule_id_of, schedule_lock_name
from distcron_app.locks.session import APPLICATION, BACKEND, LockSession

# How long a forced release waits for the holder's session to terminate.
_TERMINATE_SECONDS = 2
_NOT_TERMINATED = f"the session did not terminate within {_TERMINATE_SECONDS} s"


class SessionLocks[Key](abc.ABC):
    """The SQL for one namespace's session locks. A ``Key`` is the server's id for a lock name.

    If two names collide on a key, their holders only wait for each other unnecessarily. Methods
    that take a session raise the same errors as ``LockSession.query()``.
    """

    @abc.abstractmethod
    def key(self, name: str) -> Key:
        """Return the server's identifier for a lock name."""

    @abc.abstractmethod
    def name(self, key: Key) -> str:
        """Return the name for a key, or "#" and its number if this process has not seen it."""

    @abc.abstractmethod
    def prepare(self, session: LockSession) -> None:
        """Configure a new session so that it ends when its client dies, but not when it is idle."""

    @abc.abstractmethod
    def acquire(self, session: LockSession, keys: Collection[Key]) -> set[Key]:
        """Acquire the free locks and return their keys. Raise SessionMoved behind a pooler."""

    @abc.abstractmethod
    def held(self, session: LockSession, keys: Collection[Key]) -> set[Key]:
        """Return which of the keys the session holds; raise SessionMoved behind a pool."""

    @abc.abstractmethod
    def release(self, session: LockSession, keys: Collection[Key]) -> set[Key]:
        """Release the locks, and return the keys that the session held."""

    @abc.abstractmethod
    def holders(self, session: LockSession, keys: Collection[Key]) -> dict[Key, str]:
        """Describe the holder of each key that is held by any session."""

    @abc.abstractmethod
    def all_holders(self, session: LockSession) -> dict[Key, str]:
        """Return the holders of all locks of the namespace that the server can list."""

    @abc.abstractmethod
    def terminate_holder(self, session: LockSession, key: Key) -> bool:
        """Terminate the other session that holds the key, and return whether there was one.

        Raise LockUnavailable if that session is still alive after 2 s.
        """


# A key is (is_schedule, number). The number is a schedule's id, or else a signed 64-bit hash of the
# name.
_AdvisoryKey = tuple[bool, int]
# Each session takes a shared lock with this number, which marks it as a member of the namespace. It
# cannot be a schedule's id.
_NAMESPACE_MARK = 0xFFFF_FFFF
_MAX_CACHED_NAMES = 10_000

# Turn on the server's own keepalives, so that it detects a dead client host within 20 s; the
# client's keepalives do not help with that. Turn off the timeout for idle sessions.
_PREPARE = """
SELECT set_config('statement_timeout', '3s', false),
       set_config('idle_session_timeout', '0', false),
       set_config('tcp_keepalives_idle', '5', false),
       set_config('tcp_keepalives_interval', '5', false),
       set_config('tcp_keepalives_count', '3', false),
       set_config('tcp_user_timeout', '20000', false),
       pg_try_advisory_lock_shared(%s::int, -1),
       pg_is_in_recovery()
"""
# Do not add WHERE, ORDER BY or LIMIT. Without them, the lock functions in the select list run
# exactly once per row.
_ACQUIRE = """
SELECT wanted.paired, wanted.number, pg_backend_pid(),
       CASE WHEN wanted.paired THEN pg_try_advisory_lock(%s::int, wanted.number::int)
            ELSE pg_try_advisory_lock(wanted.number) END
FROM unnest(%s::bool[], %s::bigint[]) AS wanted (paired, number)
"""
_RELEASE = """
SELECT given.paired, given.number, pg_backend_pid(),
       CASE WHEN given.paired THEN pg_advisory_unlock(%s::int, given.number::int)
            ELSE pg_advisory_unlock(given.number) END
FROM unnest(%s::bool[], %s::bigint[]) AS given (paired, number)
"""
# objsubid is 2 for two-integer locks and 1 for bigint locks, whose upper half is in classid.
# classid and objid are unsigned.
_LOCKS = """
FROM pg_locks AS lock
WHERE lock.locktype = 'advisory' AND lock.granted
  AND lock.database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""
_HELD = f"""
SELECT lock.objsubid, lock.classid::bigint, lock.objid::bigint, pg_backend_pid() {_LOCKS}
  AND lock.pid = pg_backend_pid()
"""
_LISTED = f"""
SELECT lock.objsubid, lock.classid::bigint, lock.objid::bigint, lock.pid,
       (SELECT ARRAY[activity.application_name, activity.usename::text,
                     host(activity.client_addr)]
        FROM pg_stat_activity AS activity WHERE activity.pid = lock.pid)
{_LOCKS} AND (lock.objsubid = 1 OR lock.classid::bigint = %s)
"""  # noqa: S608
_TERMINATE = f"""
SELECT pg_terminate_backend(lock.pid, {_TERMINATE_SECONDS * 1000}) {_LOCKS}
  AND lock.pid <> pg_backend_pid()
  AND lock.objsubid = %s AND lock.classid::bigint = %s AND lock.objid::bigint = %s
"""


class _PostgreSQLLocks(SessionLocks[_AdvisoryKey]):
    """PostgreSQL advisory locks.

    A schedule's lock uses a two-integer key that contains its id, so the name can be recovered from
    the key. Other names are hashed.
    """

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._class_id = _hash(namespace, size=4) & 0x7FFF_FFFF
        self._names: dict[int, str] = {}

    def key(self, name: str) -> _AdvisoryKey:
        schedule_id = schedule_id_of(name)
        if schedule_id is not None and schedule_id < 2**31:
            return True, schedule_id
        if re.fullmatch("#[0-9a-f]{16}", name):
            return False, _signed(int(name[1:], 16))
        hashed = _signed(_hash(f"{self._namespace}\0{name}", size=8))
        if len(self._names) >= _MAX_CACHED_NAMES:
            self._names.clear()
        self._names[hashed] = name
        return False, hashed

    def name(self, key: _AdvisoryKey) -> str:
        is_schedule, number = key
        if is_schedule:
            return schedule_lock_name(number)
        return self._names.get(number, f"#{number % 2**64:016x}")

    def prepare(self, session: LockSession) -> None:
        ((*_, is_standby),) = session.query(_PREPARE, [self._class_id])
        if is_standby:
            session.close()
            # Refuse a standby, because it does not share locks with its primary.
            raise LockUnavailable(BACKEND, "connected to a standby, not to the primary")

    def acquire(self, session: LockSession, keys: Collection[_AdvisoryKey]) -> set[_AdvisoryKey]:
        return self._run_per_key(session, _ACQUIRE, keys)

    def release(self, session: LockSession, keys: Collection[_AdvisoryKey]) -> set[_AdvisoryKey]:
        return self._run_per_key(session, _RELEASE, keys)

    def held(self, session: LockSession, keys: Collection[_AdvisoryKey]) -> set[_AdvisoryKey]:
        held_keys: set[_AdvisoryKey] = set()
        for *columns, session_id in session.query(_HELD):
            session.require_same(session_id)
            held_keys.add(_key_from_row(*columns))
        return held_keys.intersection(keys)

    def holders(
        self, session: LockSession, keys: Collection[_AdvisoryKey]
    ) -> dict[_AdvisoryKey, str]:
        return {key: note for key, _, note in self._list_locks(session) if key in keys}

    def all_holders(self, session: LockSession) -> dict[_AdvisoryKey, str]:
        locks = self._list_locks(session)
        # A bigint lock may belong to any application, so list only those of sessions that hold this
        # namespace's _NAMESPACE_MARK lock.
        members = {owner for key, owner, _ in locks if key == (True, _NAMESPACE_MARK)}
        return {
            (paired, number): note
            for (paired, number), owner, note in locks
            if (number != _NAMESPACE_MARK if paired else owner in members)
        }

    def terminate_holder(self, session: LockSession, key: _AdvisoryKey) -> bool:
        paired, number = key
        columns = [2, self._class_id, number] if paired else [1, *divmod(number % 2**64, 2**32)]
        ended = [done for (done,) in session.query(_TERMINATE, columns)]
        if not all(ended):
            raise LockUnavailable(BACKEND, _NOT_TERMINATED)
        return bool(ended)

    def _run_per_key(
        self, session: LockSession, sql: str, keys: Collection[_AdvisoryKey]
    ) -> set[_AdvisoryKey]:
        paired, numbers = [key[0] for key in keys], [key[1] for key in keys]
        done: set[_AdvisoryKey] = set()
        for pair, number, session_id, is_done in session.query(
            sql, [self._class_id, paired, numbers]
        ):
            session.require_same(session_id)
            if is_done:
                done.add((pair, number))
        return done

    def _list_locks(self, session: LockSession) -> list[tuple[_AdvisoryKey, int, str]]:
        return [
            (_key_from_row(kind, upper, lower), owner, _postgresql_holder(owner, *(details or ())))
            for kind, upper, lower, owner, details in session.query(_LISTED, [self._class_id])
        ]


def _key_from_row(kind: int, upper: int, lower: int) -> _AdvisoryKey:
    return (True, lower) if kind == 2 else (False, _signed(upper << 32 | lower))


def _postgresql_holder(
    owner: int, application: str | None = None, user: str | None = None, host: str | None = None
) -> str:
    if application and application.startswith(APPLICATION):
        return application.removeprefix(APPLICATION).strip()
    details = [application, user and f"user {user}", f"pid {owner}", host]
    return ", ".join(detail for detail in details if detail)


# The number of names per statement. Each name is one result column, and a row is limited to 4,096
# columns.
_CHUNK_SIZE = 1000
_PLAIN = re.compile("[a-z0-9_.:-]{1,64}")


class _MySQLLocks(SessionLocks[str]):
    """GET_LOCK in MariaDB and MySQL. Names are server-wide and cannot be listed."""

    def __init__(self, namespace: str, database: str) -> None:
        self._prefix = f"{database}.{namespace}:".lower()

    def key(self, name: str) -> str:
        plain = self._prefix + name
        # Hash a name that is long or has other characters, such as capitals. Lock names are limited
        # to 64 characters, and MySQL compares them without regard to case.
        return plain if _PLAIN.fullmatch(plain) else f"distcron.{_hash(plain, size=16):032x}"

    def name(self, key: str) -> str:
        return f"#{key}"

    def prepare(self, session: LockSession) -> None:
        # Set the idle timeout to its maximum, one year, so that a paused client keeps its locks.
        session.query("SET SESSION wait_timeout = 31536000")

    def acquire(self, session: LockSession, keys: Collection[str]) -> set[str]:
        return _succeeding(session, "GET_LOCK(%s, 0)", keys)

    def held(self, session: LockSession, keys: Collection[str]) -> set[str]:
        owners = _call_per_key(session, "IS_USED_LOCK(%s)", keys)
        return {key for key, owner in owners if owner == session.id}

    def release(self, session: LockSession, keys: Collection[str]) -> set[str]:
        return _succeeding(session, "RELEASE_LOCK(%s)", keys)

    def holders(self, session: LockSession, keys: Collection[str]) -> dict[str, str]:
        owners = {
            key: owner for key, owner in _call_per_key(session, "IS_USED_LOCK(%s)", keys) if owner
        }
        rows = session.query("SELECT id, user, host FROM information_schema.processlist")
        descriptions = {
            number: f"user {user}, connection {number}, {host}" for number, user, host in rows
        }
        return {
            key: descriptions.get(owner, f"connection {owner}") for key, owner in owners.items()
        }

    def all_holders(self, session: LockSession) -> dict[str, str]:
        return {}

    def terminate_holder(self, session: LockSession, key: str) -> bool:
        ((_, owner),) = _call_per_key(session, "IS_USED_LOCK(%s)", [key])
        if owner is None or owner == session.id:
            return False
        session.query("KILL %s", [owner])
        # KILL is asynchronous. Wait for the lock to confirm that the session has ended.
        self.release(session, _succeeding(session, f"GET_LOCK(%s, {_TERMINATE_SECONDS})", [key]))
        if owner in dict(_call_per_key(session, "IS_USED_LOCK(%s)", [key])).values():
            raise LockUnavailable(BACKEND, _NOT_TERMINATED)
        return True


def _succeeding(session: LockSession, call: str, keys: Collection[str]) -> set[str]:
    return {key for key, result in _call_per_key(session, call, keys) if result == 1}


def _call_per_key(
    session: LockSession, call: str, keys: Collection[str]
) -> Iterator[tuple[str, int | None]]:
    """Yield each key with the SQL function's result, using one statement per 1,000 keys."""
    for names in itertools.batched(keys, _CHUNK_SIZE, strict=False):
        calls = ", ".join([call] * len(names))
        ((session_id, *results),) = session.query(f"SELECT CONNECTION_ID(), {calls}", names)
        session.require_same(session_id)
        yield from zip(names, results, strict=True)


def session_locks(alias: str, namespace: str) -> SessionLocks[Any]:
    """Return the implementation for ``alias``, which must be PostgreSQL, MariaDB or MySQL."""
    if connections[alias].vendor == "postgresql":
        return _PostgreSQLLocks(namespace)
    return _MySQLLocks(namespace, str(connections.settings[alias]["NAME"]))


def _hash(text: str, *, size: int) -> int:
    data = text.encode("utf-8", "surrogatepass")
    return int.from_bytes(hashlib.blake2b(data, digest_size=size).digest())


def _signed(number: int) -> int:
    return number - 2**64 if number >= 2**63 else number


class TransactionLock:
    """A lock on the ``connection`` that a job writes through, with a key distinct from all others.

    PostgreSQL releases it when the transaction ends, so it also works behind transaction poolers.
    MariaDB and MySQL release it on ``free()`` or when the session ends. Other databases are not
    supported.

    If the connection is lost, the server drops the lock and the uncommitted writes together, so the
    next holder knows that the previous one cannot commit later. The ``database`` backend cannot
    guarantee this: its lock is in a separate session, which may end while the job continues.
    """

    def __init__(self, connection: BaseDatabaseWrapper, namespace: str, name: str) -> None:
        self._connection = connection
        key = session_locks(connection.alias, namespace).key(f"effects:{name}")
        # A PostgreSQL key is (is_schedule, number), and only the number is needed here.
        self._key = key[1] if isinstance(key, tuple) else key

    def try_take(self) -> bool:
        """Try to acquire the lock. Call it inside the transaction. May raise DatabaseError."""
        if self._connection.vendor == "postgresql":
            return bool(self._fetch_value("SELECT pg_try_advisory_xact_lock(%s::bigint)"))
        return bool(self._fetch_value("SELECT GET_LOCK(%s, 0)"))

    def free(self) -> None:
        """Release the lock after the transaction has ended. May raise DatabaseError."""
        if self._connection.vendor == "mysql" and self._connection.connection is not None:
            self._fetch_value("SELECT RELEASE_LOCK(%s)")

    def _fetch_value(self, sql: str) -> Any:
        with self._connection.cursor() as cursor:
            cursor.execute(sql, [self._key])
            return cursor.fetchone()[0]
