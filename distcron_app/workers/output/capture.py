"""Capture each run's output, even if several runs share a process.

``install()`` replaces ``sys.stdout`` and ``sys.stderr`` with routers that write to the active
run's buffer, or to the original stream outside a run. Log records are copied to the buffer on
their way to the project's handlers. A process that runs one job at a time also calls
``capture_descriptors()`` for the output of child processes and C libraries. One that exists for a
single run first calls ``dedicate_process()``.

A buffer keeps the first and the last part of the output. Its memory is bounded by
twice its limit, whatever the job writes.
"""

import codecs
import contextlib
import contextvars
import io
import logging
import os
import re
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any, TextIO, cast

from distcron_app.database.exact_json import UNSTORABLE
from distcron_app.errors import RunStopped
from distcron_app.jobs.threads import attempt_value
from distcron_app.runtime.private_apis import MethodPatch, has_private
from distcron_app.workers.output import log_events, log_handlers
from distcron_app.workers.output.descriptors import DescriptorCapture, detach_standard_streams

# Characters encoded at a time, so that one huge write needs no huge copy.
_SLICE_LENGTH = 65_536
# Truncate at a line break if there is one within this many characters.
_MAX_LINE_LENGTH = 4096
_FORMATTER = logging.Formatter("%(levelname)s %(name)s: %(message)s")
# Replaces the truncated middle. It includes the number of the next line, so that line numbers stay
# stable. Stored output is parsed for this text, so it must not change.
_TRUNCATION_LINE = "[... {bytes} bytes cut, line {line} follows ...]\n"
TRUNCATION_MARKER = re.compile(
    r"^\[\.\.\. \d+ bytes cut, line (?P<line>\d+) follows \.\.\.\]$", re.MULTILINE
)

_active: contextvars.ContextVar[OutputBuffer] = contextvars.ContextVar("distcron_output")
# Set while log handlers run: their console output would repeat the record in the buffer.
_in_log_handler = contextvars.ContextVar("distcron_in_log_handler", default=False)
_NOTHING = contextlib.nullcontext()
_install_lock = threading.Lock()
# The number of open ``installed()`` blocks, and the actions that restore the process after the last
# one.
_open_blocks = 0
_undo = contextlib.ExitStack()
_descriptors: DescriptorCapture | None = None
_is_forked = False
# Whether ``dedicate_process()`` was called, and the buffer of the run that then gets all of the
# process's output.
_is_dedicated = False
_process_buffer: OutputBuffer | None = None
# Keeps the replaced streams alive. A wrapper that the project has put around a standard stream
# would close that stream when it is finalized.
_replaced: list[TextIO] = []


def clean_text(text: str) -> str:
    """Return ``text`` with NUL and lone surrogates replaced by U+FFFD."""
    return UNSTORABLE.sub("\ufffd", text)


class OutputBuffer:
    """A thread-safe buffer that keeps the head and tail of a text, ``limit_bytes`` in total."""

    # A callback that receives each record of level ERROR and above with its text, even if
    # ``limit_bytes`` is 0.
    on_error: Callable[[logging.LogRecord, str], None] | None = None

    def __init__(self, limit_bytes: int, mask: Callable[[str], str] = str) -> None:
        self.mask = mask
        self.limit_bytes = limit_bytes
        self._head_limit = limit_bytes // 2
        self._tail_limit = limit_bytes - self._head_limit
        self._head = bytearray()
        self._tail = bytearray()
        self.total_bytes = 0  # including truncated ones
        self._lines = 0
        self.lock = threading.RLock()  # reentrant, because a job's signal handler may print
        self.is_closed = False
        self.takes_records = True

    def write(self, text: str) -> None:
        for start in range(0, len(text), _SLICE_LENGTH):
            encoded = clean_text(text[start : start + _SLICE_LENGTH]).encode()
            with self.lock:
                self._append(encoded)

    def text(self) -> str:
        """Return the buffered text, with a marker line if the middle was truncated."""
        if not self.total_bytes:
            return ""
        with self.lock:
            head, tail = bytes(self._head), bytes(self._tail)
            total, lines = self.total_bytes, self._lines
        if total == len(head) + len(tail) and total <= self._head_limit + self._tail_limit:
            return (head + tail).decode()
        # Ignore decoding errors, because the two cut edges may hold part of a character.
        first = _up_to_line_end(head.decode(errors="ignore"))
        last = tail[len(tail) - min(len(tail), self._tail_limit) :].decode(errors="ignore")
        last = _from_line_start(last)
        cut = total - len(first.encode()) - len(last.encode())
        gap = "" if not first or first.endswith("\n") else "\n"
        line = lines - last.count("\n") + 1
        return f"{first}{gap}{_TRUNCATION_LINE.format(bytes=cut, line=line)}{last}"

    def _append(self, encoded: bytes) -> None:
        self.total_bytes += len(encoded)
        self._lines += encoded.count(b"\n")
        remaining = self._head_limit - len(self._head)
        if remaining > 0:
            self._head += encoded[:remaining]
            encoded = encoded[remaining:]
        self._tail += encoded
        # Trim the tail only once it is twice its limit, which keeps a write's cost constant on
        # average.
        if len(self._tail) > 2 * self._tail_limit:
            del self._tail[: len(self._tail) - self._tail_limit]


