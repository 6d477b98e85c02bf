"""Report the progress, checkpoints and output of running jobs.

A job may print or save checkpoints at any rate. Only the latest state is sent, at a limited rate.
"""

import dataclasses
import threading
from collections.abc import Callable
from typing import Any

from distcron_app.clock import Clock
from distcron_app.jobs.context import JobContext
from distcron_app.workers.output import capture

# The poll interval, which is also the longest that a checkpoint is delayed.
_POLL_SECONDS = 0.25
_OUTPUT_SECONDS = 1.0
# Output is sent in full, because masking and truncation change earlier parts. Long output is sent
# less often, to stay within this rate per run.
_OUTPUT_BYTES_PER_SECOND = 65_536


@dataclasses.dataclass(slots=True)
class _RunState:
    context: JobContext
    output_at: float
    sent_bytes: int = 0
    checkpoint_at: float = 0.0
    # The latest unsent checkpoint, in a tuple because None is a valid checkpoint.
    pending: tuple[Any, ...] = ()


class ProgressReporter:
    """Watches the runs of one process and passes their messages to ``send``. Thread-safe."""

    def __init__(self, send: Callable[[list[Any]], None], *, clock: Clock | None = None) -> None:
        self._send = send
        self._clock = clock or Clock()
        self._lock = threading.Lock()
        self._runs: dict[int, _RunState] = {}
        self._busy = threading.Event()

    def begin(self, context: JobContext) -> None:
        """Watch a run from now on."""
        state = _RunState(context, self._clock.monotonic() + _OUTPUT_SECONDS)
        with self._lock:
            self._runs[context.run_id] = state
            if not self._busy.is_set():
                self._busy.set()

    def end(self, run_id: int) -> None:
        """Send the run's pending checkpoint and stop watching it."""
        with self._lock:
            state = self._runs.pop(run_id, None)
            if state is not None and state.pending:
                self._send_checkpoint(run_id, state)

    def progress(self, run_id: int, percent: float, message: str) -> None:
        self._send(["progress", run_id, percent, capture.clean_text(message)])

    def checkpoint(self, run_id: int, data: Any) -> None:
        """Send the checkpoint, or delay it briefly if another was just sent."""
        now = self._clock.monotonic()
        with self._lock:
            state = self._runs.get(run_id)
            if state is None:
                return
            state.pending = (data,)
            if now >= state.checkpoint_at:
                state.checkpoint_at = now + _POLL_SECONDS
                self._send_checkpoint(run_id, state)

    def watch(self) -> None:
        """Poll forever. Sleeps while there are no runs."""
        never = threading.Event()
        while True:
            self._busy.wait()
            self.poll()
            self._clock.wait(never, _POLL_SECONDS)

    def poll(self) -> None:
        """Send the checkpoints and output that are due."""
        now = self._clock.monotonic()
        with self._lock:
            runs = list(self._runs.items())
            if not runs:
                self._busy.clear()
        for run_id, state in runs:
            # Read the output outside the lock: it may be long, and a finishing job must not wait.
            text = self._new_output(state, now)
            with self._lock:
                if self._runs.get(run_id) is not state:
                    continue
                self._send_checkpoint(run_id, state)
                if text is not None:
                    self._send(["output", run_id, text])

    def _new_output(self, state: _RunState, now: float) -> str | None:
        written = state.context.output_bytes
        if now < state.output_at or written == state.sent_bytes:
            return None
        text = state.context.output()
        state.sent_bytes = written
        state.output_at = now + max(_OUTPUT_SECONDS, len(text) / _OUTPUT_BYTES_PER_SECOND)
        return text

    def _send_checkpoint(self, run_id: int, state: _RunState) -> None:
        pending, state.pending = state.pending, ()
        for data in pending:
            self._send(["checkpoint", run_id, data])
