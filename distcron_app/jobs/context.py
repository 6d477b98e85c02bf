"""``JobContext``: run details, progress, checkpoints and cancellation for a running job.

The job's thread shares the context with the thread that monitors its lease, so all methods are
thread-safe. For ``current_context()`` in the threads that a job starts, see ``threads``.

A context can also read its schedule's history. This package cannot import the models, so the app
supplies that query at start-up.
"""

import asyncio
import contextlib
import dataclasses
import json
import logging
import math
import sys
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any

from asgiref.sync import sync_to_async
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.database.exact_json import json_size
from distcron_app.errors import LeaseLost, RunStopped, RunTimedOut
from distcron_app.jobs.threads import attempt_value

# The minimum time between progress updates. Each update costs a message to the node, and users
# could not read them faster.
PROGRESS_INTERVAL_SECONDS = 0.25
PROGRESS_MESSAGE_LENGTH = 200
# Checkpoints are stored in the run's row, so they have to be small.
CHECKPOINT_LIMIT_BYTES = 65_536
CANCELLED = "cancelled"
LEASE_LOST = "lease_lost"
SHUTDOWN = "shutdown"
TIMEOUT = "timeout"
WORKER_DIED = "worker_died"
_STOP_EXCEPTIONS: dict[str, type[RunStopped]] = {LEASE_LOST: LeaseLost, TIMEOUT: RunTimedOut}

logger = logging.getLogger("distcron.context")

_CLOCK = Clock()

_current: ContextVar[JobContext] = ContextVar("distcron_job_context")
_query: Callable[[JobContext], datetime | None]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class EarlierAttempt:
    """The last recorded state of an interrupted attempt.

    ``node`` is the node's name, or "" if it was pruned. ``reason`` is a code such as ``node_died``.
    ``progress_percent`` is None if no progress was reported. ``checkpoint`` equals
    ``JobContext.last_checkpoint``.
    """

    number: int
    node: str = ""
    reason: str
    progress_percent: float | None = None
    progress_message: str = ""
    checkpoint: Any = None


class _SharedState:
    """The mutable state of a context, and its lock.

    Defaults are class attributes because most runs never change them.
    """

    cause = reason = ""
    is_stopped = is_in_job = False
    # Created on first use, because creating an Event takes longer than running a short job.
    stop: threading.Event | None = None
    reported: tuple[float, str] | None = None
    reported_at = -math.inf
    read_output: Callable[[], str] = staticmethod(str)
    count_output: Callable[[], int] = staticmethod(int)
    write_output: Callable[[str], object] | None = None
    interrupt: Callable[[], object] | None = None
    # The cached ``last_success_at``, or None until it has been read. The value is wrapped in a
    # tuple, because it can be None too.
    last_success: tuple[datetime | None] | None = None

    def __init__(self) -> None:
        self.lock = threading.Lock()

    def stop_event(self) -> threading.Event:
        """Return an event that is set when the job should stop."""
        with self.lock:
            if self.stop is None:
                self.stop = threading.Event()
                if self.is_stopped:
                    self.stop.set()
            return self.stop


# The order of the fields of ``ParentRun`` in the protocol between a node and its workers.
_PARENT_WIRE = ("run_id", "attempt", "schedule_key", "state", "reason", "scheduled_at", "result")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ParentRun:
    """A snapshot of the run that triggered this one in a chain.

    ``state`` is succeeded, failed, lost or skipped. ``scheduled_at`` is aware UTC. ``result`` is
    the job's return value in JSON values. If that could not be kept, reading it raises JobError.
    """

    run_id: int
    attempt: int
    schedule_key: str
    state: str
    reason: str
    scheduled_at: datetime
    # Left out of the repr, because it may contain secrets.
    result: Any = dataclasses.field(default=None, repr=False)

    def to_wire(self) -> list[Any]:
        """Serialize to a JSON-compatible list."""
        values = [getattr(self, name) for name in _PARENT_WIRE]
        return [value.isoformat() if isinstance(value, datetime) else value for value in values]

    @classmethod
    def from_wire(cls, wire: list[Any]) -> ParentRun:
        """Deserialize the result of ``to_wire``."""
        values = dict(zip(_PARENT_WIRE, wire, strict=True))
        return cls(**{**values, "scheduled_at": datetime.fromisoformat(values["scheduled_at"])})


