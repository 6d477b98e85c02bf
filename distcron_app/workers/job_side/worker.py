"""Worker processes: execute the node's assignments and send events back in batches."""

import abc
import contextlib
import logging
import math
import os
import queue
import socket
import sys
import threading
from collections.abc import Iterator
from typing import Any, NoReturn, TextIO

from django.db import connections
from django.utils.text import capfirst

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.cancellation import StatementCanceller, StatementEvent
from distcron_app.database.failover import retire_connections
from distcron_app.database.sqlite_turns import take_turns_in_worker
from distcron_app.jobs.context import JobContext, current_context
from distcron_app.runtime.lazy import resolve
from distcron_app.workers import worker_signals
from distcron_app.workers.attempts import stop_signal
from distcron_app.workers.attempts.connections import reuse_connections
from distcron_app.workers.attempts.environment import save_startup_context
from distcron_app.workers.attempts.error_text import with_hint
from distcron_app.workers.attempts.runner import TRANSACTIONAL, Assignment, Outcome, execute
from distcron_app.workers.events import describe_fault
from distcron_app.workers.fork_safety import forking
from distcron_app.workers.ipc import EventSender, FrameReader
from distcron_app.workers.job_side.children import ChildTracker
from distcron_app.workers.output import capture
from distcron_app.workers.output.log_records import RecordHandler, follow_rotations
from distcron_app.workers.progress import ProgressReporter
from distcron_app.workers.wire import AssignmentReader, WorkerOptions, encode_outcome

# The size of psycopg's pool unless configured otherwise.
_DEFAULT_POOL_SIZE = 4
# The time for an aborted worker's exit handlers before its SQL statements are cancelled. The node
# kills the worker one second later.
_CUT_OFF_SECONDS = 2.0
# The number of descriptors that must be free, because a run needs a few, for example to import a
# module and connect to the database.
_SPARE = 8


