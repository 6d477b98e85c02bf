"""Put pipes in the place of a node's standard output and error, and relay them to ``LogWriter``.

The workers inherit the pipes, which are always read. So no write to a standard stream blocks or
fails in any process of the node, whatever happens to the real streams. ``LogWriter`` writes to the
real streams in a thread, so that a full disk or an unread pipe cannot stop the node.
"""

import contextlib
import json
import logging
import os
import select
import signal
import stat
import sys
import threading
from collections.abc import Callable
from typing import Any

from distcron_app.platforms import native
from distcron_app.workers.output import log_records
from distcron_app.workers.output.descriptors import PIPE_BYTES

# At exit, the remaining lines are dropped if a stream accepts none for this long.
EXIT_PATIENCE_SECONDS = 5.0
# An unfinished line or traceback is relayed after this time, or at this size.
_UNFINISHED_SECONDS = 1.0
_UNFINISHED_BYTES = 1024 * 1024
_MARK = log_records.MARK.encode()
_TRACEBACK = "Traceback (most recent call last):"
_TRACEBACK_LINES = 5000

# A function that formats an event's name and fields as log lines.
type Format = Callable[[str, dict[str, Any]], str]
# Lines are dropped once this much waits for a stream. A busy node logs a few megabytes a second.
_BUFFER_BYTES = 32 * 1024 * 1024
# A write to a pipe returns only when it is complete. Writing in pieces of this size lets wait() see
# that a slow reader is still making progress.
_PIECE_BYTES = 65_536
_RETRY_SECONDS = 1.0


class LogRelay:
    """Redirects standard output and error to pipes, from ``install`` until ``close``.

    Nothing is written to the real streams before ``start``. With ``as_json``, lines that are not
    JSON become ``output`` events, unless the project's own log handlers share the stream.
    """

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        encoding = "utf-8" if as_json else sys.stdout.encoding or "utf-8"

        def writer(descriptor: int) -> LogWriter:
            copy = os.dup(descriptor)
            # Make the copy inheritable for now. Under systemd, the stream is a socket to the
            # journal. The fork safety check takes a non-inheritable socket for a connection that
            # the project has opened, and would refuse to fork workers.
            os.set_inheritable(copy, True)
            return LogWriter(copy, encoding, self._report_dropped)

        self.events = writer(1)
        # If stdout and stderr are the same file, they share a writer, so that lines do not mix.
        self._writers = [self.events] if os.path.sameopenfile(1, 2) else [self.events, writer(2)]
        self._is_started = False

    def install(self, format_event: Format) -> None:
        """Replace the standard streams, and the handler of last resort."""
        self._format = format_event
        unchanged = log_records.project_descriptors() if self._as_json else {1, 2}
        stdout = Source(1, self.events, format_event, wraps=1 not in unchanged)
        self.stderr = Source(2, self._writers[-1], format_event, wraps=2 not in unchanged)
        self._sources = (stdout, self.stderr)
        self._last_resort, logging.lastResort = logging.lastResort, log_records.RecordHandler()
        self._descriptors = [each.descriptor for each in self._writers]
        self._descriptors += [each.pipe for each in self._sources]
        os.register_at_fork(after_in_child=self._close_in_fork)

    def start(self) -> None:
        """Start the threads, once the workers have been forked. Further calls do nothing."""
        if self._is_started:
            return
        self._is_started = True
        for writer in self._writers:
            os.set_inheritable(writer.descriptor, False)
        for run in [each.run for each in self._writers] + [each.run for each in self._sources]:
            threading.Thread(target=run, name="log", daemon=True).start()

    def flush(self) -> set[LogWriter]:
        """Wait until everything so far is written; return the writers that do not work."""
        return self._flush(self._writers)

    def close(self, *, is_exiting: bool) -> None:
        """Write the remaining lines and put the real streams back."""
        broken = self.flush()
        logging.lastResort = self._last_resort
        for source in self._sources:
            if is_exiting and source.writer in broken:
                # Redirect a broken stream to /dev/null, so that the remaining exit handlers neither
                # block on it nor change the exit code.
                with open(os.devnull, "wb") as nowhere:
                    os.dup2(nowhere.fileno(), source.descriptor)
            else:
                os.dup2(source.writer.descriptor, source.descriptor)
        self._flush([each for each in self._writers if each not in broken])
        self._descriptors.clear()
        for writer in self._writers:
            writer.close()

    def _flush(self, writers: list[LogWriter]) -> set[LogWriter]:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(AttributeError, OSError, ValueError):
                stream.flush()
        for source in self._sources:
            source.read(is_last=True)
        return {each for each in writers if not each.wait(EXIT_PATIENCE_SECONDS)}

    def _report_dropped(self, count: int) -> str:
        return self._format("lines_dropped", {"count": count})

    def _close_in_fork(self) -> None:
        while self._descriptors:
            with contextlib.suppress(OSError):
                os.close(self._descriptors.pop())