@dataclasses.dataclass(slots=True, kw_only=True, eq=False)
class JobContext:
    """A job's interface to its current attempt. Assigning attributes does not change the run.

    Attributes:
        scheduled_at: The scheduled time, aware UTC. A chained run inherits its parent's.
        fencing_token: Increases with each claim. An external system that stores the highest
            token can reject writes from older attempts.
        recovered_from: The previous attempt, if its node or worker died or its lock was
            released or lost. None for a first attempt or a retry.
        last_checkpoint: The latest checkpoint of an earlier attempt, or None.
        parent: The run that triggered this one in a chain, or None.
        on_progress, on_checkpoint: Callbacks, which must not block.
        find_last_success: Reads ``last_success_at``, which is None without it.
    """

    run_id: int
    schedule_id: int
    schedule_key: str
    job: str
    scheduled_at: datetime
    attempt: int
    fencing_token: int
    recovered_from: EarlierAttempt | None = None
    last_checkpoint: Any = dataclasses.field(default=None, repr=False)
    parent: ParentRun | None = None
    on_progress: Callable[[float, str], None] | None = dataclasses.field(default=None, repr=False)
    on_checkpoint: Callable[[Any], None] | None = dataclasses.field(default=None, repr=False)
    find_last_success: Callable[[JobContext], datetime | None] | None = dataclasses.field(
        default=None, repr=False
    )
    # Jobs that send a task to a task queue use these two fields: the time at which the run times
    # out, and whether the run ends when its transaction commits.
    timeout_at: datetime | None = dataclasses.field(default=None, repr=False)
    is_transactional: bool = dataclasses.field(default=False, repr=False)
    clock: Clock = dataclasses.field(default=_CLOCK, repr=False)
    _shared: _SharedState = dataclasses.field(default_factory=_SharedState, init=False, repr=False)

    def __post_init__(self) -> None:
        if self.scheduled_at.tzinfo is None:
            raise ValueError(f"JobContext 'scheduled_at': must be aware, got {self.scheduled_at}.")

    @property
    def is_recovery(self) -> bool:
        """Whether the previous attempt was interrupted and may have left partial work."""
        return self.recovered_from is not None

    @property
    def idempotency_key(self) -> str:
        """A key for the scheduled run that stays the same across retries and recoveries.

        For a chained run, it identifies the parent's attempt, and for a task, its run.
        """
        if self.job.startswith("task:"):
            return f"{self.schedule_id}:task:{self.run_id}"
        if self.parent is not None:
            return f"{self.schedule_id}:after:{self.parent.run_id}:{self.parent.attempt}"
        return f"{self.schedule_id}:{self.scheduled_at.astimezone(UTC).isoformat()}"

    @property
    def last_success_at(self) -> datetime | None:
        """The scheduled time of the schedule's previous successful run, aware UTC, or None.

        It is before ``scheduled_at``. Manual and backfill runs do not count, nor do runs that
        finished after this one first started. The first read queries the database, so async code
        must await ``alast_success_at()``; here it raises RuntimeError.
        """
        known = self._shared.last_success
        if known is None:
            if is_in_event_loop():
                raise RuntimeError(
                    _(
                        "ctx.last_success_at reads the database. In async code, use "
                        "await ctx.alast_success_at()."
                    )
                )
            found = self.find_last_success(self) if self.find_last_success else None
            with self._shared.lock:
                # Keep the first value if another thread of the job has read it meanwhile.
                known = self._shared.last_success = self._shared.last_success or (found,)
        return known[0]

    async def alast_success_at(self) -> datetime | None:
        """Return ``last_success_at`` without blocking the event loop."""
        return await sync_to_async(lambda: self.last_success_at)()

    @property
    def cancelled(self) -> bool:
        """Whether the job should stop as soon as it safely can."""
        return self._shared.is_stopped

    @property
    def cancel_cause(self) -> str:
        """A description of why the job should stop, or ""."""
        return self._shared.cause

    @property
    def cancel_reason(self) -> str:
        """The reason code for stopping, such as ``lease_lost``, or ""."""
        return self._shared.reason

    def cancel(self, cause: str, *, reason: str = LEASE_LOST) -> None:
        """Ask the job to stop. Only the first call has an effect."""
        with self._shared.lock:
            if not self._shared.is_stopped:
                self._shared.cause, self._shared.reason = cause, reason
                self._shared.is_stopped = True
                if self._shared.stop is not None:
                    self._shared.stop.set()
                if self._shared.interrupt is not None:
                    self._shared.interrupt()

    def check(self) -> None:
        """Raise RunStopped if the job should stop. Call this wherever stopping is safe.

        The subclasses LeaseLost and RunTimedOut indicate a lost lock and a timeout.
        """
        if self.cancelled:
            raise self._stop_exception(self.cancel_cause)

    def wait(self, seconds: float) -> None:
        """Sleep for ``seconds``, raising RunStopped as soon as the job should stop."""
        self.clock.wait(self._shared.stop_event(), seconds)
        self.check()

    def progress(self, percent: float, message: object = "") -> None:
        """Report progress from 0 to 100, with a message of up to 200 characters.

        Updates beyond four per second are dropped, except for 100. This never blocks, and delivery
        errors are only logged.
        """
        if isinstance(percent, bool) or not isinstance(percent, int | float):
            raise TypeError(_("Progress must be a number from 0 to 100, got %r.") % (percent,))
        if not 0 <= percent <= 100:
            raise ValueError(_("Progress must be from 0 to 100, got %r.") % (percent,))
        text = "" if message is None else str(message)
        report = (float(percent), " ".join(text.split())[:PROGRESS_MESSAGE_LENGTH])
        if self.on_progress is not None and self._should_report(report):
            try:
                self.on_progress(*report)
            except RunStopped:
                # A signal handler raised this to stop the job, so it is not a failure of the
                # callback.
                raise
            except Exception:
                logger.exception("progress_failed run=%s", self.run_id)

    def checkpoint(self, data: Any) -> None:
        """Save ``data`` for later attempts of this run, which read it as ``last_checkpoint``.

        Each call replaces the previous checkpoint; None clears it, as does a successful run. The
        call returns immediately and the data is stored within about a second. Until then it
        survives a worker crash, but not a node crash. Secrets are masked for display only.

        Raise TypeError if the data is not JSON serializable, or ValueError if it exceeds 65,536
        bytes.
        """
        text = self._as_json(data)
        size = json_size(data)
        if size > CHECKPOINT_LIMIT_BYTES:
            message = _(
                "Checkpoint of run %(run)d: %(size)d bytes of JSON exceeds the limit of "
                "%(limit)d. Store the data elsewhere and save a reference to it."
            )
            params = {"run": self.run_id, "size": size, "limit": CHECKPOINT_LIMIT_BYTES}
            raise ValueError(message % params)
        if self.on_checkpoint is not None:
            # Pass a copy, since the job may modify the object.
            self.on_checkpoint(json.loads(text))

    def output(self) -> str:
        """Return the job's output so far, with secrets masked."""
        return self._shared.read_output()

    @property
    def output_bytes(self) -> int:
        """The size of the output so far, including any truncated part."""
        return self._shared.count_output()

    def attach_output(
        self, read: Callable[[], str], count: Callable[[], int], write: Callable[[str], object]
    ) -> None:
        """Set the functions behind ``output()``, ``output_bytes`` and ``write_output()``.

        The runner calls this before the job starts.
        """
        self._shared.read_output, self._shared.count_output = read, count
        self._shared.write_output = write

    def _as_json(self, data: Any) -> str:
        try:
            return json.dumps(data, allow_nan=False)
        except (TypeError, ValueError, RecursionError) as error:
            message = _("Checkpoint of run %(run)d: %(problem)s. Use a JSON-serializable value.")
            raise TypeError(message % {"run": self.run_id, "problem": error}) from error

    def in_job(self) -> contextlib.AbstractContextManager[None]:
        """Mark the block as job code, which ``terminate`` may interrupt. Used by the runner."""
        return _InJob(self._shared)

    @property
    def is_in_job(self) -> bool:
        """Whether job code is running; see ``in_job``. Used by workers."""
        return self._shared.is_in_job

    @contextlib.contextmanager
    def interrupted_by(self, interrupt: Callable[[], object]) -> Iterator[None]:
        """Call ``interrupt`` if the run is cancelled before or during the block.

        It is called at most once, from any thread, and must not block.
        """
        with self._shared.lock:
            self._shared.interrupt = interrupt
            if self.cancelled:
                interrupt()
        try:
            yield
        finally:
            with self._shared.lock:
                self._shared.interrupt = None

    def terminate(self, signal_name: str) -> None:
        """Mark the run as stopped by a signal, and raise RunStopped if job code is running.

        Call it from a signal handler. The reason is ``worker_died`` unless the run was already
        cancelled. This takes no lock, because the interrupted thread may hold it.
        """
        if not self.cancelled:
            self._shared.cause = f"its process received {signal_name}"
            self._shared.reason = WORKER_DIED
        if self._shared.is_in_job:
            raise self._stop_exception(f"{self.cancel_cause}; stopped by {signal_name}")

    def _stop_exception(self, cause: str) -> RunStopped:
        return _STOP_EXCEPTIONS.get(self.cancel_reason, RunStopped)(
            _("Run %d") % self.run_id, cause
        )

    def _should_report(self, report: tuple[float, str]) -> bool:
        now = self.clock.monotonic()
        with self._shared.lock:
            if report == self._shared.reported:
                return False
            too_soon = now - self._shared.reported_at < PROGRESS_INTERVAL_SECONDS
            if too_soon and report[0] < 100:
                return False
            self._shared.reported, self._shared.reported_at = report, now
            return True


def current_context() -> JobContext | None:
    """Return the context of the current sync or async job, or None outside a job."""
    return attempt_value(_current)


def write_output(text: str) -> None:
    """Add to the run's output, even if the job has replaced ``sys.stdout``, or else print."""
    context = current_context()
    write = (context and context._shared.write_output) or sys.stdout.write
    write(text)


def is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


# This is a class because every run enters it, and @contextmanager is several times slower.
class _InJob(contextlib.AbstractContextManager[None]):
    __slots__ = ("_shared",)

    def __init__(self, shared: _SharedState) -> None:
        self._shared = shared

    def __enter__(self) -> None:
        self._shared.is_in_job = True

    def __exit__(self, *_: object) -> None:
        self._shared.is_in_job = False


def use_context(context: JobContext) -> contextlib.AbstractContextManager[object]:
    """Make ``context`` the current one for the block."""
    return _current.set(context)


def use_query(query: Callable[[JobContext], datetime | None]) -> None:
    """Register the function that ``find_last_success()`` calls."""
    global _query
    _query = query


def find_last_success(context: JobContext) -> datetime | None:
    """Read the value of ``context.last_success_at`` from the database."""
    return _query(context)
