"""The public ``lock()``, for code outside schedules: views, management commands and scripts.

    from distcron_app.locks import lock

    with lock("export", ttl=60):
        export()

Only one thread or process of the project runs the block at a time. Without Redis, a database server
keeps other hosts out. The lock cannot be acquired while its backend is unavailable. A background
thread renews the lease every third of its TTL; if the process is killed, the lock expires, unless
the process belongs to a node, which releases it (see ``orphans``).

A lease can be lost while the block runs: after a pause longer than the TTL, a forced release or
data loss in Redis. ``Held.check()`` reports this, but the block is not interrupted, so protect
critical writes where they happen.
"""

import contextlib
import dataclasses
import functools
import inspect
import logging
import math
import os
import random
import sys
import threading
from collections.abc import Callable, Collection
from typing import Any, Literal

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.conf import STANDARD, get_config
from distcron_app.database.cancellation import may_have_left_statement
from distcron_app.errors import ConfigurationError, LeaseLost, LockNotAcquired, LockUnavailable
from distcron_app.locks import orphans
from distcron_app.locks.base import Lease, LockBackend, named_lock_name, new_owner_token
from distcron_app.locks.levels import get_named_level
from distcron_app.platforms import after_fork
lazy from distcron_app.runtime import signals

logger = logging.getLogger("distcron.locks")

_MAX_NAME_LENGTH = 200
_MIN_TTL, _MAX_TTL = 1, 3600  # in seconds; the same range as for LOCK_TTL_SECONDS
_MAX_HOLD = 7 * 86_400  # seconds
# Polling backs off to about once per second, which limits the load from many waiters.
_FIRST_POLL_SECONDS, _MAX_POLL_SECONDS = 0.05, 1.0
_RENEWALS_PER_TTL = 3
# The delay before a failed renewal is retried. It must fit within the minimum TTL.
_RETRY_SECONDS = 0.25
# Cap each sleep, because a wait may be infinite and Event.wait() does not accept that.
_MAX_SLEEP_SECONDS = 60.0
_MAX_PROGRAM_LENGTH = 60
# Limits concurrent backend calls, because an exhausted connection pool raises an error.
_MAX_CONCURRENT_REQUESTS = 4


_clock = Clock()
_request_slots = threading.BoundedSemaphore(_MAX_CONCURRENT_REQUESTS)


def lock(
    name: str,
    ttl: float | None = None,
    *,
    wait: float = 0.0,
    level: str = STANDARD,
    busy: Literal["raise", "skip"] = "raise",
    program: str = "",
    hold_at_least: float = 0.0,
) -> NamedLock:
    """Return a named lock, for use as a context manager or decorator.

    ``ttl`` is how many seconds the lock outlives a killed holder (1 to 3600, by default
    LOCK_TTL_SECONDS). ``wait`` is how many seconds to wait for a busy lock. With ``busy="skip"``, a
    decorated function returns None instead of raising LockNotAcquired. ``program`` is shown as the
    holder, and defaults to the name of this program.

    ``hold_at_least`` keeps others out for that many seconds after the lock was acquired, even if
    the block ends sooner. Leaving the block does not wait for it.

    Raise TypeError or ValueError for invalid arguments.
    """
    _validate_name(name)
    if ttl is not None:
        _validate_seconds(name, "ttl", ttl, _MIN_TTL, _MAX_TTL)
    _validate_seconds(name, "wait", wait, 0, math.inf)
    _validate_seconds(name, "hold_at_least", hold_at_least, 0, _MAX_HOLD)
    if busy not in ("raise", "skip"):
        raise ValueError(
            _("Lock %(name)r: busy must be 'raise' or 'skip', got %(value)r.")
            % {"name": name, "value": busy}
        )
    return NamedLock(
        name=name,
        ttl=ttl,
        wait=wait,
        level=level,
        busy=busy,
        program=program,
        hold_at_least=hold_at_least,
    )


