"""How the calls of distcron's task backend are stored, and who may see their data.

``task_backend`` registers a job for each task. This module has the few names by which the rest of
the app knows those jobs.

Code passes a task whatever its request had, such as a password reset link, so a call's arguments
need ``view_output``. So does what may repeat them: the result, checkpoint, concurrency key,
progress message and error message, and the name of a ``lock()``.

The base classes of the dashboard, the API and the admin set ``reader``. The functions that mask
secrets, and the ``shown_`` properties of a run, then apply the rule. Without a reader, as in
``schedulerctl`` and in alerts, nothing is concealed.
"""

import re
from collections.abc import Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any, NamedTuple

from distcron_app.jobs.secrets.secret_patterns import MASK

# Begins the name of a job that executes a task. No other job can have a colon in its name.
JOB_PREFIX = "task:"
# The key in the arguments of a task's run that holds the exact call. The other keys are a copy of
# the task's arguments by name, for display, masking and concurrency keys.
CALL = "distcron:call"
# The key in a call that is set if its environment was not among DEFAULT_ENVIRONMENTS.
NOT_DEFAULT = "not_default"
# The key in a call that identifies its caller's tenant, in a project with django-tenants.
TENANT = "tenant"
# The key in a unique task's call that has the same value for equal calls.
DIGEST = "unique"
# The request whose response is being built. Its user is read late, because the API sets it late.
reader: ContextVar[Any] = ContextVar("distcron_reader", default=None)
_EXCEPTION_TYPE = re.compile(r"\S+: ")


class TaskReturn(NamedTuple):
    """What a task's job returns: the task's return value, and the same as JSON text."""

    value: Any
    text: str


def is_task_job(name: str) -> bool:
    """Return whether the job of this name executes a task, so that only enqueue() may start it."""
    return name.startswith(JOB_PREFIX)


def tenant_of(arguments: Mapping[str, Any]) -> Mapping[str, str] | None:
    """Return the reference to the tenant that has enqueued a task's run, if it has one."""
    call = arguments.get(CALL)
    return call.get(TENANT) if isinstance(call, Mapping) else None


def digest_of(arguments: object) -> str | None:
    """Return what equal calls of a unique task have in common, or None for any other run."""
    call = arguments.get(CALL) if isinstance(arguments, Mapping) else None
    return call.get(DIGEST) if isinstance(call, Mapping) else None


def equal_calls_key(digest: str | None) -> str:
    """Return the concurrency key that keeps the calls with this digest from overlapping."""
    return f"unique:{digest}"


def shown_to(request: Any) -> AbstractContextManager[object]:
    """Apply the permissions of the request's user during the block."""
    return reader.set(request)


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
