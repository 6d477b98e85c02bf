"""Give each attempt the context variables that a new management command would have.

Django keeps the active language, time zone and URLconf in context variables, and so does
``decimal``. Running each attempt in a new context resets all of them.
"""

import contextvars
import copy
from typing import Any

from django.conf import settings
from django.urls import set_script_prefix

_startup: dict[contextvars.ContextVar[Any], Any] = {}


def save_startup_context() -> None:
    """Save the context variables that were set at import time, for ``new_context()``.

    Examples are the decimal precision and Sentry's tags.
    """
    _startup.clear()
    for variable, value in contextvars.copy_context().items():
        # Skip Django's per-request state. It includes cache clients, which threads must not share.
        if not variable.name.startswith("asgiref"):
            _startup[variable] = value


def new_context() -> contextvars.Context:
    """Return a context for one attempt, holding copies of the start-up values."""
    context = contextvars.Context()
    for variable, value in _startup.items():
        is_copyable = type(value) in (dict, list, set) or hasattr(type(value), "__copy__")
        context.run(variable.set, copy.copy(value) if is_copyable else value)
    if settings.FORCE_SCRIPT_NAME:
        context.run(set_script_prefix, settings.FORCE_SCRIPT_NAME)
    return context
