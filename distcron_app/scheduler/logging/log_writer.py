"""Write a node's log in a thread, so that a full disk or an unread pipe cannot stop the node."""

from __future__ import annotations

import os
import select
import signal
import stat
import sys
import threading
from collections.abc import Callable

# Lines are dropped once this much waits for a stream. A busy node logs a few megabytes a second.
BUFFER_BYTES = 32 * 1024 * 1024
# A write to a pipe returns only when it is complete. Writing in pieces of this size lets wait() see
# that a slow reader is still making progress.
_PIECE_BYTES = 65_536
_RETRY_SECONDS = 1.0


class LogWriter:
    """A stream of whole lines that never blocks or raises. Thread-safe.

    Lines that cannot be written are counted. Once writing works again, ``report`` is called with
    that count, and the line that it returns is written. ``run`` closes ``descriptor`` when it ends.
    """

    def __init__(self, descriptor: int, encoding: str, report: Callable[[int], str]) -> None:
        self.descriptor = descriptor
        self.encoding = encoding
        self._report = report
        is_file = stat.S_ISREG(os.fstat(descriptor).st_mode)
        self._piece_bytes = sys.maxsize if is_file else _PIECE_BYTES
        self._changed = threading.Condition()
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._dropped_count = 0
        self._progress = 0
        self._is_writing = self._is_closed = False
        # The rest of a line that a failed write has cut. It is completed before any other.
        self._unfinished = b""

    def write(self, text: str) -> None:
        self.write_bytes(text.encode(self.encoding, "backslashreplace"))

    def write_bytes(self, lines: bytes) -> None:
        with self._changed:
            if self._pending_bytes >= BUFFER_BYTES:
                self._dropped_count += lines.count(b"\n")
            else:
                self._pending.append(lines)
                self._pending_bytes += len(lines)
                self._changed.notify_all()

    def flush(self) -> None:
        """Do nothing: lines are written as soon as possible anyway."""

    def wait(self, patience_seconds: float) -> bool:
        """Wait until the pending lines are written; return whether none was lost.

        Give up and return False if the stream accepts nothing for ``patience_seconds``.
        """
        with self._changed:
            # Wake the writer thread, so that it reports any dropped lines.
            self._pending.append(b"")
            self._changed.notify_all()
            while self._pending or self._is_writing:
                seen = self._progress
                if not self._changed.wait_for(lambda: self._progress != seen, patience_seconds):  # noqa: B023
                    return False
            return not (self._dropped_count or self._unfinished)

    def close(self) -> None:
        """End ``run``, discarding the pending lines."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def run(self) -> None:
        """Write until ``close`` is called."""
        # Block the signals that a failed write raises. The project may have restored their default
        # action, which ends the process.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE, signal.SIGXFSZ})
        while (batch := self._take()) is not None:
            lines, dropped = batch
            lost = self._send(lines)
            if dropped and self._send(self._report(dropped).encode(self.encoding, "replace")):
                lost += dropped
            with self._changed:
                self._pending_bytes -= len(lines)
                self._dropped_count += lost
                self._is_writing = False
                self._note_progress()
        os.close(self.descriptor)

    def _take(self) -> tuple[bytes, int] | None:
        """Wait for work; return the pending lines and the number of dropped ones."""
        with self._changed:
            timeout = _RETRY_SECONDS if self._dropped_count or self._unfinished else None
            self._changed.wait_for(lambda: self._pending or self._is_closed, timeout)
            batch = b"".join(self._pending), self._dropped_count
            self._pending, self._dropped_count, self._is_writing = [], 0, True
            return None if self._is_closed else batch

    def _send(self, lines: bytes) -> int:
        """Write the lines; return how many of them were lost."""
        data, sent, is_cut = self._unfinished + lines, 0, bool(self._unfinished)
        while sent < len(data):
            # Write whole lines only, because other processes may write to the same stream.
            end = data.find(b"\n", min(sent + self._piece_bytes, len(data))) + 1 or len(data)
            try:
                sent += os.write(self.descriptor, data[sent:end])
            except BlockingIOError:  # another process has made the stream non-blocking
                select.select([], [self.descriptor], [])
                continue
            except OSError:
                break
            is_cut = not data.endswith(b"\n", 0, sent)
            self._note_progress()
        kept = data.find(b"\n", sent) + 1 if is_cut else sent
        self._unfinished = data[sent:kept]
        return data.count(b"\n", max(sent, kept))

    def _note_progress(self) -> None:
        with self._changed:
            self._progress += 1
            self._changed.notify_all()