class Source:
    """The pipe behind a standard stream. With ``wraps``, lines that are not JSON become events."""

    def __init__(
        self, descriptor: int, writer: LogWriter, format_event: Format, *, wraps: bool
    ) -> None:
        self.descriptor = descriptor
        self.writer = writer
        self._format = format_event
        self._wraps = wraps
        self._lock = threading.RLock()
        self._unfinished = b""
        self._traceback: list[str] = []
        self._is_open = True
        self.pipe, write_end = native.open_pipe(PIPE_BYTES)
        os.dup2(write_end, descriptor)
        os.close(write_end)

    def write(self, text: str) -> None:
        """Log a message of the command itself. It bypasses the pipe, which may have no reader."""
        self.writer.write(self._format("output", self._fields(text.strip())))

    def flush(self) -> None:
        """Do nothing; see ``LogWriter.flush``."""

    def isatty(self) -> bool:
        return False

    def run(self) -> None:
        """Relay the pipe until every process has closed it."""
        while self._is_open:
            timeout = _UNFINISHED_SECONDS if self._unfinished or self._traceback else None
            readable, _, _ = select.select([self.pipe], [], [], timeout)
            self.read(is_last=not readable)
        with self._lock:
            os.close(self.pipe)

    def read(self, *, is_last: bool) -> None:
        """Relay the contents of the pipe. With ``is_last``, do not wait for the rest of a line."""
        with self._lock:
            data = b""
            if self._is_open:
                with contextlib.suppress(BlockingIOError):
                    data = os.read(self.pipe, PIPE_BYTES)
                    self._is_open = bool(data)
            lines, newline, self._unfinished = (self._unfinished + data).rpartition(b"\n")
            self._relay(lines + newline)
            if self._unfinished and (is_last or len(self._unfinished) > _UNFINISHED_BYTES):
                self._relay(self._unfinished + b"\n")
                self._unfinished = b""
            if is_last:
                self._end_traceback()

    def _relay(self, lines: bytes) -> None:
        if not self._wraps and _MARK not in lines:
            self.writer.write_bytes(lines)
            return
        for line in lines.split(b"\n")[:-1]:
            # A record may follow the unfinished line of another process, so split at the mark.
            before, mark, rest = line.rpartition(_MARK)
            record = log_records.decode(rest) if mark else None
            if record is None or before:
                self._relay_output(before if record else line)
            if record:
                self.writer.write(self._format("log", record))

    def _relay_output(self, line: bytes) -> None:
        text = line.decode(errors="replace")
        if not self._wraps:
            self.writer.write_bytes(line + b"\n")
        elif _is_json_object(text):
            self.writer.write(text + "\n")
        elif self._traceback or text == _TRACEBACK:
            self._traceback.append(text)
            if not text.startswith((" ", _TRACEBACK)) or len(self._traceback) > _TRACEBACK_LINES:
                self._end_traceback()
        elif text.strip():
            self.writer.write(self._format("output", self._fields(text)))

    def _end_traceback(self) -> None:
        if lines := self._traceback:
            self._traceback = []
            fields = self._fields(lines[-1]) | {"traceback": "\n".join(lines)}
            self.writer.write(self._format("output", fields))

    def _fields(self, message: str) -> dict[str, Any]:
        return {"stream": "stdout" if self.descriptor == 1 else "stderr", "message": message}


def _is_json_object(text: str) -> bool:
    with contextlib.suppress(ValueError, RecursionError):
        return text.startswith("{") and isinstance(json.loads(text), dict)
    return False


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
            if self._pending_bytes >= _BUFFER_BYTES:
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