class Held:
    """An acquired lock. Its public methods are thread-safe and do no I/O."""

    def __init__(
        self,
        name: str,
        *,
        lease: Lease,
        backend: LockBackend,
        ttl_ms: int,
        hold_at_least: float = 0.0,
    ) -> None:
        self.name = name
        self._hold_until = _clock.monotonic() + hold_at_least
        self._lease = lease
        self._backend = backend
        self._ttl_ms = ttl_ms
        self._cause = ""
        self._renew_at = 0.0
        self._schedule_renewal()
        self._mutex = threading.Lock()

    @property
    def lost(self) -> bool:
        """Return True if another holder may have acquired the lock. A loss is permanent."""
        if not self._cause:
            overdue = _clock.monotonic() - self._lease.expires_at
            if overdue >= 0:
                self._mark_lost(_("not renewed for %.1f s") % (overdue + self._ttl_ms / 1000))
        return bool(self._cause)

    @property
    def cause(self) -> str:
        """Return why the lease was lost, or ""."""
        return self._cause if self.lost else ""

    def check(self) -> None:
        """Raise LeaseLost if the lease was lost. Call it wherever it is safe to stop."""
        if self.lost:
            raise LeaseLost(_("Lock %r") % self.name, self._cause)

    def _mark_lost(self, cause: str) -> None:
        with self._mutex:
            if self._cause:
                return
            self._cause = cause
        logger.warning("lock_lost name=%r cause=%r", self.name, cause)

    def _hold_left_ms(self) -> int:
        return max(0, math.ceil((self._hold_until - _clock.monotonic()) * 1000))

    def _reserve(self) -> None:
        """Store the remaining ``hold_at_least`` time in the backend.

        The lock then stays held for that time even if this process is killed.
        """
        if hold_ms := self._hold_left_ms():
            self._backend.reserve(self._lease, hold_ms, self._ttl_ms)

    def _schedule_renewal(self) -> None:
        interval = self._ttl_ms / 1000 / _RENEWALS_PER_TTL
        self._renew_at = math.inf if self._cause else _clock.monotonic() + interval

    def _extend(self, lease: Lease) -> None:
        # Ignore a renewal that succeeds after the lease was marked as lost, because the ``with``
        # block may already have seen the loss.
        with self._mutex:
            if not self._cause:
                self._lease = lease


