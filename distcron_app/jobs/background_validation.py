"""Keep the project's validators out of a node's loop, which must never wait long.

A job's ``validate`` function and the constructors of its dataclasses can take any time, for example
if they call a server. In the loop they run in a thread, one check at a time for each job. A verdict
that comes too late is kept for the next caller.
"""

import contextvars
import dataclasses
import logging
import math
import threading
from collections import deque
from contextlib import AbstractContextManager

from django.db import connections

from distcron_app.clock import Clock
from distcron_app.jobs.registry import Job

logger = logging.getLogger("distcron.jobs")

WAIT_SECONDS = 0.5
# A call that takes longer counts as hung.
HUNG_SECONDS = 40.0
_QUICK_SECONDS = 0.05
# A late verdict must outlast the pause between two rechecks of an invalid schedule.
_KEEP_QUICK_SECONDS, _KEEP_SLOW_SECONDS = 1.0, 30.0

_clock = Clock()
_in_background = contextvars.ContextVar("distcron_validates_in_background", default=False)


@dataclasses.dataclass(slots=True, eq=False)
class _Check:
    job: Job
    arguments: object
    requested_at: float
    done: threading.Event = dataclasses.field(default_factory=threading.Event)
    error: Exception | None = None
    expires_at: float = math.inf


class _Validator:
    """Checks the arguments of one job in a thread, and keeps the recent verdicts."""

    def __init__(self) -> None:
        self._checks: dict[str, _Check] = {}
        self._pending: deque[_Check] = deque()
        self._abandoned: list[_Check] = []
        self._mutex = threading.Lock()
        self._started_at = 0.0
        self.was_slow = False

    def request(self, job: Job, arguments: object, wait_seconds: float, grace: float) -> _Check:
        """Return the check of these arguments. Wait for it if it is new and starts at once.

        A verdict is used for ``grace`` seconds after it has expired.
        """
        now, key = _clock.monotonic(), repr(arguments)
        self._abandon_hung_call(now)
        self._checks = {
            name: each for name, each in self._checks.items() if each.expires_at + grace > now
        }
        if key in self._checks:
            return self._checks[key]
        check = self._checks[key] = _Check(job, arguments, now)
        with self._mutex:
            self._pending.append(check)
            is_first = len(self._pending) == 1
        if is_first:
            self._start_thread(now)
            check.done.wait(wait_seconds)
        return check

    def _start_thread(self, now: float) -> None:
        self._started_at = now
        # A daemon thread, because a validator that hangs must not keep the node from exiting.
        threading.Thread(
            target=self._work, args=[self._pending], name="validator", daemon=True
        ).start()

    def _abandon_hung_call(self, now: float) -> None:
        """Leave a hung call to its thread, and continue the checks behind it in a new one.

        A thread cannot be stopped, so two delays grow to keep their number small. Each different
        set of hung arguments doubles the limit, and each hung thread doubles the pause before
        hung arguments are checked again.
        """
        self._abandoned = [each for each in self._abandoned if not each.done.is_set()]
        limit = HUNG_SECONDS * 2 ** len({repr(each.arguments) for each in self._abandoned})
        with self._mutex:
            seconds = now - self._started_at
            if not self._pending or seconds < limit:
                return
            hung, *behind = self._pending
            self._pending = deque(behind)
        hung.expires_at = now + _KEEP_SLOW_SECONDS * 2 ** len(self._abandoned)
        self._abandoned.append(hung)
        logger.warning("validator_hung job=%s seconds=%d", hung.job.name, seconds)
        if behind:
            self._start_thread(now)

    def _work(self, pending: deque[_Check]) -> None:
        has_more = True
        while has_more:
            check = pending[0]
            try:
                check.job.check(check.arguments)
            except Exception as error:  # noqa: BLE001 - raised in the caller
                check.error = error
            except BaseException:  # noqa: BLE001, S110 - the worker reports a validator that exits
                pass
            now = _clock.monotonic()
            is_late = now - check.requested_at > _QUICK_SECONDS
            check.expires_at = now + (_KEEP_SLOW_SECONDS if is_late else _KEEP_QUICK_SECONDS)
            with self._mutex:
                has_more = False
                if pending is self._pending:
                    self.was_slow, self._started_at = now - self._started_at > _QUICK_SECONDS, now
                    pending.popleft()
                    has_more = bool(pending)
            check.done.set()
        connections.close_all()


_validators: dict[str, _Validator] = {}


def validating_in_background(*, exits_when_idle: bool = False) -> AbstractContextManager[object]:
    """Make this module's functions use another thread during the block.

    A node that ``exits_when_idle`` would lose a late verdict, so it calls validators itself.
    """
    return _in_background.set(not exits_when_idle)


def is_undecided(job: Job, arguments: object, *, is_urgent: bool = False) -> bool:
    """Return whether the project's code is still checking these arguments for a node's loop.

    A caller that ``is_urgent`` may have many checks, so it does not wait for a slow validator.
    """
    check = _request(job, arguments, is_urgent=is_urgent)
    return check is not None and not check.done.is_set()


def check_arguments(job: Job, arguments: object) -> None:
    """Raise what ``job.check()`` raises.

    Arguments without a verdict count as valid. The worker checks them for each run.
    """
    # The verdict that ``is_undecided()`` has just seen must not expire before this call.
    check = _request(job, arguments, grace=_KEEP_QUICK_SECONDS)
    if check is None:
        job.check(arguments)
    elif not check.done.is_set():
        job.without_own_checks().check(arguments)
    elif check.error is not None:
        raise check.error


def _request(
    job: Job, arguments: object, *, is_urgent: bool = False, grace: float = 0.0
) -> _Check | None:
    """Return the check in the background, or None if the caller may run it itself."""
    if not _in_background.get() or job.without_own_checks() == job:
        return None
    validator = _validators.setdefault(job.name, _Validator())
    seconds = 0.0 if is_urgent and validator.was_slow else WAIT_SECONDS
    return validator.request(job, arguments, seconds, grace)
