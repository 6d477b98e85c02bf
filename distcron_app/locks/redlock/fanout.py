"""Send requests to all Redlock instances in parallel, and collect the replies."""

from __future__ import annotations

import enum
import functools
import os
import queue
import threading
from collections.abc import Callable, Sequence

import redis

from distcron_app.clock import Clock
from distcron_app.locks.redlock.channel import InstanceChannel, Reply
from distcron_app.locks.redlock.voters import Voter
from distcron_app.locks.scripts import ScriptCall

_MIN_GRACE_SECONDS = 0.001
# How long close() waits for each channel: enough for a healthy instance to receive the last release
# before the process exits.
_CLOSE_SECONDS = 0.1

_clock = Clock()


class Wait(enum.Enum):
    """The wait policy for instances that have not replied yet."""

    TIMEOUT = enum.auto()
    # A quorum has replied. Give the remaining instances as much time again as the quorum took, but
    # do not wait for those that were already too slow before (``is_lagging``).
    GRACE = enum.auto()
    NONE = enum.auto()


# The calls for each instance. An instance without calls is skipped.
Requests = Sequence[Sequence[ScriptCall]]
# Decides how to wait, given the replies so far. A missing reply is None.
WaitPolicy = Callable[[list[Reply | None]], Wait]


class Fanout:
    """Sends requests to all Redis instances in parallel. Thread-safe.

    It has one channel for each instance, which is opened on first use and again after a fork.
    """

    _channels: list[InstanceChannel]

    def __init__(self, voters: Sequence[Voter]) -> None:
        self._voters = voters
        self._reset()

    def execute(self, requests: Requests, policy: WaitPolicy | None = None) -> list[Reply | None]:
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

    def send(self, requests: Requests) -> None:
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
