"""Both ends of the link between a node and a worker: length-prefixed frames of JSON values.

They are encoded with ``marshal``, which is much faster than JSON. That is safe because both ends
run the same interpreter, and no other process can connect to the socket pair.
"""

import collections
import contextlib
import json
import marshal
import os
import queue
import selectors
import socket
import struct
import threading
from collections.abc import Iterable, Iterator
from typing import Any

_LENGTH = struct.Struct(">I")
# Maximum number of events in one frame.
_BATCH = 500


def encode(message: Any) -> bytes:
    """Return ``message`` as one frame."""
    try:
        body = marshal.dumps(message)
    except ValueError:
        # marshal rejects subclasses of str and int, which JSON converts to the base type.
        body = marshal.dumps(json.loads(json.dumps(message)))
    return _LENGTH.pack(len(body)) + body


class FrameReader:
    """Reassembles messages from a byte stream."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[Any]:
        """Add ``data``; yield each message that is complete now."""
        self._buffer += data
        offset = 0
        while len(self._buffer) - offset >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(self._buffer, offset)
            end = offset + _LENGTH.size + length
            if len(self._buffer) < end:
                break
            yield marshal.loads(self._buffer[offset + _LENGTH.size : end])  # noqa: S302 - a trusted peer
            offset = end
        del self._buffer[:offset]


class WorkerConnection:
    """Sends commands and receives messages. It never blocks, so a hung worker cannot hang its node.

    The socket is registered with ``selector``, with ``owner`` as the key's data.
    """

    def __init__(
        self, sock: socket.socket, selector: selectors.BaseSelector, owner: object
    ) -> None:
        self._socket = sock
        self._selector = selector
        self._owner = owner
        self._reader = FrameReader()
        self._outbox = bytearray()
        sock.setblocking(False)
        selector.register(sock, selectors.EVENT_READ, owner)

    def send(self, command: str, payload: list[Any] | None = None) -> None:
        self.send_all([(command, payload or [])])

    def send_all(self, commands: Iterable[tuple[str, list[Any]]]) -> None:
        self._outbox += b"".join(map(encode, commands))
        self.flush()

    def flush(self) -> None:
        """Send as much as the socket accepts. Call it again when the socket is writable."""
        try:
            while self._outbox:
                del self._outbox[: self._socket.send(self._outbox)]
        except BlockingIOError:
            pass
        except OSError:
            self._outbox.clear()  # the worker died, which the fork server reports
        mask = selectors.EVENT_READ | (selectors.EVENT_WRITE if self._outbox else 0)
        with contextlib.suppress(KeyError, ValueError):
            self._selector.modify(self._socket, mask, self._owner)

    def receive(self) -> list[list[Any]]:
        """Return the complete messages that have arrived."""
        messages: list[list[Any]] = []
        while True:
            try:
                data = self._socket.recv(262_144)
            except BlockingIOError:
                return messages
            except OSError:
                data = b""
            if not data:
                self._unregister()
                return messages
            for batch in self._reader.feed(data):
                messages += batch

    def close(self) -> None:
        self._unregister()
        self._socket.close()

    def _unregister(self) -> None:
        # The socket may already have reached end-of-file or been closed.
        with contextlib.suppress(KeyError, ValueError):
            self._selector.unregister(self._socket)


class EventSender:
    """Sends events in order and in batches. Thread-safe. Exits the process if the node has died."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._lock = threading.Lock()
        self._is_muted = False
        self._pending: collections.deque[list[Any]] = collections.deque()
        # A SimpleQueue is safe to use from a job's signal handler, unlike a threading.Event.
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()

    def put(self, event: list[Any]) -> None:
        """Leave the event to the thread that runs ``send_forever``. Never blocks."""
        self._pending.append(event)
        if self._wakeups.empty():
            self._wakeups.put(None)

    def send(self, *events: list[Any]) -> None:
        """Send the events and all earlier ones from the calling thread."""
        self._pending.extend(events)
        self.flush()

    def mute(self) -> None:
        """Send no more events, except through ``send_first``."""
        self._is_muted = True

    def send_first(self, event: list[Any]) -> None:
        """Send one event from the calling thread, ahead of any that wait."""
        with self._lock, contextlib.suppress(OSError):
            self._link.sendall(encode([event]))

    def send_forever(self) -> None:
        while True:
            self._wakeups.get()
            self.flush()

    def flush(self) -> None:
        """Block until all events so far are sent."""
        with self._lock:
            while not self._is_muted and (count := min(len(self._pending), _BATCH)):
                batch = [self._pending.popleft() for _ in range(count)]
                try:
                    self._link.sendall(encode(batch))
                except OSError:
                    os._exit(0)