class Worker(abc.ABC):
    """The worker's side of the link to the node."""

    def __init__(self, link: socket.socket, options: WorkerOptions) -> None:
        self._link = link
        link.setblocking(True)  # Override any socket.setdefaulttimeout().
        self._options = options
        self._log_stream: TextIO | None = None
        self._clock = Clock()
        # A process that serves one run has no use for a connection after it.
        self._connection_idle_seconds = (
            0 if options.is_fresh else get_config().connection_idle_seconds
        )
        self._work: queue.SimpleQueue[Assignment | None] = queue.SimpleQueue()
        self._events = EventSender(link)
        self._contexts: dict[int, JobContext] = {}
        self._assignments = AssignmentReader()
        # The time after which the node may give the next runs to others, unless a thread has taken
        # them. Each run keeps its deadline, because it may be elsewhere when a later one arrives.
        self._take_by = math.inf
        self._deadlines: dict[int, float] = {}
        self._reporter = ProgressReporter(self._events.put)
        self._children = ChildTracker(self._contexts)
        # The schedules that may have used up the file descriptors.
        self._leaking: list[str] = []
        self._statements = StatementCanceller(self._report_statements)
        worker_signals.ignore_stop_signals()
        stop_signal.listen()

    def run(self) -> None:
        """Serve until the node asks the worker to stop."""
        follow_rotations()
        _size_connection_pools(self._options.threads)
        take_turns_in_worker(_current_run_id)
        save_startup_context()
        capture.install()
        if self._options.relays_log:
            logging.lastResort = RecordHandler(self._log_stream)
        worker_signals.reset_after_fork(self._after_job_fork)
        with worker_signals.blocked():
            idle_sessions = reuse_connections(self._clock, self._connection_idle_seconds)
            threading.Thread(target=self._events.send_forever, name="send", daemon=True).start()
            threading.Thread(target=self._reporter.watch, name="live", daemon=True).start()
        self._events.send(["ready"])
        self._serve()
        self._events.flush()
        idle_sessions.close()
        forking.close_connections()

    @abc.abstractmethod
    def _serve(self) -> None:
        """Execute assignments until the work queue yields None."""

    def _after_job_fork(self) -> None:
        self._link.close()
        capture.after_fork()
        forking.detach_connections()

    def _read_commands(self) -> None:
        """Handle commands until "stop"; exit immediately if the node has died."""
        reader = FrameReader()
        with contextlib.suppress(OSError):
            while data := self._link.recv(65536):
                for command, payload in reader.feed(data):
                    if command == "stop":
                        self._work.put(None)
                        return
                    self._handle(command, payload)
        os._exit(0)

    def _handle(self, command: str, payload: list[Any]) -> None:
        if command in AssignmentReader.COMMANDS:
            if assignments := self._assignments.feed(command, payload):
                self._accept([self._create_context(each) for each in assignments])
        elif command == "abort":
            self._abort()
        elif command == "drain":
            stop_signal.announce()
        elif command == "reconnect":
            retire_connections(payload[0])
        elif command == "take_by":
            self._take_by = payload[0]
        elif command == "probe":
            self._events.put(["turning"])
        elif command == "cancel":
            for run_id, cause, reason in payload:
                context = self._contexts.get(run_id)
                if context is not None:
                    context.cancel(cause, reason=reason)

    def _accept(self, assignments: list[Assignment]) -> None:
        for assignment in assignments:
            self._work.put(assignment)

    def _abort(self) -> NoReturn:
        """Exit in the middle of the jobs, after flushing buffers.

        The flush matters because the buffers also hold data of jobs that have finished.
        """
        try:
            list(self._take_unstarted())
            # Starting the timer fails if a job has used up the threads.
            with contextlib.suppress(RuntimeError):
                threading.Timer(_CUT_OFF_SECONDS, self._cut_off).start()
            forking.run_exit_handlers()
            self._cut_off()
        finally:
            os._exit(1)

    def _cut_off(self) -> None:
        # Mute events first, so that a job's reaction to its cancelled statement is not reported as
        # its outcome.
        self._events.mute()
        self._statements.cut_off()

    def _report_statements(self, event: StatementEvent) -> None:
        # Announce the attempt rather than its failure, because a kill may come first.
        if event not in ("began", "ended"):
            self._events.send_first(["cancelling", event == "cancelling"])
        # A process that has not imported the locks holds none, and a fresh worker need not load
        # them.
        orphans = sys.modules.get("distcron_app.locks.orphans")
        if report := getattr(orphans, "report_statements", None):
            report(event)

    def _take_unstarted(self) -> Iterator[Assignment]:
        """Remove and yield the assignments that no thread has started."""
        with contextlib.suppress(queue.Empty):
            while (assignment := self._work.get_nowait()) is not None:
                self._contexts.pop(assignment.run_id, None)
                yield assignment

    def _create_context(self, assignment: Assignment) -> Assignment:
        # Create the context before a thread takes the run, so that an early cancel still reaches
        # it.
        self._contexts[assignment.run_id] = assignment.context(
            on_progress=self._reporter.progress, on_checkpoint=self._reporter.checkpoint
        )
        return assignment

    def _report_taken(self, run_id: int) -> None:
        """Tell the node that a job is about to begin. After a crash, it repeats all other runs."""
        self._events.send_first(["taken", run_id])

    def _start_timeout(self, assignment: Assignment) -> None:
        if assignment.delivery == TRANSACTIONAL:
            resolve(self._options.transact)  # The import must not count towards the timeout.
        if assignment.timeout_seconds is not None:
            # Send from this thread, because a job that holds the GIL would block the sender thread.
            self._events.send(["began", assignment.run_id, self._clock.monotonic()])

    def _cancel_statements(self) -> None:
        # Cancel only in job code. Outside it, the statement may be a transactional run's commit.
        if any(context.is_in_job for context in list(self._contexts.values())):
            self._statements.cancel_once()

    def _execute(self, assignment: Assignment) -> Outcome:
        context = self._contexts[assignment.run_id]
        self._reporter.begin(context)
        outcome = execute(
            assignment,
            context=context,
            output_limit_bytes=self._options.output_limit_bytes,
            is_alone=self._options.threads == 1,
            transact=self._options.transact,
        )
        self._reporter.end(assignment.run_id)
        self._contexts.pop(assignment.run_id, None)
        return outcome

    def _check_descriptors(self, assignment: Assignment, outcome: Outcome) -> Outcome:
        """Ask to be replaced if no descriptors are left, and add the cause to a failed outcome."""
        has_failed = outcome.state == "failed"
        if not self._leaking and _lacks_descriptors():
            others = {each.schedule_key for each in self._contexts.copy().values()}
            self._leaking = sorted({assignment.schedule_key, *others})
            self._events.put(["broken", "no_descriptors", self._leaking])
        if not (self._leaking and has_failed):
            return outcome
        hint = capfirst(describe_fault("no_descriptors", self._leaking))
        return outcome._replace(error=with_hint(outcome.error, f"{hint}."))

    def _report(self, outcome: Outcome) -> None:
        self._events.put(["ended", *encode_outcome(outcome)])


