"""A proxy that injects network faults between a client and its server."""

import atexit
import contextlib
import queue
import random
import socket
import threading
import time
from typing import Self

from tests.services import HOST, free_port


class TcpProxy:
    """A loopback TCP proxy that injects network faults.

    ``delay_seconds`` delays all server data, and ``jitter_seconds`` adds a random delay per chunk
    without reordering. If a reply is dropped, the server has still processed the request.

    ``connections`` counts the accepted connections. ``round_trips`` counts the requests that were
    the first on their connection or followed a reply.
    """

    def __init__(self, target_port: int) -> None:
        self.port = free_port()
        self.delay_seconds = 0.0
        self.jitter_seconds = 0.0
        self.dropped = 0
        self.connections = 0
        self.round_trips = 0
        # Where new connections go. Open ones stay, as after a change of a DNS record.
        self.target_port = target_port
        self._trigger: bytes | None = None
        self._hang = False
        self._silenced: set[socket.socket] = set()
        self._links: list[tuple[socket.socket, socket.socket]] = []
        self._mutex = threading.Lock()
        self._open = threading.Event()
        self._open.set()
        self._delivers = threading.Event()
        self._delivers.set()
        self._listener: socket.socket | None = None
        atexit.register(self.close)

    def __enter__(self) -> Self:
        self.accept()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def accept(self) -> None:
        """Start listening, or resume after ``refuse()``."""
        self._listener = socket.create_server((HOST, self.port))
        threading.Thread(target=self._serve, args=(self._listener,), daemon=True).start()

    def refuse(self) -> None:
        """Cut all connections and refuse new ones."""
        self.refuse_new()
        self.cut()

    def refuse_new(self) -> None:
        """Refuse new connections. The open ones keep working."""
        listener, self._listener = self._listener, None
        if listener is not None:
            # Wakes the thread in accept(), which close() alone does not.
            with contextlib.suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def partition(self) -> None:
        """Block traffic in both directions, but keep every connection open."""
        self._open.clear()

    def hold_replies(self) -> None:
        """Pass requests on, but keep the replies until ``heal()``."""
        self._delivers.clear()

    def silence(self) -> None:
        """Discard all requests on the open connections, as a stuck pooler does. New ones work."""
        with self._mutex:
            self._silenced = {client for client, _server in self._links}

    def heal(self) -> None:
        """Restore traffic, delivering buffered data first."""
        self._open.set()
        self._delivers.set()

    def cut(self) -> None:
        """Close all connections at both ends."""
        with self._mutex:
            links, self._links = self._links, []
        for link in links:
            _shut(*link)

    def drop_next_reply(self, containing: bytes = b"", *, hang: bool = False) -> None:
        """Swallow the reply to the next request that contains these bytes.

        The link is then cut, or with ``hang`` stays open and silent.
        """
        with self._mutex:
            self._trigger = containing
            self._hang = hang

    def close(self) -> None:
        """Stop."""
        self.heal()
        self.refuse()
        atexit.unregister(self.close)

    def edit_request(self, data: bytes) -> bytes:
        """Return what the server gets for a client's data. Subclasses override this."""
        return data

    def edit_reply(self, data: bytes) -> bytes:
        """Return what the client gets for the server's data. Subclasses override this."""
        return data

    def _serve(self, listener: socket.socket) -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                # refuse() closed the listener.
                return
            try:
                server = socket.create_connection((HOST, self.target_port))
            except OSError:
                _shut(client)
                continue
            _Link(self, client, server).start()
            if self._listener is not listener:  # refuse() came too early to cut this connection.
                _shut(client, server)

    def _register(self, client: socket.socket, server: socket.socket) -> None:
        with self._mutex:
            self._links.append((client, server))
            self.connections += 1

    def _count_round_trip(self) -> None:
        with self._mutex:
            self.round_trips += 1

    def _takes(self, request: bytes) -> bool:
        """Return whether this request's reply is to be dropped, once."""
        with self._mutex:
            if self._trigger is None or self._trigger not in request:
                return False
            self._trigger = None
            self.dropped += 1
            return True


def tcp_proxy(target_port: int) -> TcpProxy:
    """Return a proxy to be used in ``with``."""
    return TcpProxy(target_port)


class _Link:
    """One proxied connection, pumped by threads."""

    def __init__(self, proxy: TcpProxy, client: socket.socket, server: socket.socket) -> None:
        self._proxy = proxy
        self._client = client
        self._server = server
        self._mute = threading.Event()
        self._awaits_reply = False
        self._replies: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def start(self) -> None:
        self._proxy._register(self._client, self._server)
        for pump in (self._pump_requests, self._pump_replies, self._deliver_replies):
            threading.Thread(target=pump, daemon=True).start()

    def _pump_requests(self) -> None:
        with contextlib.suppress(OSError):
            while data := self._client.recv(65536):
                if self._client in self._proxy._silenced:
                    continue
                if not self._awaits_reply:
                    self._awaits_reply = True
                    self._proxy._count_round_trip()
                if self._proxy._takes(data):
                    self._mute.set()
                self._proxy._open.wait()
                self._server.sendall(self._proxy.edit_request(data))
        _shut(self._client, self._server)

    def _pump_replies(self) -> None:
        with contextlib.suppress(OSError):
            while data := self._server.recv(65536):
                if self._mute.is_set():
                    if self._proxy._hang:
                        continue
                    break
                late = self._proxy.delay_seconds + random.uniform(0, self._proxy.jitter_seconds)
                self._replies.put((time.monotonic() + late, data))
        self._replies.put((0.0, b""))

    def _deliver_replies(self) -> None:
        # A separate thread makes the delay a latency that does not accumulate over replies.
        with contextlib.suppress(OSError):
            while True:
                due, data = self._replies.get()
                if not data:
                    break
                time.sleep(max(0.0, due - time.monotonic()))
                self._proxy._open.wait()
                self._proxy._delivers.wait()
                self._awaits_reply = False
                self._client.sendall(self._proxy.edit_reply(data))
        _shut(self._client, self._server)


def _shut(*sockets: socket.socket) -> None:
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
        each.close()
