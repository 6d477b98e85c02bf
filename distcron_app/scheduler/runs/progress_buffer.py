"""Buffer each run's latest progress, checkpoint and output for batched writes."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from typing import Any

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.database.rejections import escaped, write_apart
from distcron_app.lifecycle.attempts.output import Tokens
from distcron_app.scheduler.contention import BlockedRows, locked_runs
from distcron_app.scheduler.workers.events import Checkpointed, Printed, Progressed

ProgressEvent = Progressed | Checkpointed | Printed
TokensOf = Callable[[Collection[int]], Tokens]
Store = Callable[[Mapping[int, Any], Tokens], None]
_WRITE_SECONDS = 1.0


class ProgressBuffer:
    """Writes once per second, and keeps its data across a database outage. Not thread-safe."""

    def __init__(self, clock: Clock, blocked: BlockedRows | None = None) -> None:
        self._blocked = blocked or BlockedRows(clock, locked_runs)
        self._clock = clock
        self._write_at = 0.0
        self._progress: dict[int, tuple[float, str]] = {}
        self._checkpoints: dict[int, Any] = {}
        self._outputs: dict[int, str] = {}

    def __bool__(self) -> bool:
        return bool(self._progress or self._checkpoints or self._outputs)

    def add(self, event: ProgressEvent) -> None:
        if isinstance(event, Progressed):
            self._progress[event.run_id] = (event.percent, event.message)
        elif isinstance(event, Checkpointed):
            self._checkpoints[event.run_id] = event.data
        else:
            self._outputs[event.run_id] = event.text

    def discard(self, run_id: int, *, keep_checkpoint: bool) -> None:
        """Drop the data that a run's outcome replaces. A retry still needs the checkpoint."""
        self._progress.pop(run_id, None)
        self._outputs.pop(run_id, None)
        if not keep_checkpoint:
            self._checkpoints.pop(run_id, None)

    def forget(self, run_ids: Collection[int]) -> None:
        """Drop all data of runs that this node no longer owns."""
        if not self:
            return
        for run_id in run_ids:
            self.discard(run_id, keep_checkpoint=False)

    @property
    def wait_seconds(self) -> float:
        """Return the time until the next write, or infinity if the buffer is empty."""
        if not self:
            return math.inf
        return max(0.0, self._write_at - self._clock.monotonic())

    def write(self, tokens_of: TokensOf, *, now: Collection[int] = ()) -> None:
        """Write the data of the runs in ``now``, and of all others if the interval has passed.

        Uses a fixed number of statements. Raise DatabaseError. A locked row raises only if its run
        is in ``now``, and is deferred otherwise.
        """
        if now:
            self._store(tokens_of, now)
        if self.wait_seconds <= 0.0:
            self._write_at = self._clock.monotonic() + _WRITE_SECONDS
            run_ids = list({*self._progress, *self._checkpoints, *self._outputs})
            self._blocked.write(run_ids, lambda part: self._store(tokens_of, set(part)), key=int)

    def _store(self, tokens_of: TokensOf, run_ids: Collection[int]) -> None:
        for buffered, store, store_in_ascii in (
            (self._progress, lifecycle.report_progress, _report_escaped_progress),
            (self._checkpoints, lifecycle.store_checkpoints, _store_checkpoints_as_text),
            (self._outputs, lifecycle.store_live_output, _store_escaped_output),
        ):
            part: dict[int, Any] = {pk: buffered[pk] for pk in buffered if pk in run_ids}
            if part:
                _store_apart(part, tokens_of(part), store, store_in_ascii)
                for run_id in part:
                    del buffered[run_id]


def _store_apart(values: Mapping[int, Any], tokens: Tokens, store: Store, fallback: Store) -> None:
    """Store the values by run id, using ``fallback`` for any that the database rejects.

    A value that is rejected again is dropped.
    """
    write_apart(
        list(values),
        lambda run_ids: store({pk: values[pk] for pk in run_ids}, tokens),
        lambda pk, _cause: fallback({pk: values[pk]}, tokens),
    )


def _report_escaped_progress(values: Mapping[int, Any], tokens: Tokens) -> None:
    in_ascii = {pk: (percent, escaped(message)) for pk, (percent, message) in values.items()}
    lifecycle.report_progress(in_ascii, tokens)


def _store_checkpoints_as_text(values: Mapping[int, Any], tokens: Tokens) -> None:
    lifecycle.store_checkpoints(values, tokens, as_text=True)


def _store_escaped_output(values: Mapping[int, Any], tokens: Tokens) -> None:
    lifecycle.store_live_output({pk: escaped(text) for pk, text in values.items()}, tokens)
