"""The severity of system check messages about schedules defined in code."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from django.core.checks import CheckMessage, Error, Warning

_tolerated: ContextVar[bool] = ContextVar("_tolerated", default=False)


def definition_problem(text: str, **kwargs: Any) -> CheckMessage:
    """Return the system check message for an invalid schedule that is defined in code.

    It is an error, or a warning inside ``definitions_tolerated()``.
    """
    message_class = Warning if _tolerated.get() else Error
    return message_class(text, **kwargs)


@contextmanager
def definitions_tolerated() -> Iterator[None]:
    """Make the system checks in the block report invalid schedule definitions as warnings.

    A node can then start despite them, and run the valid schedules.
    """
    token = _tolerated.set(True)
    try:
        yield
    finally:
        _tolerated.reset(token)
