"""Let the threads of a job find its attempt, if that is the only one in the process.

A new thread does not inherit context variables, unless Python runs with
``-X thread_inherit_context``. In a process with several attempts, it then belongs to none.
"""

import contextlib
import threading
from collections.abc import Iterator
from contextvars import Context, ContextVar

# The attempt's context, and the threads that do not belong to it. Only tests can have several.
_attempts: list[tuple[Context, set[threading.Thread]]] = []
_is_bystander = ContextVar("distcron_is_bystander", default=False)


@contextlib.contextmanager
def only_attempt(context: Context) -> Iterator[None]:
    """Let all threads read the attempt's variables, except the daemon threads that exist already.

    Those work for a library, or were left behind by an earlier attempt.
    """
    attempt = context, {each for each in threading.enumerate() if each.daemon}
    _attempts.append(attempt)
    try:
        yield
    finally:
        _attempts[:] = [each for each in _attempts if each is not attempt]


def stay_out_of_attempts() -> None:
    """Make the calling thread belong to no attempt."""
    _is_bystander.set(True)


def attempt_value[T](variable: ContextVar[T]) -> T | None:
    """Return the variable's value in the calling thread's attempt, or None outside an attempt."""
    if (value := variable.get(None)) is not None:
        return value
    for context, bystanders in _attempts[-1:]:
        if not (threading.current_thread() in bystanders or _is_bystander.get()):
            return context.get(variable)
    return None
