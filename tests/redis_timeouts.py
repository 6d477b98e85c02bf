"""Redis read timeouts that expire when a test says so, and never because a server is slow."""

import select
import socket
import threading

import pytest
import redis

from distcron_app.clock import Clock
from distcron_app.locks.redis_connection import RedisConnection
from tests.cost import HANG_SECONDS
from tests.services.base import paused_ports

_POLL_SECONDS = 0.01


class RedisTimeouts(Clock):
    """Decides which reads time out, and is the clock on which their timeouts pass.

    A read times out at once if ``is_hung(port)``: by default, if its server is paused. ``expired``
    lists the configured timeouts of these reads in the test's thread. Only they and the test add
    to ``seconds``.
    """

    def __init__(self):
        self.expired = []
        self.seconds = 100.0
        self.is_hung = lambda port: port in paused_ports

    def monotonic(self):
        return self.seconds

    def wait(self, event, seconds):
        return event.wait(min(seconds, 5 * _POLL_SECONDS))

    def wait_for_reply(self, sock):
        for _ in range(round(HANG_SECONDS / _POLL_SECONDS)):
            if (descriptor := sock.fileno()) < 0:
                # Another thread has closed it. The read then raises OSError, as on any socket.
                return
            poll = select.poll()
            poll.register(descriptor, select.POLLIN)
            if poll.poll(_POLL_SECONDS * 1000):
                return
            if self.is_hung(sock.port):
                if threading.current_thread() is threading.main_thread():
                    self.expired.append(sock.read_timeout)
                    self.seconds += sock.read_timeout
                raise TimeoutError
        if threading.current_thread() is not threading.main_thread():
            raise TimeoutError  # A probe can outlive its test, and would fail an unrelated one.
        pytest.fail(f"The Redis on port {sock.port} did not respond.")


@pytest.fixture
def redis_timeouts(monkeypatch):
    """Control the read timeouts of new Redis connections, and the clock of retries and breakers."""
    timeouts = RedisTimeouts()
    connect = redis.Connection._connect

    class Socket(socket.socket):
        def recv(self, *args):
            self._wait()
            return super().recv(*args)

        def recv_into(self, *args):
            self._wait()
            return super().recv_into(*args)

        def _wait(self):
            # A read with another timeout is a poll, which expects to find nothing.
            if self.read_timeout and self.gettimeout() == self.read_timeout:
                timeouts.wait_for_reply(self)

    def connect_controlled(connection):
        sock = Socket(fileno=connect(connection).detach())
        sock.port, sock.read_timeout = connection.port, connection.socket_timeout
        sock.settimeout(sock.read_timeout)
        return sock

    monkeypatch.setattr(redis.Connection, "_connect", connect_controlled)
    monkeypatch.setattr("distcron_app.locks.breaker.Clock", lambda: timeouts)
    monkeypatch.setattr(
        "distcron_app.locks.redis.RedisConnection",
        lambda source, name, clock: RedisConnection(source, name, timeouts),
    )
    return timeouts
