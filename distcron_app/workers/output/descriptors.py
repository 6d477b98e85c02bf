"""Capture file descriptors 1 and 2 in a process that runs one job at a time."""

import contextlib
import io
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator

from distcron_app.platforms import UNBUFFERED, native

# The pipe is large because its reader needs the GIL. A C function that holds the GIL blocks once it
# has written this much.
PIPE_BYTES = 1024 * 1024
_READ_BYTES = 65_536
# The program of start_sink(), which discards its input. A read may find nothing, because the pipe
# is non-blocking and the worker reads it too until it exits.
_SINK = """
import os, select
while select.select([0], [], []):
    try:
        os.read(0, 65536) or os._exit(0)
    except BlockingIOError:
        pass
"""


class DescriptorCapture:
    """Send the output of child processes and C libraries to ``target``, or else to stderr."""

    def __init__(self) -> None:
        self.target: Callable[[str], None] | None = None
        # If set, a run gets this text once instead of the output, which may not be its own.
        self.replacement: str | None = None
        # Reentrant, because a job's signal handler may print.
        self._lock = threading.RLock()
        self._decoder = native.output_decoder()
        # Keep a reference, because discarding a running Popen gives a ResourceWarning.
        self._sink: subprocess.Popen[bytes] | None = None
        self._copies: list[io.StringIO] = []
        self._stderr = os.dup(2)
        self._pipe, write_end = native.open_pipe(PIPE_BYTES)
        os.dup2(write_end, 1)
        os.dup2(write_end, 2)
        os.close(write_end)
        for name, value in UNBUFFERED.items():
            os.environ.setdefault(name, value)
        threading.Thread(target=self._read_forever, name="output", daemon=True).start()

    def drain(self) -> bool:
        """Forward everything in the pipe. Return False once all writers have closed it."""
        with self._lock, contextlib.suppress(OSError):
            for _ in range(PIPE_BYTES // _READ_BYTES):
                data = native.read_pipe(self._pipe, _READ_BYTES)
                if not data:
                    return False
                if (target := self.target) and self.replacement is not None:
                    target(self.replacement)
                    self.replacement = ""
                elif target:
                    text = self._decoder.decode(data)
                    target(text)
                    for copy in tuple(self._copies):
                        copy.write(text[: max(0, PIPE_BYTES - copy.tell())])
                else:
                    os.write(self._stderr, data)
        return True

    @contextlib.contextmanager
    def copied_to(self, copy: io.StringIO) -> Iterator[None]:
        """Also write the output of the block to ``copy``, up to the size of the pipe."""
        self.drain()
        self._copies.append(copy)
        try:
            yield
        finally:
            self.drain()
            self._copies.remove(copy)

    def start_sink(self) -> None:
        """Start a detached process that reads the pipe and discards the output.

        Without a reader, the remaining writers would die of SIGPIPE once this process exits. The
        reader exits when the last writer has closed the pipe.
        """
        with contextlib.suppress(OSError):
            # Use Popen, because posix_spawn() cannot start a session in some builds of Python, such
            # as conda-forge's.
            self._sink = subprocess.Popen(  # noqa: S603
                [sys.executable, "-I", "-S", "-c", _SINK],
                stdin=self._pipe,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )

    def _read_forever(self) -> None:
        while self.drain():
            native.wait_for_pipe(self._pipe)


def detach_standard_streams() -> None:
    """Point ``sys.__stdout__`` and ``sys.__stderr__`` at duplicates of their descriptors.

    The project's log handlers hold these objects. Their output then still reaches the node's log
    when descriptors 1 and 2 are captured.
    """
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is not None:
            stream.flush()
            raw = getattr(stream.buffer, "raw", stream.buffer)
            io.FileIO.__init__(raw, os.dup(raw.fileno()), "w", closefd=False)  # type: ignore[arg-type]
