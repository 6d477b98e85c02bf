"""A worker that runs async jobs concurrently on one event loop.

The loop runs in the main thread, so that a signal can interrupt a job that blocks it.
"""

import asyncio
import contextlib
import os
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from typing import Any

from distcron_app.database.connection import connection_pool_sizes
from distcron_app.workers import worker_signals
from distcron_app.workers.attempts.environment import new_context
from distcron_app.workers.attempts.runner import Assignment
from distcron_app.workers.job_side.worker import Worker
from distcron_app.workers.shared_loop.attempt import (
    JobScope,
    LoopAttempt,
    interrupt_blocking_job,
    new_event_loop,
)
from distcron_app.workers.shared_loop.threads import LoopThreads
from distcron_app.workers.wire import WorkerOptions

# The threads for the jobs' synchronous calls, unless THREADS is set.
_DEFAULT_THREADS = 8


class LoopWorker(Worker):
    """Starts each assignment at once. The node enforces the concurrency limit."""

    def __init__(self, link: socket.socket, options: WorkerOptions) -> None:
        threads = options.threads if options.threads > 1 else _DEFAULT_THREADS
        options = options._replace(threads=min([threads, *connection_pool_sizes()]))
        super().__init__(link, options)
        self._loop = new_event_loop()
        self._threads = LoopThreads(options.threads)
        self._scopes: dict[int, JobScope] = {}
        # The runs that have not started. Whichever thread pops a run from this dict owns it, so a
        # run is either started or returned to the node, never both.
        self._unstarted: dict[int, Assignment] = {}
        # Keep references to the tasks, because the loop holds only weak ones.
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_stopping = False
        signal.signal(signal.SIGURG, interrupt_blocking_job)

    def _serve(self) -> None:
        self._children.watch()
        asyncio.set_event_loop(self._loop)
        with worker_signals.blocked():
            threading.Thread(target=self._read_until_stopped, name="read", daemon=True).start()
        while not self._is_stopping:
            # If a task raises one of these, asyncio stores it in the task but also exits
            # run_forever(), so enter the loop again.
            with contextlib.suppress(SystemExit, KeyboardInterrupt):
                self._loop.run_forever()

    def _read_until_stopped(self) -> None:
        self._read_commands()
        self._is_stopping = True
        self._loop.call_soon_threadsafe(self._loop.stop)

    def _handle(self, command: str, payload: list[Any]) -> None:
        if command == "interrupt":
            if scope := self._scopes.get(payload[0]):
                scope.interrupt()
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGURG)
        elif command == "ping":
            # Send the reply through the event loop and then its thread pool. Runs need both, so the
            # reply must not arrive if either is blocked.
            self._loop.call_soon_threadsafe(self._threads.calls.submit, self._events.put, ["pong"])
        elif command == "probe":
            self._loop.call_soon_threadsafe(self._events.put, ["turning"])
        elif command == "return":
            self._events.put(["returned", [each.run_id for each in self._take_unstarted()]])
        elif command == "blame":
            for run_id, scope in self._scopes.copy().items():
                if scope.is_executing and (context := self._contexts.get(run_id)):
                    self._events.put(["broken", "loop_blocked", [context.schedule_key]])
                    break
        else:
            super()._handle(command, payload)

    def _take_unstarted(self) -> Iterator[Assignment]:
        for run_id in list(self._unstarted):
            # Do not return a run that has been asked to stop, because the node would submit it
            # again and it would start after all.
            context = self._contexts.get(run_id)
            if context and not context.cancelled and (each := self._unstarted.pop(run_id, None)):
                del self._contexts[run_id], self._scopes[run_id]
                yield each

    def _accept(self, assignments: list[Assignment]) -> None:
        now = self._clock.monotonic()
        for each in assignments:
            self._scopes[each.run_id] = JobScope(self._contexts[each.run_id], self._loop)
            self._unstarted[each.run_id] = each
        if timed := [each for each in assignments if each.timeout_seconds is not None]:
            # Send before the jobs start, because a job that holds the GIL would block the sender
            # thread.
            self._events.send(*(["began", each.run_id, now] for each in timed))
        self._loop.call_soon_threadsafe(self._start, assignments)

    def _start(self, assignments: list[Assignment]) -> None:
        for each in assignments:
            task = self._loop.create_task(self._run_one(each), name=each.job, context=new_context())
            self._tasks.add(task)
            task.add_done_callback(self._on_task_done)

    async def _run_one(self, assignment: Assignment) -> None:
        run_id = assignment.run_id
        if self._unstarted.pop(run_id, None) is None:
            return
        self._report_taken(run_id)
        context, scope = self._contexts[run_id], self._scopes[run_id]
        self._reporter.begin(context)
        attempt = LoopAttempt(assignment, context, scope=scope, threads=self._threads)
        outcome = await attempt.execute(
            self._options.output_limit_bytes,
            on_failure=lambda: self._events.put(["logging", run_id]),
        )
        self._reporter.end(run_id)
        del self._contexts[run_id], self._scopes[run_id]
        outcome = self._check_descriptors(assignment, outcome)
        if self._children.has_started_any(run_id):
            outcome, has_left_any = self._children.end_run(outcome, shares_threads=True)
            if has_left_any or context.cancelled:
                # Ask the node to replace this worker. If the run left processes, they were killed,
                # and a library may still hold a handle to one. If the run was stopped, its
                # processes may still be alive. They are killed only when the last run with
                # processes ends, which new runs would postpone.
                self._events.put(["retire"])
        self._report(outcome)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        try:
            task.result()
        except BaseException:  # noqa: BLE001 - its run would stay open forever
            sys.excepthook(*sys.exc_info())
            os._exit(1)
