"""Control over a job that runs in a pool that distcron does not own, such as Celery's."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import sys
import threading
from collections.abc import Iterator
from typing import Any

from distcron_app.database.cancellation import cancel_own_statements
from distcron_app.errors import RunStopped
from distcron_app.jobs.context import JobContext
from distcron_app.platforms import IS_POSIX
from distcron_app.runtime.private_apis import has_private
from distcron_app.scheduler.workers.processes import ProcessTable, kill_all, thread_children

_STOPPED_BY = "an interrupt"


class PoolJob:
    """A job in the calling thread or greenlet, which other threads can interrupt."""

    def __init__(self, context: JobContext) -> None:
        self._context = context
        self._thread = threading.current_thread()
        self._native_id = threading.get_native_id()  # Thread.native_id is stale after a fork
        self._greenlet = _current_greenlet()
        is_main = self._thread is threading.main_thread() and self._greenlet is None
        self._uses_signal = IS_POSIX and is_main
        self._mutex = threading.Lock()
        self._is_running = False
        self._is_frozen = False
        self._earlier_children = self._children()
        self._processes: set[int] = set()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Allow interrupts during the block. A late interrupt can raise RunStopped on exit."""
        # Interrupts use SIGURG, because Celery does not use it and it is ignored if it arrives
        # after the block.
        previous = signal.signal(signal.SIGURG, self._on_signal) if self._uses_signal else None
        self._is_running = True
        try:
            yield
        finally:
            with self._mutex:
                self._is_running = False
            if previous is not None:
                signal.signal(signal.SIGURG, previous)

    def interrupt(self) -> None:
        """Raise RunStopped in the job. In a thread, a blocking call has to return first."""
        # Record the job's processes first. On the interrupt, subprocess.run() kills its child,
        # which would orphan the grandchildren.
        self._find_processes()
        with self._mutex:
            if not self._is_running:
                return
            if self._uses_signal:
                signal.pthread_kill(self._thread.ident or 0, signal.SIGURG)
            elif self._greenlet is not None:
                sys.modules["gevent"].get_hub().loop.run_callback(self._raise_in_greenlet)
            else:
                self._raise_in_thread()

    def freeze(self) -> bool:
        """Block the job's thread forever, in preparation for killing the process.

        Return False if the job has already ended.
        """
        with self._mutex:
            if self._is_running:
                self._is_frozen = True
                signal.pthread_kill(self._thread.ident or 0, signal.SIGURG)
            return self._is_frozen

    def kill_processes(self) -> None:
        """Kill the processes that the job's thread has started, and their descendants."""
        kill_all(self._find_processes)

    def _find_processes(self) -> set[int]:
        if roots := self._processes | (self._children() - self._earlier_children):
            self._processes = ProcessTable().descendants(roots)
        return self._processes

    def _children(self) -> set[int]:
        # Greenlets share one thread, so their children cannot be told apart.
        if self._greenlet is not None:
            return set()
        return set(thread_children(os.getpid(), self._native_id))

    def _on_signal(self, *_args: object) -> None:
        if self._is_frozen:
            threading.Event().wait()
        if self._context.cancelled:
            # The exception makes the job leave its locks, so its statement must not keep running.
            if self._context.is_in_job:
                cancel_own_statements()
            self._context.terminate(_STOPPED_BY)

    def _raise_in_greenlet(self) -> None:
        try:
            self._context.terminate(_STOPPED_BY)
        except RunStopped as error:
            self._greenlet.throw(error.with_traceback(None))

    def _raise_in_thread(self) -> None:
        if not has_private(ctypes.pythonapi, "PyThreadState_SetAsyncExc"):
            return
        try:
            self._context.terminate(_STOPPED_BY)
        except RunStopped as error:
            ctypes.pythonapi.PyThreadState_SetAsyncExc(
                ctypes.c_ulong(self._thread.ident or 0), ctypes.py_object(_as_class(error))
            )


def _as_class(error: RunStopped) -> type:
    """Return a class whose instances equal ``error``. Only a class can be raised in a thread."""

    def copy_error(self: RunStopped) -> None:
        self.args = error.args
        vars(self).update(vars(error))

    kind = type(error)
    return type(kind.__name__, (kind,), {"__init__": copy_error, "__module__": kind.__module__})


def _current_greenlet() -> Any:
    """Return the current greenlet if gevent has replaced threads, else None."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return None
    return sys.modules["gevent"].getcurrent()
