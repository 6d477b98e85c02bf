"""Real servers for tests, each with a free loopback port and a temporary directory.

    with redis_server() as server:
        server.client().ping()
        server.kill9()
        server.start()

Each kind of server has its own module. Servers are stopped by process id at the end of the
``with`` block, or at interpreter exit if a test did not stop them.
"""

import os
import random
import socket
import time
from collections.abc import Callable

HOST = "127.0.0.1"
# Bounds the number of open descriptors; older ports are bound or no longer used.
MAX_RESERVATIONS = 64
_reservations: list[int] = []


class NotInstalled(Exception):
    """A server needs a program that this machine does not have."""


def wait_for[T](
    condition: Callable[[], T], timeout: float = 30.0, what: str = "the condition"
) -> T:
    """Return the first true value of ``condition()``, polling every 10 ms.

    Raise AssertionError naming ``what`` after ``timeout`` seconds.
    """
    deadline = time.monotonic() + timeout
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > deadline:
            raise AssertionError(f"Timed out after {timeout:g} s waiting for {what}.")
        time.sleep(0.01)


def free_port() -> int:
    """Return a loopback port that is reserved for this process.

    The port is below the ephemeral range, so no outgoing connection can take it before the
    server binds it or while the server restarts. A UDP socket on the same number keeps other
    test processes from choosing it.
    """
    while True:
        port = random.SystemRandom().randrange(10_000, 30_000)
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind((HOST, port))
            with socket.socket() as probe:
                probe.bind((HOST, port))
        except OSError:
            reservation.close()
            continue
        _reservations.append(reservation.detach())
        if len(_reservations) > MAX_RESERVATIONS:
            os.close(_reservations.pop(0))
        return port
