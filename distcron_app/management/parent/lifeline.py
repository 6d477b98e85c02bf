"""A pipe that tells a node that it has a parent, and that closes however the parent ends."""

from __future__ import annotations

import os
import signal
import threading

VARIABLE = "DISTCRON_RELOADER_PIPE"


def create() -> int:
    """Return the end for the nodes. The other end stays open for as long as this process lives."""
    pipe, _write_end = os.pipe()
    return pipe


def take() -> int | None:
    """Return the pipe if a parent has started this process, and hide it from the node's jobs."""
    pipe = os.environ.pop(VARIABLE, "")
    return int(pipe) if pipe else None


def stop_when_closed(pipe: int) -> None:
    """Drain this node when its parent ends. This starts a thread, so fork the workers first."""

    def watch() -> None:
        os.read(pipe, 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, name="parent", daemon=True).start()