@dataclasses.dataclass(slots=True, kw_only=True, eq=False)
class NamedLock:
    """The object returned by ``lock()``. It is not reentrant.

    It can be reused and shared between threads. Each use has its own owner token, and a block may
    exit in a different thread than it entered.
    """

    name: str
    ttl: float | None
    wait: float
    level: str
    busy: str
    program: str
    hold_at_least: float = 0.0
    _held: Held | None = dataclasses.field(default=None, init=False, repr=False)

    def __enter__(self) -> Held:
        """Acquire the lock, waiting up to ``wait`` seconds.

        Raise LockNotAcquired if it stays busy, LockUnavailable immediately if the backend does not
        respond, and ConfigurationError for an unusable level.
        """
        if self.busy == "skip":
            raise TypeError(
                _(
                    "Lock %r: busy='skip' only works with the decorator. In a with "
                    "statement, catch LockNotAcquired instead."
                )
                % self.name
            )
        return self._acquire()

    def __exit__(self, *_exception: object) -> None:
        """Release the lock. Errors are logged, and do not affect the outcome of the block."""
        held = self._held
        if held is not None and may_have_left_statement():
            # The work that the lock protects may be going on, as after a kill.
            held._hold_until = max(held._hold_until, _clock.monotonic() + held._ttl_ms / 1000)
        if held is not None and held._hold_left_ms() and not held.lost and _needs_session(held):
            # A session lock ends with its session, so keep holding it until a timer ends the
            # minimum hold. If the caller asked for that hold, the timer is not a daemon, which
            # keeps the process and its session alive.
            successor = dataclasses.replace(self)
            _renewer.transfer(self, successor)
            timer = threading.Timer(held._hold_left_ms() / 1000, successor._release_now)
            # A fresh node waits for a job's process to exit, so at the default level, the hold
            # would keep the run active and could make it time out.
            is_job = self.level == STANDARD and bool(_current_attempt())
            timer.name, timer.daemon = "distcron-lock-hold", is_job or not self.hold_at_least
            timer.start()
        else:
            self._release_now()

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Wrap ``function`` so that each call acquires the lock.

        With ``busy="skip"``, the call returns None if the lock is busy. Raise TypeError for async
        functions and generators, which do their work after returning.
        """
        self._reject_deferred(function)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            # Use a copy of this lock for each call, because calls can overlap after a lost lease.
            guard = dataclasses.replace(self)
            try:
                guard._acquire()
            except LockNotAcquired as error:
                if self.busy == "raise":
                    raise
                logger.info("lock_busy name=%r holder=%r skipped=1", self.name, error.holder)
                signals.lock_skipped.send(sender=None)
                return None  # type: ignore[return-value]
            try:
                return function(*args, **kwargs)
            finally:
                guard.__exit__()

        return locked

    def _reject_deferred[**P, R](self, function: Callable[P, R]) -> None:
        is_deferred = (
            inspect.iscoroutinefunction(function)
            or inspect.isgeneratorfunction(function)
            or inspect.isasyncgenfunction(function)
        )
        if is_deferred:
            raise TypeError(
                _(
                    "Lock %(name)r: cannot decorate %(function)s, which is async or a "
                    "generator: the lock would be released before it runs. Decorate a "
                    "regular function, and call it with sync_to_async() from async code."
                )
                % {"name": self.name, "function": getattr(function, "__qualname__", function)}
            )

    def _acquire(self) -> Held:
        backend = self._backend()
        ttl = get_config().lock_ttl_seconds if self.ttl is None else self.ttl
        deadline = _clock.monotonic() + self.wait
        delay = _FIRST_POLL_SECONDS
        while not (held := self._try_acquire(backend, round(ttl * 1000))):
            remaining = deadline - _clock.monotonic()
            if remaining <= 0:
                error = self._not_acquired(backend)
                backend.disconnect_if_idle()
                raise error
            # Jitter keeps waiters that started together from polling together.
            _sleep(min(remaining, delay * random.uniform(0.5, 1.5)))  # noqa: S311
            delay = min(delay * 1.5, _MAX_POLL_SECONDS)
        return held

    def _backend(self) -> LockBackend:
        level = get_named_level(self.level, _holder_label(self.program))
        if "none" in level.parts:
            raise ConfigurationError(
                "LOCK_BACKEND",
                _("lock(%r) needs a lock backend, and 'none' provides no mutual exclusion.")
                % self.name,
                _("Use 'redis' or 'file'."),
            )
        return level.backend

    def _try_acquire(self, backend: LockBackend, ttl_ms: int) -> Held | None:
        if self._held is not None:
            # Another thread is still inside a block of this object. Treat the lock as busy, even if
            # that block has lost its lease.
            return None
        name, token = named_lock_name(self.name), new_owner_token() + _current_attempt()
        with _request_slots:
            lease = backend.acquire({name: token}, ttl_ms).get(name)
        if lease is None:
            return None
        held = Held(
            self.name, lease=lease, backend=backend, ttl_ms=ttl_ms, hold_at_least=self.hold_at_least
        )
        if lease.expires_at <= _clock.monotonic():
            _abandon(held)
            raise LockUnavailable(
                backend.name, _("the response took longer than the TTL of %g s") % (ttl_ms / 1000)
            )
        try:
            orphans.report_held(lease, self.level, held._hold_until)
            with _request_slots:
                held._reserve()
            is_first = _renewer.add(held, self)
        except BaseException:
            _abandon(held)
            raise
        if not is_first:
            _abandon(held)
            return None
        return held

    def _not_acquired(self, backend: LockBackend) -> LockNotAcquired:
        name = named_lock_name(self.name)
        try:
            with _request_slots:
                info = backend.inspect([name]).get(name)
        except LockUnavailable:
            info = None
        if info is None:
            return LockNotAcquired(self.name)
        return LockNotAcquired(self.name, info.note, info.ttl_ms, age_ms=info.age_ms)

    def _release_now(self) -> None:
        # With ``hold_at_least``, wait for any renewal in flight. A renewal resets the lock's expiry
        # to the TTL, so one that arrived after the release could cut the minimum hold short.
        with _renewer.renewing if self.hold_at_least else contextlib.nullcontext():
            held = _renewer.remove(self)
        if held is None:
            # This is a forked child. The parent still holds the lock.
            return
        if not _release(held) and not held.lost:
            held._mark_lost(_("the lock no longer existed at release"))
        held._backend.disconnect_if_idle()
        if held.lost:
            logger.warning("lock_left_after_loss name=%r cause=%r", held.name, held.cause)
            signals.lock_lost.send(sender=None)


class _Renewer:
    """Renews this process's named locks, in a thread that runs while any are held."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._changed = threading.Event()
        # A mutex that the thread holds during each renewal, so that a release can wait for it.
        self.renewing = threading.Lock()
        self._thread: threading.Thread | None = None
        self._guards: dict[Held, NamedLock] = {}

    def add(self, held: Held, guard: NamedLock) -> bool:
        """Start renewing ``held``, which the NamedLock ``guard`` has acquired.

        Return False if another thread has acquired a lock through the same ``guard`` meanwhile.
        """
        with self._mutex:
            if guard._held is not None:
                return False
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="distcron-locks", daemon=True)
                thread.start()
                self._thread = thread
            earlier = [
                other
                for other in self._guards
                if other._backend is held._backend and other._lease.name == held._lease.name
            ]
            self._guards[held] = guard
            guard._held = held
        for other in earlier:
            other._mark_lost(_("the lock was acquired elsewhere in this process"))
        self._changed.set()
        return True

    def remove(self, guard: NamedLock) -> Held | None:
        """Stop renewing the lock of ``guard`` and return it, or None if it holds none."""
        with self._mutex:
            held, guard._held = guard._held, None
            if held is not None:
                del self._guards[held]
        self._changed.set()
        return held

    def transfer(self, guard: NamedLock, successor: NamedLock) -> None:
        """Move the held lock from one NamedLock to ``successor``, and keep renewing it."""
        with self._mutex:
            successor._held, guard._held = guard._held, None
            if successor._held is not None:
                self._guards[successor._held] = successor

    def disown(self) -> None:
        """Mark all locks as lost in a forked child. The parent keeps them."""
        for held, guard in self._guards.items():
            guard._held = None
            held._mutex = threading.Lock()
            held._cause = held._cause or _("this process was forked inside the block")

    def _run(self) -> None:
        while (delay := self._next_delay()) is not None:
            _clock.wait(self._changed, delay)
            self._changed.clear()
            with self.renewing:
                for (backend, ttl_ms), due in self._due().items():
                    self._renew(backend, ttl_ms, due)

    def _next_delay(self) -> float | None:
        """Return the seconds until the next renewal, or None if the thread should exit."""
        with self._mutex:
            if not self._guards:
                self._thread = None
                return None
            next_at = min(held._renew_at for held in self._guards)
        return min(max(0.0, next_at - _clock.monotonic()), _MAX_SLEEP_SECONDS)

    def _due(self) -> dict[tuple[LockBackend, int], list[Held]]:
        now = _clock.monotonic()
        groups: dict[tuple[LockBackend, int], list[Held]] = {}
        with self._mutex:
            for held in self._guards:
                if held._renew_at <= now:
                    groups.setdefault((held._backend, held._ttl_ms), []).append(held)
        return groups

    def _renew(self, backend: LockBackend, ttl_ms: int, due: Collection[Held]) -> None:
        active = [held for held in due if not held.lost]
        for held in due:
            held._schedule_renewal()
        try:
            renewed = backend.renew([held._lease for held in active], ttl_ms) if active else {}
            for held in active:
                held._reserve()
        except LockUnavailable as error:
            logger.warning("lock_renew_failed count=%d error=%s", len(active), error)
            self._schedule_retry(active)
        except Exception:
            # Catch every error, because the thread must survive to renew the other leases.
            logger.exception("lock_renew_failed count=%d", len(active))
            self._schedule_retry(active)
        else:
            self._apply_renewals(active, renewed)

    def _schedule_retry(self, active: Collection[Held]) -> None:
        for held in active:
            held._renew_at = _clock.monotonic() + _RETRY_SECONDS

    def _apply_renewals(self, active: Collection[Held], renewed: dict[str, Lease]) -> None:
        with self._mutex:
            current = set(self._guards)
        for held in active:
            lease = renewed.get(held._lease.name)
            if lease is None or lease.owner_token != held._lease.owner_token:
                if held in current:
                    held._mark_lost(
                        _("the lock expired, was released or was deleted in the backend")
                    )
                    held._schedule_renewal()
            elif held in current:
                held._extend(lease)
            else:
                # The block exited during the renewal. Release the lock again, because the renewal
                # may have reached the backend after the first release.
                _release(held)


