"""An ordered, non-blocking channel to each Redis instance, and requests to all in parallel.

Each channel has one thread and one connection. Only that thread blocks on DNS, TLS or a hung
server, and requests are written in the order they were submitted, so a release cannot overtake
the acquire that it undoes. Order is not guaranteed across a reconnect; see ``Voter.barred()``.
"""

import collections
import dataclasses
import enum
import functools
import os
import queue
import threading
from collections.abc import Callable, Sequence
from typing import Any

import redis

from distcron_app.clock import Clock
from distcron_app.locks.redis_clients import get_client
from distcron_app.locks.redis_connection import reply_or_error, suggests_failover
from distcron_app.locks.redlock.voters import Voter
from distcron_app.locks.scripts import ScriptCall

# The maximum number of requests that may queue up while the instance hangs. The hang can be long,
# because socket timeouts do not apply to DNS lookups.
_MAX_QUEUED = 1000
# A request is sent once more if its connection breaks. Every lock script is idempotent.
_MAX_SENDS = 2

# One result for each script call, or the error that prevented them.
type Reply = list[Any] | Exception

_clock = Clock()
_MIN_GRACE_SECONDS = 0.001
# How long close() waits for each channel: enough for a healthy instance to receive the last release
# before the process exits.
_CLOSE_SECONDS = 0.1


@dataclasses.dataclass(slots=True)
class _Request:
    calls: Sequence[ScriptCall]
    on_reply: Callable[[Reply], None]
    deadline: float
    send_count: int = 0


class InstanceChannel:
    """Runs scripts on the Redis instance of a cache alias, in a background thread.

    ``on_connect`` receives each new connection before it is used. An exception from it counts as
    a failure to connect.
    """

    def __init__(self, alias: str, on_connect: Callable[[Any], None]) -> None:
        self._pool = get_client(alias).connection_pool
        self.timeout_seconds: float = self._pool.connection_kwargs["socket_timeout"]
        self._on_connect = on_connect
        # Putting None in the inbox wakes the thread without giving it a request.
        self._inbox: queue.SimpleQueue[_Request | None] = queue.SimpleQueue()
        self._is_closed = False
        self._thread = threading.Thread(
            target=self._run, name=f"distcron-redlock-{alias}", daemon=True
        )
        # Only the channel's thread uses these three attributes, so they need no lock.
        self._connection: Any = None
        self._unsent: collections.deque[_Request] = collections.deque()
        self._in_flight: collections.deque[_Request] = collections.deque()
        self._thread.start()

    def submit(self, calls: Sequence[ScriptCall], on_reply: Callable[[Reply], None]) -> None:
        """Queue script calls without blocking. They are dropped if connecting times out."""
        if self._inbox.qsize() >= _MAX_QUEUED:
            on_reply(redis.TimeoutError("too many queued requests"))
            return
        self._inbox.put(_Request(calls, on_reply, _clock.monotonic() + self.timeout_seconds))

    def close(self, wait_seconds: float) -> None:
        """Stop the thread. Pending requests are completed only if it is already connected."""
        self._is_closed = True
        self._inbox.put(None)
        self._thread.join(wait_seconds)

    def _run(self) -> None:
        while self._collect():
            if self._connection is None and not self._connect():
                continue
            try:
                self._send()
                self._receive()
            except Exception as error:  # noqa: BLE001
                self._disconnect()
                self._requeue(error)
        self._disconnect()

    def _collect(self) -> bool:
        """Move submitted requests from the inbox to the unsent queue, blocking while idle.

        Return False once the channel is closed and has no requests left.
        """
        while not (self._unsent or self._in_flight or self._is_closed) or not self._inbox.empty():
            if request := self._inbox.get():
                self._unsent.append(request)
        return bool(self._unsent or self._in_flight)

    def _connect(self) -> bool:
        """Open the connection. If that fails, fail the waiting requests and return False."""
        try:
            # Create the connection outside the pool. After pool.disconnect(), redis-py would
            # reconnect a pooled one silently, and on_connect would miss a restart of the server.
            self._connection = self._pool.connection_class(**self._pool.connection_kwargs)
            self._connection.connect()
            self._on_connect(self._connection)
            if self._is_closed:
                raise redis.ConnectionError("closed by the client")
        except Exception as error:  # noqa: BLE001
            # Catch every error, because a connection class configured in CACHES can raise anything.
            self._disconnect()
            while self._unsent:
                self._unsent.popleft().on_reply(error)
            return False
        self._collect()
        while self._unsent and self._unsent[0].deadline <= _clock.monotonic():
            self._unsent.popleft().on_reply(redis.TimeoutError("timed out connecting"))
        return True

    def _send(self) -> None:
        while self._unsent:
            request = self._unsent.popleft()
            request.send_count += 1
            self._in_flight.append(request)
            for call in request.calls:
                # Use EVAL rather than EVALSHA, because resending after NOSCRIPT would put the call
                # behind later ones. Skip the health check, whose PING would consume the reply to an
                # earlier request.
                self._connection.send_command(*call.eval_command(), check_health=False)

    def _receive(self) -> None:
        """Wait for the reply to the oldest request and deliver it."""
        if not self._in_flight:
            return
        read, calls = self._connection.read_response, self._in_flight[0].calls
        try:
            results = [reply_or_error(read, disconnect_on_error=False) for _ in calls]
        except redis.TimeoutError:
            # The instance has timed out, but may still execute the request when it recovers. If
            # that request acquires a lock, one of the queued requests may release it. Write them to
            # the same connection before giving it up, so that they are executed after it.
            self._collect()
            self._send()
            raise
        errors = [result for result in results if isinstance(result, Exception)]
        if any(map(suggests_failover, errors)):
            # The error suggests a failover, for example because the server is now a replica. Raise
            # it so that the channel reconnects, since the address may lead to the new primary by
            # now.
            raise errors[0]
        self._in_flight.popleft().on_reply(errors[0] if errors else results)

    def _requeue(self, error: Exception) -> None:
        """Put the requests of a broken connection back in their original order, or fail them."""
        while self._in_flight:
            request = self._in_flight.pop()
            if request.send_count < _MAX_SENDS and request.deadline > _clock.monotonic():
                self._unsent.appendleft(request)
            else:
                request.on_reply(error)

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.disconnect()


