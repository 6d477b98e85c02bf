"""Keep the project's validators out of a node's loop, which must never wait long.

A job's ``validate`` function and the constructors of its dataclasses can take any time, for example
if they call a server. In the loop they run in a thread, one check at a time for each job. A verdict
that comes too late is kept for the next caller.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import threading
from collections import deque
from collections.abc import Iterator

from django.db import connections

from distcron_app.clock import Clock
from distcron_app.jobs.registry import Job

WAIT_SECONDS = 0.5
# A verdict is kept for this multiple of the time that it took, within the following bounds. A slow
# validator is therefore rarely waited for, and its verdict outlasts the pause between two rechecks
# of an invalid schedule.
_KEEP_FACTOR = 50
_MIN_KEEP_SECONDS, _MAX_KEEP_SECONDS = 1.0, 30.0

_clock = Clock()
_is_in_loop = contextvars.ContextVar("distcron_in_node_loop", default=False)


@dataclasses.dataclass(slots=True)
class _Check:
    job: Job
    arguments: object
    done: threading.Event = dataclasses.field(default_factory=threading.Event)
    error: Exception | None = None
    expires_at: float = float("inf")


class _Validator:
    """Checks the arguments of one job in a thread, and keeps the recent verdicts."""

    def __init__(self) -> None:
        self._checks: dict[str, _Check] = {}
        self._pending: deque[_Check] = deque()
        self._mutex = threading.Lock()

    def request(self, job: Job, arguments: object) -> _Check:
        """Return the check of these arguments. Wait briefly if it is new and starts at once."""
        now, key = _clock.monotonic(), repr(arguments)
        self._checks = {name: each for name, each in self._checks.items() if each.expires_at > now}
        if key in self._checks:
            return self._checks[key]
        check = self._checks[key] = _Check(job, arguments)
        with self._mutex:
            self._pending.append(check)
            is_first = len(self._pending) == 1
        if is_first:
            # A daemon thread, because a validator that hangs must not keep the node from exiting.
            threading.Thread(target=self._work, name="validator", daemon=True).start()
            check.done.wait(WAIT_SECONDS)
        return check

    def _work(self) -> None:
        has_more = True
        while has_more:
            check, started_at = self._pending[0], _clock.monotonic()
            try:
                check.job.check(check.arguments)
            except Exception as error:  # noqa: BLE001 - raised in the caller
                check.error = error
            except BaseException:  # noqa: BLE001, S110 - the worker reports a validator that exits
                pass
            now = _clock.monotonic()
            seconds = max(_MIN_KEEP_SECONDS, _KEEP_FACTOR * (now - started_at))
            check.expires_at = now + min(seconds, _MAX_KEEP_SECONDS)
            with self._mutex:
                self._pending.popleft()
                has_more = bool(self._pending)
            check.done.set()
        connections.close_all()


_validators: dict[str, _Validator] = {}


@contextlib.contextmanager
def validating_in_background() -> Iterator[None]:
    """Make this module's functions use another thread during the block."""
    token = _is_in_loop.set(True)
    try:
        yield
    finally:
        _is_in_loop.reset(token)


def is_undecided(job: Job, arguments: object) -> bool:
    """Return whether the project's code is still checking these arguments for a node's loop."""
    check = _request(job, arguments)
    return check is not None and not check.done.is_set()


def check_arguments(job: Job, arguments: object) -> None:
    """Raise what ``job.check()`` raises.

    Arguments that are ``is_undecided()`` count as valid. The worker checks them for each run.
    """
    check = _request(job, arguments)
    if check is None:
        job.check(arguments)
    elif not check.done.is_set():
        job.without_own_checks().check(arguments)
    elif check.error is not None:
        raise check.error


def _request(job: Job, arguments: object) -> _Check | None:
    """Return the check in the background, or None if the caller may run it itself."""
    if not _is_in_loop.get() or job.without_own_checks() == job:
        return None
    return _validators.setdefault(job.name, _Validator()).request(job, arguments)