_renewer = _Renewer()


def _needs_session(held: Held) -> bool:
    """Return True if only a database session lock keeps other hosts out."""
    parts = set(held._backend.name.split("+"))
    return "database" in parts and parts.isdisjoint({"redis", "redlock"})


def _abandon(held: Held) -> None:
    """Release a lock whose block never started, without the minimum hold."""
    held._hold_until = 0.0
    _release(held)


def _release(held: Held) -> bool:
    """Release the lock, or let it expire when its minimum hold ends.

    Try twice and never raise. Return False if the lock was already lost.
    """
    try:
        return _release_in_backend(held)
    finally:
        orphans.report_released(held._lease)


def _release_in_backend(held: Held) -> bool:
    for is_last in (False, True):
        try:
            with _request_slots:
                if hold_ms := held._hold_left_ms():
                    return held._backend.release_after(held._lease, hold_ms)
                return bool(held._backend.release([held._lease]))
        except Exception as error:
            remaining = max(0.0, held._lease.expires_at - _clock.monotonic())
            logger.warning(
                "lock_release_failed name=%r error=%r next=%r",
                held.name,
                str(error),
                f"expires in {remaining:.1f} s" if is_last else "retry",
                exc_info=not isinstance(error, LockUnavailable),
            )
    # Both tries failed, so the outcome is unknown. That does not count as a loss: the lock stays
    # held until it expires.
    return True