class captured(contextlib.AbstractContextManager[OutputBuffer]):
    """Collect what the block writes, in this context, into a new buffer.

    ``mask`` removes secrets from the log records that the block emits.
    """

    __slots__ = ("_buffer", "_outer_target", "_token")

    def __init__(self, limit_bytes: int, mask: Callable[[str], str] = str) -> None:
        self._buffer = OutputBuffer(limit_bytes, mask)

    def __enter__(self) -> OutputBuffer:
        global _process_buffer
        if _is_dedicated and _process_buffer is None:
            _process_buffer = self._buffer
        self._token = _active.set(self._buffer)
        if _descriptors is not None:
            self._outer_target = _descriptors.target
            if self._outer_target is not None:
                _descriptors.drain()  # pending output belongs to the enclosing block
            # Send the output of descriptors 1 and 2 to this buffer, unless it keeps nothing (its
            # limit is 0) and an enclosing block is capturing them. Output that the job's threads
            # are still writing would otherwise be lost.
            if self._buffer.limit_bytes or self._outer_target is None:
                _descriptors.target = self._buffer.write
        return self._buffer

    def __exit__(self, *_: object) -> None:
        if _descriptors is not None:
            _flush_replaced_streams()
            _descriptors.drain()
        _active.reset(self._token)
        if self._buffer is not _process_buffer:
            self._buffer.is_closed = True
            if _descriptors is not None:
                _descriptors.target = self._outer_target


def write(text: str) -> None:
    """Write to the active run's buffer, or to ``sys.stdout`` where no run is active."""
    buffer = _active_buffer()
    if buffer is None:
        sys.stdout.write(text)
    else:
        _append(buffer, text)


def install() -> None:
    """Redirect the standard streams and log records to the active run, whenever there is one.

    Call it once, after logging is configured. A second call changes nothing.
    """
    with _install_lock:
        _route_streams()
        _PATCH.install()


@contextlib.contextmanager
def installed() -> Iterator[None]:
    """Like ``install()``, but restore the original streams and methods after the block.

    Blocks may overlap, in any threads. The last one to end restores the process.
    """
    global _open_blocks
    with _install_lock:
        if not _open_blocks:
            _undo.enter_context(contextlib.redirect_stdout(sys.stdout))
            _undo.enter_context(contextlib.redirect_stderr(sys.stderr))
        _open_blocks += 1
        _route_streams()
        if _PATCH.install():
            _undo.callback(_PATCH.uninstall)
    try:
        yield
    finally:
        with _install_lock:
            _open_blocks -= 1
            if not _open_blocks:
                _undo.close()


def dedicate_process() -> TextIO:
    """Send the output of all threads and streams to the next run, until the process exits.

    This is for a process that exists for a single run. Call it before ``install()``. Return the
    stream of the node's log.
    """
    global _is_dedicated
    _is_dedicated = True
    separate()
    return sys.stderr


def capture_descriptors() -> None:
    """Also capture descriptors 1 and 2. Only for a process that runs one job at a time."""
    global _descriptors
    if not _is_dedicated:
        detach_standard_streams()
    _descriptors = DescriptorCapture()


def drain() -> None:
    """Move pending output from the captured descriptors 1 and 2 into the run's buffer."""
    if _descriptors is not None:
        _descriptors.drain()


def ignore_descriptors(note: str) -> None:
    """From now on, give a run ``note`` instead of what is written to descriptors 1 and 2."""
    if _descriptors is not None and _descriptors.replacement is None:
        _descriptors.drain()
        _descriptors.replacement = f"[{note}]\n"


