"""Keep the end of each worker's standard error, on its way through the fork server.

A process that cannot load the project never reaches distcron's code, so its standard error is the
only record of the cause.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable

from distcron_app.scheduler.workers import processes

TAIL_BYTES = 32_768
# Enough to empty a pipe with one read.
_READ_BYTES = 1024 * 1024


class ErrorPipes:
    def __init__(self) -> None:
        # Maps each pipe's read end to its worker's pid. A pipe stays open while a detached process
        # holds it.
        self.workers: dict[int, int] = {}
        self._tails: dict[int, bytes] = {}

    def fork(self) -> int:
        """Like ``os.fork()``, but give the child a pipe as its standard error."""
        pipe, write_end = os.pipe()
        if pid := processes.fork():
            os.set_blocking(pipe, False)
            self.workers[pipe], self._tails[pid] = pid, b""
        else:
            os.dup2(write_end, 2)
        os.close(write_end)
        return pid

    def relay(self, readable: Iterable[int]) -> None:
        """Copy the contents of these pipes to standard error. Other descriptors are ignored."""
        for pipe in self.workers.keys() & readable:
            with contextlib.suppress(OSError):
                data, pid = os.read(pipe, _READ_BYTES), self.workers[pipe]
                if not data:
                    del self.workers[pipe]
                    os.close(pipe)
                elif pid in self._tails:
                    self._tails[pid] = (self._tails[pid] + data)[-TAIL_BYTES:]
                while data:
                    data = data[os.write(2, data) :]

    def take_tail(self, pid: int) -> str:
        """Return the last lines of a worker that has exited."""
        self.relay(self.workers)
        return tail_text(self._tails.pop(pid, b""))


def tail_text(tail: bytes) -> str:
    if len(tail) == TAIL_BYTES:
        # Drop the truncated first line. It could show part of a secret, which masking would not
        # find.
        tail = tail.partition(b"\n")[2]
    return tail.decode(errors="replace")
