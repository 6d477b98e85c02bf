"""The lock backend's connection to a Redis server, Sentinel service or Cluster."""

import collections
import contextlib
import os
import re
import weakref
from collections.abc import Callable, Sequence
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.cluster import RedisCluster
from redis.exceptions import (
    ClusterDownError,
    MasterDownError,
    NoScriptError,
    RedisClusterException,
    SlotNotCoveredError,
)
from redis.retry import Retry
from redis.sentinel import MasterNotFoundError, SentinelConnectionPool

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks.redis_clients import get_client
from distcron_app.locks.scripts import Script, ScriptCall

# Retry only a failure that came this quickly, so that the whole call takes about one second.
_RETRY_WITHIN_SECONDS = 0.6
# How often a cached connection asks the sentinels for the current primary. A planned failover
# leaves the old primary writable for about 8 seconds.
_PRIMARY_CHECK_SECONDS = 1.0
# How long to wait before asking the sentinels again after they have failed to respond. Each request
# to them may block.
_SENTINEL_BACKOFF_SECONDS = 30.0
# After these errors, the request may or may not have been executed.
_CONNECTION_ERRORS = (redis.ConnectionError, redis.TimeoutError, RedisClusterException, OSError)
# Match these error codes in the message, because the exception class is unreliable. Redis 6 wraps
# them in a script error, and redis-py has no class for NOREPLICAS.
_FORMER_PRIMARY_CODES = re.compile(r"\b(READONLY|NOREPLICAS|MASTERDOWN) ")

type _Command = Sequence[str | bytes | int]


def suggests_failover(reply: object) -> bool:
    """Return True for a rejection by a replica, or by a primary that has lost its replicas."""
    if not isinstance(reply, redis.ResponseError):
        return False
    is_replica = isinstance(reply, redis.ReadOnlyError | MasterDownError)
    return is_replica or bool(_FORMER_PRIMARY_CODES.search(str(reply)))