class Wait(enum.Enum):
    """The wait policy for instances that have not replied yet."""

    TIMEOUT = enum.auto()
    # A quorum has replied. Give the remaining instances as much time again as the quorum took, but
    # do not wait for those that were already too slow before (``is_lagging``).
    GRACE = enum.auto()
    NONE = enum.auto()


# The calls for each instance. An instance without calls is skipped.
type _Requests = Sequence[Sequence[ScriptCall]]
# Decides how to wait, given the replies so far. A missing reply is None.
type _WaitPolicy = Callable[[list[Reply | None]], Wait]


class Fanout:
    """Sends requests to all Redis instances in parallel. Thread-safe.

    It has one channel for each instance, which is opened on first use and again after a fork.
    """

    _channels: list[InstanceChannel]

    def __init__(self, voters: Sequence[Voter]) -> None:
        self._voters = voters
        self._reset()

    def execute(self, requests: _Requests, policy: _WaitPolicy | None = None) -> list[Reply | None]:
        """Return each instance's reply: None if skipped, a TimeoutError if not waited for.

        Blocks until all have replied or ``policy`` is satisfied, but no longer than the largest
        socket timeout.
        """
        channels = self._open_channels()
        collector = _Collector(len(channels))
        for index, calls in enumerate(requests):
            if calls:
                collector.pending.add(index)
                channels[index].submit(calls, functools.partial(self._on_reply, collector, index))
        deadline = collector.started_at + max(channel.timeout_seconds for channel in channels)
        wait = Wait.TIMEOUT
        while wait is Wait.TIMEOUT and collector.pending and collector.receive(deadline):
            wait = policy(collector.replies) if policy else Wait.TIMEOUT
        if wait is Wait.GRACE:
            self._wait_for_stragglers(collector, deadline)
        return collector.finish()

    def send(self, requests: _Requests) -> None:
        """Queue the requests and discard their replies."""
        for channel, calls in zip(self._open_channels(), requests, strict=True):
            if calls:
                channel.submit(calls, lambda reply: None)

    def close(self) -> None:
        """Stop the channels. The next request opens new ones."""
        self._reset_if_forked()
        with self._mutex:
            channels, self._channels = self._channels, []
        for channel in channels:
            channel.close(_CLOSE_SECONDS)

    def _on_reply(self, collector: _Collector, index: int, reply: Reply) -> None:
        # Runs in the channel's thread, also for replies that nobody is waiting for any more.
        if _has_responded(reply):
            self._voters[index].is_lagging = False
        collector.arrivals.put((index, reply))

    def _wait_for_stragglers(self, collector: _Collector, deadline: float) -> None:
        now = _clock.monotonic()
        deadline = min(deadline, now + max(_MIN_GRACE_SECONDS, now - collector.started_at))
        while any(not self._voters[index].is_lagging for index in collector.pending):
            if not collector.receive(deadline):
                break
        for index, reply in enumerate(collector.finish()):
            if reply is not None and not _has_responded(reply):
                self._voters[index].is_lagging = True

    def _open_channels(self) -> list[InstanceChannel]:
        self._reset_if_forked()
        with self._mutex:
            # Store each channel as soon as it exists, so that an invalid alias does not leak the
            # threads of the channels before it.
            for voter in self._voters[len(self._channels) :]:
                self._channels.append(InstanceChannel(voter.alias, voter.read_uptime))
            return self._channels

    def _reset_if_forked(self) -> None:
        # A child has none of the parent's threads and must not use its sockets.
        if self._pid != os.getpid():
            self._reset()

    def _reset(self) -> None:
        self._mutex = threading.Lock()
        self._channels = []
        self._pid = os.getpid()


class _Collector:
    """The replies to one fan-out, by instance index."""

    def __init__(self, instance_count: int) -> None:
        self.started_at = _clock.monotonic()
        self.arrivals: queue.SimpleQueue[tuple[int, Reply]] = queue.SimpleQueue()
        self.pending: set[int] = set()
        self.replies: list[Reply | None] = [None] * instance_count

    def receive(self, deadline: float) -> bool:
        """Wait for the next reply. Return False if none arrives by ``deadline``."""
        try:
            index, reply = self.arrivals.get(timeout=max(0.0, deadline - _clock.monotonic()))
        except queue.Empty:
            return False
        self.replies[index] = reply
        self.pending.remove(index)
        return True

    def finish(self) -> list[Reply | None]:
        """Return the replies that have arrived, with a TimeoutError for each one that has not."""
        while not self.arrivals.empty():
            self.receive(deadline=0.0)
        for index in self.pending:
            self.replies[index] = redis.TimeoutError("timed out waiting for a reply")
        return self.replies


def _has_responded(reply: Reply) -> bool:
    return isinstance(reply, list | redis.ResponseError)