def discard_later_output() -> None:
    """Discard what is written to the captured descriptors after this process exits.

    Processes that inherited descriptors 1 and 2 can then keep writing without a broken pipe.
    """
    if _descriptors is not None:
        _descriptors.start_sink()


def after_fork() -> None:
    """Make a process that a job has forked write its output to the descriptors.

    Its buffer is only a copy, which the worker would never see.
    """
    global _is_forked
    _is_forked = True


def _route_streams() -> None:
    if not isinstance(sys.stdout, _Router):
        sys.stdout = _Router(sys.stdout, 1)
        sys.stderr = _Router(sys.stderr, 2)


def _flush_replaced_streams() -> None:
    """Flush the buffered wrappers that a job has put around the standard streams."""
    for stream in (sys.stdout, sys.stderr):
        if not isinstance(stream, _Router):
            with contextlib.suppress(Exception):
                stream.flush()


def _append(buffer: OutputBuffer, text: str) -> None:
    if _is_forked:
        os.write(2, text.encode(errors="replace"))
        return
    if _descriptors is not None:
        _descriptors.drain()  # Collect pending output of child processes first, to keep the order.
    buffer.write(text)


# These two functions move the edges of truncated output to a line break if possible. A cut inside a
# line could leave half a secret, which masking would miss because it searches for the whole value.
def _up_to_line_end(text: str) -> str:
    end = text.rfind("\n", max(0, len(text) - _MAX_LINE_LENGTH))
    return text if end < 0 else text[: end + 1]


def _from_line_start(text: str) -> str:
    start = text.find("\n", 0, _MAX_LINE_LENGTH)
    return text if start < 0 else text[start + 1 :]


def _active_buffer() -> OutputBuffer | None:
    buffer = attempt_value(_active) or _process_buffer
    # Ignore a closed buffer, because a thread that has outlived its run still refers to it.
    return None if buffer is None or buffer.is_closed or _in_log_handler.get() else buffer