class SharedWorker(Worker):
    """Runs several jobs concurrently, each in a thread."""

    def _serve(self) -> None:
        self._children.watch()
        for number in range(self._options.threads):
            # These are not daemon threads, because the threads that a job starts would inherit the
            # flag.
            threading.Thread(target=self._run_jobs, name=f"job-{number}").start()
        self._read_commands()

    def _accept(self, assignments: list[Assignment]) -> None:
        for assignment in assignments:
            self._deadlines[assignment.run_id] = self._take_by
        super()._accept(assignments)

    def _run_jobs(self) -> None:
        try:
            while (assignment := self._work.get()) is not None:
                self._run_one(assignment)
        except BaseException:  # noqa: BLE001 - a dead thread would leave its run open forever
            sys.excepthook(*sys.exc_info())
            os._exit(1)
        self._work.put(None)  # Pass the stop marker on to the next thread.
        connections.close_all()

    def _run_one(self, assignment: Assignment) -> None:
        # Report first, so that a node that has had no report by the deadline knows the result.
        self._report_taken(assignment.run_id)
        deadline = self._deadlines.pop(assignment.run_id)
        if self._leaking or self._clock.monotonic() > deadline:
            del self._contexts[assignment.run_id]
            self._events.put(["returned", [assignment.run_id]])
            return
        outcome = self._check_descriptors(assignment, self._execute(assignment))
        if self._children.has_started_any(assignment.run_id):
            outcome, has_left_any = self._children.end_run(outcome)
            if has_left_any:
                # Retire this worker, because a library may still hold a handle to a killed process.
                self._events.put(["retire"])
        self._report(outcome)


def _size_connection_pools(threads: int) -> None:
    """Fit psycopg's pools to the worker: open one connection at first, and allow one per thread.

    A job keeps its connection until it ends, so with the default size a fifth concurrent job would
    fail with ``PoolTimeout``. And each of a node's many workers would open ``min_size`` of them.
    """
    forking.close_connections()
    for alias, database in connections.settings.items():
        pool = database["OPTIONS"].get("pool")
        if pool and connections[alias].vendor == "postgresql":
            options = {} if pool is True else pool
            minimum = options.get("min_size", _DEFAULT_POOL_SIZE)
            sizes = {
                "min_size": min(1, minimum),
                "max_size": options.get("max_size") or threads + minimum,
            }
            database["OPTIONS"]["pool"] = options | sizes


def _current_run_id() -> int | None:
    context = current_context()
    return context.run_id if context else None


def _lacks_descriptors() -> bool:
    """Return whether few file descriptors are left. Each new one gets the lowest free number."""
    try:
        os.fstat(os.sysconf("SC_OPEN_MAX") - _SPARE)
    except OSError, OverflowError:
        return False
    return True
