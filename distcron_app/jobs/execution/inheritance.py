"""Per-attempt values that are inherited by the threads a job starts.

A context variable covers the job's own thread and its asyncio tasks. For other threads,
``PATCHES`` wraps ``Thread.start`` to tag the thread with the current values. ``Thread.run``
is never replaced, because tracing libraries wrap it and rely on its signature. No other
context variable is propagated, just as in a management command.
"""

import contextvars
import functools
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from distcron_app.runtime.private_apis import MethodPatch

type _Values = dict["AttemptVar[Any]", Any]

_THREAD_ATTRIBUTE = "_distcron_attempt"
_variables: list[AttemptVar[Any]] = []


class AttemptVar[T]:
    """A context variable that is inherited by the threads that an attempt starts.

    If it is not set in the current context, it has the value that it had when the thread was
    started.
    """

    def __init__(self, name: str) -> None:
        self._variable: contextvars.ContextVar[T | None] = contextvars.ContextVar(name)
        self.set = self._variable.set
        self.reset = self._variable.reset
        _variables.append(self)

    def get(self) -> T | None:
        """Return the value, or None outside an attempt."""
        try:
            return self._variable.get()
        except LookupError:
            inherited: _Values = getattr(threading.current_thread(), _THREAD_ATTRIBUTE, {})
            return inherited.get(self)


def _wrap_start(start: Callable[..., None]) -> Callable[..., None]:
    def start_with_values(thread: threading.Thread, *args: Any, **kwargs: Any) -> None:
        setattr(thread, _THREAD_ATTRIBUTE, _current_values())
        start(thread, *args, **kwargs)

    return start_with_values


def _wrap_submit(submit: Callable[..., Future[Any]]) -> Callable[..., Future[Any]]:
    def submit_with_values(
        pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Future[Any]:
        # Pass the submitting attempt's values with each task. A module-level executor serves many
        # runs, and its threads would otherwise use the values of whichever run started them.
        bound = functools.partial(_call_with, _current_values(), function)
        return submit(pool, bound, *args, **kwargs)

    return submit_with_values


PATCHES = (
    MethodPatch(threading.Thread, "start", _wrap_start),
    MethodPatch(ThreadPoolExecutor, "submit", _wrap_submit),
)


def _current_values() -> _Values:
    return {variable: variable.get() for variable in _variables}


def _call_with[T](values: _Values, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    # Store the values on the thread too. The thread runs the future's callbacks after this function
    # has reset the context variables, and the callbacks need the same values.
    setattr(threading.current_thread(), _THREAD_ATTRIBUTE, values)
    tokens = {variable: variable.set(value) for variable, value in values.items()}
    try:
        return function(*args, **kwargs)
    finally:
        for variable, token in tokens.items():
            variable.reset(token)
