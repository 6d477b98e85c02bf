"""Let the threads of a job find its attempt, if that is the only one in the process.

A new thread does not inherit context variables, unless Python runs with
``-X thread_inherit_context``. In a process with several attempts, it then belongs to none.
"""

import contextlib
import functools
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextvars import Context, ContextVar
from typing import Any

# The context of the process's attempt. Only tests can have several.
_attempts: list[Context] = []
# The threads that belong to no attempt.
_bystanders = weakref.WeakSet[threading.Thread]()
# The audit events for a new process.
PROCESS_EVENTS = {"os.fork", "os.forkpty", "os.posix_spawn", "os.system", "subprocess.Popen"}
PROCESS_EVENTS.add("_posixsubprocess.fork_exec")  # multiprocessing calls this directly.
# Called before a thread that belongs to no attempt starts a process, once an attempt has left one.
before_stray_process: list[Callable[[], None]] = []


@contextlib.contextmanager
def only_attempt(context: Context) -> Iterator[None]:
    """Let all threads read the attempt's variables, except the daemon threads that exist already.

    Those work for a library, or were left behind by an earlier attempt.
    """
    _bystanders.update(_new_daemons())
    _attempts.append(context)
    try:
        yield
    finally:
        _attempts[:] = [each for each in _attempts if each is not context]
        if left := _new_daemons():
            _bystanders.update(left)
            _follow_bystanders()


def stay_out_of_attempts() -> None:
    """Make the calling thread belong to no attempt."""
    _bystanders.add(threading.current_thread())


def attempt_value[T](variable: ContextVar[T]) -> T | None:
    """Return the variable's value in the calling thread's attempt, or None outside an attempt."""
    if (value := variable.get(None)) is not None:
        return value
    for context in _attempts[-1:]:
        if threading.current_thread() not in _bystanders:
            return context.get(variable)
    return None


def _new_daemons() -> list[threading.Thread]:
    own = threading.current_thread()
    daemons = (each for each in threading.enumerate() if each.daemon and each is not own)
    return [each for each in daemons if each not in _bystanders]


@functools.cache
def _follow_bystanders() -> None:
    """Keep the threads and processes that a bystander starts out of attempts too."""

    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "_thread.start_joinable_thread" and threading.current_thread() in _bystanders:
            # The new thread executes a method of its Thread object.
            thread = getattr(arguments[0], "__self__", None)
            if isinstance(thread, threading.Thread):
                _bystanders.add(thread)
        elif event in PROCESS_EVENTS and threading.current_thread() in _bystanders:
            for callback in before_stray_process:
                callback()

    sys.addaudithook(hook)
