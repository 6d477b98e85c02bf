"""Keep the project's validators out of a node's loop, which must never wait long.

A job's ``validate`` function and the constructors of its dataclasses can take any time, for example
if they call a server.
"""

from __future__ import annotations

import contextlib
import contextvars
import threading
from collections.abc import Iterator
from concurrent.futures import Future, wait
from typing import Any

from django.db import connections

from distcron_app.jobs.registry import Job

WAIT_SECONDS = 0.5

_is_in_loop = contextvars.ContextVar("distcron_in_node_loop", default=False)
# The latest check of each job, by its name.
_checks: dict[str, Future[Any]] = {}


@contextlib.contextmanager
def validating_in_background() -> Iterator[None]:
    """Make ``check_arguments()`` use another thread during the block."""
    token = _is_in_loop.set(True)
    try:
        yield
    finally:
        _is_in_loop.reset(token)


def check_arguments(job: Job, arguments: object) -> None:
    """Raise what ``job.check()`` raises.

    In a node's loop, the arguments count as valid if the project's code needs over
    ``WAIT_SECONDS``, or is still busy with an earlier check. The worker checks them for each run.
    """
    plain = job.without_own_checks() if _is_in_loop.get() else job
    plain.check(arguments)
    if plain == job or (job.name in _checks and not _checks[job.name].done()):
        return
    check = _checks[job.name] = Future()
    # A daemon thread, because a validator that hangs must not keep the node from exiting.
    threading.Thread(
        target=_check, args=(job, arguments, check), name="validator", daemon=True
    ).start()
    if wait([check], WAIT_SECONDS).done:
        check.result()


def _check(job: Job, arguments: object, check: Future[Any]) -> None:
    try:
        check.set_result(job.check(arguments))
    except Exception as error:  # noqa: BLE001 - raised in the caller
        check.set_exception(error)
    finally:
        connections.close_all()