def reply_or_error(call: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Call redis-py, and return an error reply instead of raising it, as a pipeline does."""
    try:
        return call(*args, **options)
    except redis.ResponseError as error:
        return error


def failover_count() -> int:
    """Return a number that grows whenever this process follows an address to a new primary."""
    return _ServerRoute.failovers


def publish(source: str, channel: str, message: bytes = b"1") -> None:
    """Publish a wake-up message on ``channel``, through the primary server.

    Raise redis-py's errors. A timeout is not retried.
    """
    client = get_client(source)
    if not hasattr(client, "connection_pool"):  # a Cluster, or a stub in the project's tests
        client.publish(channel, message)
        return
    with contextlib.closing(_ServerRoute(client.connection_pool)) as route:
        # Send a harmless DEL first, in order to detect a replica, which rejects it. A replica
        # accepts PUBLISH, but does not pass the message to the primary's subscribers.
        _, reply = route.execute([("DEL", channel), ("PUBLISH", channel, message)], now=0.0)
    if isinstance(reply, redis.ResponseError):
        raise reply


class RedisConnection:
    """Runs scripts on ``source`` (see ``redis_clients``) for the backend ``name``.

    Scripts are resent after a lost connection or a failover, so they must be idempotent. A Redis
    that is down or hung blocks for at most two socket timeouts, or one if the timeout exceeds
    0.6 s. All Redis and network errors are raised as LockUnavailable.

    One connection is cached outside the pool, because a checkout for each call would cost a third
    of the lock's latency. Concurrent callers use the pool. A forked child opens its own.
    """

    def __init__(self, source: str, name: str, clock: Clock) -> None:
        self._source = source
        self._name = name
        self._clock = clock
        self._cached: collections.deque[_Route] = collections.deque()
        self._pid = os.getpid()

    def run(self, calls: Sequence[ScriptCall]) -> list[Any]:
        """Run the scripts in one round trip and return their results.

        A second round trip is needed if Redis has lost a script after a restart, a failover or
        SCRIPT FLUSH.
        """
        # Send the full text if there are different scripts. If Redis had only one of them cached,
        # the other would be resent afterwards, which would change their order.
        is_mixed = len({call.script for call in calls}) > 1
        to_command = ScriptCall.eval_command if is_mixed else ScriptCall.evalsha_command
        replies = self._execute([to_command(call) for call in calls])
        not_loaded = [i for i, reply in enumerate(replies) if isinstance(reply, NoScriptError)]
        # Resend the calls whose script was missing, none of which was executed. EVAL also loads the
        # script for next time.
        for i, reply in zip(
            not_loaded, self._execute([calls[i].eval_command() for i in not_loaded]), strict=True
        ):
            replies[i] = reply
        return [self._raise_for_error(reply) for reply in replies]

    def evaluate(self, script: Script, key: str, *args: str | bytes) -> Any:
        """Run a short script on one key, always in one round trip, and return its result."""
        (reply,) = self._execute([ScriptCall(script, 1, [key, *args]).eval_command()])
        return self._raise_for_error(reply)

    def close(self) -> None:
        """Return the cached connection to the pool."""
        with contextlib.suppress(IndexError):
            self._cached.pop().close()

    def _raise_for_error(self, reply: Any) -> Any:
        if isinstance(reply, redis.ResponseError):
            raise self._unavailable(reply) from reply
        return reply

    def _unavailable(self, error: Exception) -> LockUnavailable:
        cause = f"{type(error).__name__}: {error}".rstrip(".")
        refused = isinstance(error, redis.ResponseError) and not isinstance(error, ClusterDownError)
        return LockUnavailable(self._name, cause, refused=refused)

    def _execute(self, commands: Sequence[_Command]) -> list[Any]:
        """Send the commands, retrying once after a quick connection failure or a failover.

        Error replies are returned among the replies, not raised.
        """
        if not commands:
            return []
        started = self._clock.monotonic()
        try:
            try:
                return self._execute_once(commands, started)
            except (*_CONNECTION_ERRORS, redis.ResponseError) as error:
                # A failover error can be raised rather than returned, because a replica without a
                # primary may reject redis-py's health check.
                may_retry = isinstance(error, _CONNECTION_ERRORS) or suggests_failover(error)
                now = self._clock.monotonic()
                if not may_retry or now - started > _RETRY_WITHIN_SECONDS:
                    raise
                return self._execute_once(commands, now)
        except (redis.RedisError, RedisClusterException, OSError) as error:
            raise self._unavailable(error) from error

    def _execute_once(self, commands: Sequence[_Command], now: float) -> list[Any]:
        route = self._checkout()
        try:
            replies = route.execute(commands, now)
        except BaseException:
            route.close()
            raise
        if self._cached:
            route.close()
        else:
            self._cached.append(route)
        return replies

    def _checkout(self) -> _Route:
        if self._pid != os.getpid():
            self._cached.clear()
            self._pid = os.getpid()
        try:
            return self._cached.pop()
        except IndexError:
            return _open_route(self._source)


class _ServerRoute:
    """A connection to one server, checked out of the pool until closed or garbage collected."""

    failovers = 0

    def __init__(self, pool: Any) -> None:
        self._pool = pool
        self._connection = pool.get_connection()
        # Unlike __del__(), this does not run at exit, when redis-py may already be torn down.
        self._release = weakref.finalize(self, pool.release, self._connection)
        self._release.atexit = False

    def execute(self, commands: Sequence[_Command], now: float) -> list[Any]:
        try:
            replies = self._exchange(commands)
            if any(map(suggests_failover, replies)):
                # Reconnect, because the address may now lead to a new primary. Another connection
                # from the pool would be as stale as this one. Resend all commands, because the new
                # primary may lack what the old one accepted last.
                self._reconnect()
                replies = self._exchange(commands)
                if not any(map(suggests_failover, replies)):
                    _ServerRoute.failovers += 1
        except BaseException:
            # Drop the connection. A reply may still be in flight, and the next call would read it
            # as its own.
            self._connection.disconnect()
            raise
        return replies

    def close(self) -> None:
        # Releasing the connection twice would take it away from its next user. Calling the
        # finalizer would do nothing in an exit handler.
        if self._release.detach():
            self._pool.release(self._connection)

    def _reconnect(self) -> None:
        self._connection.disconnect()
        self._connection.connect()

    def _exchange(self, commands: Sequence[_Command]) -> list[Any]:
        self._connection.send_packed_command([b"".join(map(_pack, commands))])
        return [reply_or_error(self._connection.read_response) for _ in commands]


class _SentinelRoute(_ServerRoute):
    """A connection to the current primary of a Sentinel service."""

    def __init__(self, pool: Any) -> None:
        # Turn off retries. By default, redis-py tries a hung sentinel eleven times before it moves
        # on to the next.
        for sentinel in pool.sentinel_manager.sentinels:
            sentinel.set_retry(Retry(NoBackoff(), 0))
        self._check_primary_at = 0.0
        super().__init__(pool)

    def execute(self, commands: Sequence[_Command], now: float) -> list[Any]:
        if now >= self._check_primary_at:
            self._follow_primary(now)
        return super().execute(commands, now)

    def _follow_primary(self, now: float) -> None:
        connection = self._connection
        self._check_primary_at = now + _PRIMARY_CHECK_SECONDS
        try:
            if self._pool.get_master_address() != (connection.host, connection.port):
                self._reconnect()
        except MasterNotFoundError:
            # No sentinel is reachable. Keep using the current server, which may be healthy.
            self._check_primary_at = now + _SENTINEL_BACKOFF_SECONDS


class _ClusterRoute:
    """A Cluster client, which routes each command to the server of the locks' hash slot."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def execute(self, commands: Sequence[_Command], now: float) -> list[Any]:
        try:
            if len(commands) == 1:
                return [reply_or_error(self._client.execute_command, *commands[0])]
            with self._client.pipeline() as pipe:
                for args in commands:
                    pipe.execute_command(*args)
                return list(pipe.execute(raise_on_error=False))
        except SlotNotCoveredError:
            # Refresh the slot map, or redis-py would treat the slot as uncovered forever.
            self._client.nodes_manager.initialize()
            raise

    def close(self) -> None:
        """Do nothing: the client manages its own connections."""


type _Route = _ServerRoute | _ClusterRoute


def _pack(command: _Command) -> bytes:
    """Encode a command as a RESP array.

    redis-py's own encoder takes three times as long for a batch of locks.
    """
    values = [each if isinstance(each, bytes) else str(each).encode() for each in command]
    strings = [b"$%d\r\n%b\r\n" % (len(value), value) for value in values]
    return b"*%d\r\n%b" % (len(strings), b"".join(strings))


def _open_route(source: str) -> _Route:
    client: Any = get_client(source)
    if isinstance(client, RedisCluster):
        return _ClusterRoute(client)
    pool = client.connection_pool
    return _SentinelRoute(pool) if isinstance(pool, SentinelConnectionPool) else _ServerRoute(pool)