def _sleep(seconds: float) -> None:
    _clock.wait(threading.Event(), min(seconds, _MAX_SLEEP_SECONDS))


def attempt_suffix(run_id: int, fencing_token: int) -> str:
    """Return the end of the owner token of a ``lock()`` that this attempt of a run has taken.

    The holder's label cannot name the run, because each label has its own backend and connections.
    """
    return f":{run_id:d}:{fencing_token:d}"


def _current_attempt() -> str:
    answers = signals.job_wanted.send(sender=None)
    job: Any = next((answer for _receiver, answer in answers if answer), None)
    return attempt_suffix(job.run_id, job.fencing_token) if job else ""


def _holder_label(program: str) -> str:
    return f"{get_config().label} pid {os.getpid()} {_one_line(program) or _program_name()}"


def _program_name() -> str:
    """Return this program's name without its arguments, which may contain secrets."""
    path, *args = sys.argv or [""]
    name = os.path.basename(path)
    if name == "__main__.py":
        name = os.path.basename(os.path.dirname(path))
    is_django = name in ("manage.py", "django-admin", "django")
    command = args[0] if is_django and args and not args[0].startswith("-") else ""
    return _one_line(f"{name} {command}") or "python"


def _one_line(text: str) -> str:
    return " ".join(text.split())[:_MAX_PROGRAM_LENGTH]


def _validate_name(name: object) -> None:
    if not isinstance(name, str):
        raise TypeError(_("Lock name: must be a string, got %r.") % (name,))
    if not 1 <= len(name) <= _MAX_NAME_LENGTH:
        raise ValueError(
            _("Lock name: must have 1 to %(limit)d characters, got %(length)d.")
            % {"limit": _MAX_NAME_LENGTH, "length": len(name)}
        )
    try:
        name.encode()
    except UnicodeEncodeError as error:
        raise ValueError(_("Lock name: %r is not valid Unicode.") % name) from error


def _validate_seconds(name: str, field: str, value: object, low: float, high: float) -> None:
    params = {"name": name, "field": field, "value": value, "low": low, "high": high}
    if isinstance(value, bool) or not isinstance(value, int | float):
        message = _("Lock %(name)r: %(field)s must be a number of seconds, got %(value)r.")
        raise TypeError(message % params)
    if not low <= value <= high:
        message = _(
            "Lock %(name)r: %(field)s must be between %(low)g and %(high)g seconds, got %(value)r."
        )
        raise ValueError(message % params)


def _reset_after_fork() -> None:
    # The child has none of its parent's threads, which may have held these mutexes.
    global _renewer, _request_slots
    _renewer.disown()
    _renewer = _Renewer()
    _request_slots = threading.BoundedSemaphore(_MAX_CONCURRENT_REQUESTS)


after_fork(_reset_after_fork)