class _Router(io.TextIOBase):
    """A text stream that writes to the active run, or to the stream it replaced."""

    mode = "w"
    line_buffering = write_through = True

    def __init__(self, original: Any, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor
        self.name = "<stdout>" if descriptor == 1 else "<stderr>"
        self.original = original
        self.buffer = _BinaryRouter(self)

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return "utf-8"

    @property
    def errors(self) -> str:  # type: ignore[override]
        return "replace"

    def write(self, text: str) -> int:
        if not isinstance(text, str):
            raise TypeError(f"write() argument must be str, not {type(text).__name__}")
        buffer = _active_buffer()
        if buffer is not None:
            _append(buffer, text)
        elif self.original is not None:
            self.original.write(text)
        return len(text)

    def flush(self) -> None:
        if _active_buffer() is None and self.original is not None:
            self.original.flush()

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return _active_buffer() is None and self.original is not None and self.original.isatty()

    def fileno(self) -> int:
        return self._descriptor

    def detach(self) -> Any:
        """Return the binary stream, but stay usable for later runs."""
        return self.buffer

    def reconfigure(self, **options: Any) -> None:
        """Accept any options: a run's output is always unbuffered UTF-8."""

    def close(self) -> None:
        """Do nothing, because one job must not close the stream that other runs share."""


class _BinaryRouter(io.RawIOBase):
    """The ``buffer`` attribute of a router. It decodes the bytes that it gets as UTF-8."""

    def __init__(self, router: _Router) -> None:
        super().__init__()
        self._router = router

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if _active_buffer() is None and hasattr(self._router.original, "buffer"):
            return int(self._router.original.buffer.write(data))
        self._router.write(codecs.decode(bytes(data), "utf-8", "replace"))
        return len(data)

    def flush(self) -> None:
        self._router.flush()

    def fileno(self) -> int:
        return self._router.fileno()

    def close(self) -> None:
        """Do nothing, because one job must not close the stream that other runs share."""


def _wrap_call_handlers(call_handlers: Callable[..., None]) -> Callable[..., None]:
    """Copy each record to the active run, on its way to the handlers.

    A root handler would miss loggers that do not propagate, turn ``basicConfig()`` into a no-op
    and be removed by ``dictConfig()``.
    """

    def capture_and_call(logger: logging.Logger, record: logging.LogRecord) -> None:
        buffer = _active_buffer()
        storing: contextlib.AbstractContextManager[None] = _NOTHING
        if buffer is not None and buffer.takes_records:
            line = _mask_record(buffer, record)
            if (record.levelno or 0) >= logging.ERROR:
                _report_error(record, line)
            if line and buffer is _process_buffer and _descriptors is not None and not _is_forked:
                storing = _stored_once(buffer, _descriptors, line, record.message)
            elif line:
                _append(buffer, line)
        with _in_log_handler.set(True), storing:
            call_handlers(logger, record)

    return capture_and_call


_PATCH = MethodPatch(logging.Logger, "callHandlers", _wrap_call_handlers)


def report_error(record: logging.LogRecord) -> None:
    """Count an error that another logging library has received.

    It is ignored if a ``logging`` handler is forwarding it to that library, because the original
    record has been counted.
    """
    if not _in_log_handler.get():
        _report_error(record, "")


def _report_error(record: logging.LogRecord, line: str) -> None:
    # Count the error only if this thread belongs to a run. Unlike _active_buffer(), do not fall
    # back to ``_process_buffer``, which also receives the records of threads that the job did not
    # start.
    buffer = attempt_value(_active)
    if buffer is not None and not _is_forked and (on_error := buffer.on_error):
        on_error(record, line)


@contextlib.contextmanager
def _stored_once(
    buffer: OutputBuffer, descriptors: DescriptorCapture, line: str, message: str
) -> Iterator[None]:
    """Store a record's line after its handlers have run, unless one of them has printed it.

    A handler that forwards to loguru, for example, prints to a captured descriptor, so the record
    would appear twice.
    """
    printed = io.StringIO()
    try:
        with descriptors.copied_to(printed):
            yield
    finally:
        # Store the line unless a handler has printed its message. Exact copies of the line in the
        # printed text do not count: they are separate records, from a process that the job has
        # forked.
        if not message or message not in printed.getvalue().replace(line, ""):
            buffer.write(line)


def format_record(record: logging.LogRecord) -> str:
    """Return the record's unmasked line, or "" if the record is malformed."""
    try:
        return _FORMATTER.format(record) + "\n"
    except RunStopped:
        raise  # a signal handler has just asked the job to stop
    except Exception:  # noqa: BLE001 - the project's handlers report the malformed record
        return ""


def _mask_record(buffer: OutputBuffer, record: logging.LogRecord) -> str:
    """Mask the record's secrets for the project's handlers, and return its line for the buffer."""
    exc_text = record.exc_text
    if not (text := format_record(record)):
        return ""
    if buffer.mask is not str:
        log_events.mask_extra(record, buffer.mask)
        if record.exc_info and record.exc_info[0] is not None:
            log_handlers.hide_exception(record, buffer.mask(record.exc_text or ""))
    # Keep an event a dictionary, because structlog's formatter needs one.
    if is_event := buffer.mask is not str and log_events.is_event(record):
        record.msg = log_events.masked_event(cast(dict[Any, Any], record.msg), buffer.mask)
    if buffer.mask(text) == text:
        # Drop the traceback text that was just cached, because the project's formatter may render
        # tracebacks differently.
        record.exc_text = exc_text
        return text
    record.exc_text = record.exc_text and buffer.mask(record.exc_text)
    record.message = buffer.mask(record.message)
    if not is_event:
        record.msg, record.args = record.message, ()
    return text


def separate() -> None:
    """Give ``sys`` and the log handlers new streams, on copies of descriptors 1 and 2.

    Streams that other code has bound at import stay on the descriptors, and are captured with them.
    """
    copies = {1: _copy(1, sys.__stdout__), 2: _copy(2, sys.__stderr__)}
    for handler in _stream_handlers():
        with contextlib.suppress(AttributeError, KeyError, OSError, ValueError):
            handler.setStream(copies[handler.stream.fileno()])
    for stream in (sys.__stdout__, sys.__stderr__, sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            with contextlib.suppress(OSError, ValueError):  # The stream may be closed or detached.
                stream.reconfigure(encoding="utf-8", errors="replace", line_buffering=True)
    _replaced.extend((sys.stdout, sys.stderr))
    sys.stdout, sys.stderr = copies.values()


def _copy(descriptor: int, original: TextIO | None) -> TextIO:
    encoding = original.encoding if original else None
    return open(os.dup(descriptor), "w", 1, encoding, "backslashreplace", closefd=False)


def _stream_handlers() -> list[logging.StreamHandler[TextIO]]:
    # Use logging's private list of all handlers, because those of a QueueListener are not attached
    # to any logger.
    references = vars(logging)["_handlerList"] if has_private(logging, "_handlerList") else ()
    handlers = [reference() for reference in list(references)]
    return [each for each in handlers if isinstance(each, logging.StreamHandler)]
