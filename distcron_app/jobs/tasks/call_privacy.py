"""The rule for who may see the data of a task's calls.

Code passes a task whatever its request had, such as a password reset link, so a call's arguments
need ``view_output``. So does what may repeat them: the result, checkpoint, concurrency key,
progress message and error message, and the name of a ``lock()``.

The base classes of the dashboard, the API and the admin set ``reader``. The functions that mask
secrets, and the ``shown_`` properties of a run, then apply the rule. Without a reader, as in
``schedulerctl`` and in alerts, nothing is concealed.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any

from distcron_app.jobs.secrets.secret_patterns import MASK

# The request whose response is being built. Its user is read late, because the API sets it late.
reader: ContextVar[Any] = ContextVar("distcron_reader", default=None)
_EXCEPTION_TYPE = re.compile(r"\S+: ")


@contextlib.contextmanager
def shown_to(request: Any) -> Iterator[None]:
    """Apply the permissions of the request's user during the block."""
    token = reader.set(request)
    try:
        yield
    finally:
        reader.reset(token)


def conceals_calls() -> bool:
    """Return whether the data of tasks' calls must be left out of what is being built."""
    request = reader.get()
    return request is not None and not request.user.has_perm("distcron.view_output")


def without_message(error: str) -> str:
    """Return an error line without its exception's message. distcron's own sentences have none.

    >>> without_message("KeyError: 'ada'"), without_message("The node died.")
    ('KeyError: ••••', 'The node died.')
    """
    return found[0] + MASK if (found := _EXCEPTION_TYPE.match(error)) else error
