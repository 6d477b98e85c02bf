"""The parent's record of a node that sleeps: when to start it, and what wakes it sooner."""

from __future__ import annotations

import contextlib
import math
import os
import select
from pathlib import Path
from typing import Any

from distcron_app.clock import Clock
from distcron_app.scheduler.liveness.systemd import ALIVE_FILE_VARIABLE

# A node is started this long, plus twice its last load time, before it is needed.
_LEAD_SECONDS = 5.0
_MAX_LEAD_SECONDS = 30.0
# The parent touches the liveness file while the node sleeps, and for this long after waking it, to
# cover its load. After that, the node has to touch the file itself.
_LOADING_SECONDS = 30.0


class Sleeper:
    """The parent's record of a sleeping node, kept until the woken node is ready.

    ``report`` is from ``describe_sleep()``, and ``pipe`` is the node's wake-up pipe.
    """

    def __init__(
        self, report: dict[str, Any], pipe: int, clock: Clock, *, load_seconds: float
    ) -> None:
        self.node_id: str = report["node"]
        self._path = report["path"]
        self._pipe = pipe
        self._clock = clock
        lead = min(_LEAD_SECONDS + 2 * load_seconds, _MAX_LEAD_SECONDS)
        # Wake by whichever clock is first. The wall clock can be stepped, and the monotonic one
        # stops while a virtual machine is paused.
        self._wake_at_monotonic = report["monotonic"] - lead
        self._wake_at_timestamp = report["timestamp"] - lead
        self._woken_at = math.inf

    @property
    def is_woken(self) -> bool:
        return self._woken_at < math.inf

    def take_wakeup(self) -> bool:
        """Return True if it is time to start the node. Only one call returns True."""
        if self.is_woken or not self._is_needed():
            return False
        self._woken_at = self._clock.monotonic()
        return True

    def wake_now(self) -> None:
        self._wake_at_monotonic = -math.inf

    def touch_alive_file(self) -> None:
        path = os.environ.get(ALIVE_FILE_VARIABLE)
        if path and self._clock.monotonic() < self._woken_at + _LOADING_SECONDS:
            with contextlib.suppress(OSError):
                Path(path).touch()

    def close(self, *, keeps_path: bool = False) -> None:
        """Close the wake-up pipe, and remove its path unless ``keeps_path``.

        Pass ``keeps_path`` if the database still lists the node as sleeping. Other processes then
        find a pipe without a reader, which shows them that no parent is waiting to wake the node.
        """
        if not keeps_path:
            with contextlib.suppress(OSError):
                os.unlink(self._path)
        os.close(self._pipe)

    def _is_needed(self) -> bool:
        poller = select.poll()
        poller.register(self._pipe, select.POLLIN)
        return (
            bool(poller.poll(0))
            or self._clock.monotonic() >= self._wake_at_monotonic
            or self._clock.now().timestamp() >= self._wake_at_timestamp
            # The temporary directory was cleaned, so wake the node to create a new pipe.
            or not os.path.exists(self._path)
        )


def describe_sleep(node_id: object, seconds: float, pipe_path: str, clock: Clock) -> dict[str, Any]:
    """Return a node's report that it is needed again in ``seconds``."""
    return {
        "node": str(node_id),
        "path": pipe_path,
        "monotonic": clock.monotonic() + seconds,
        "timestamp": clock.now().timestamp() + seconds,
    }
