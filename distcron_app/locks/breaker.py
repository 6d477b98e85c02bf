"""A circuit breaker that keeps an unresponsive lock backend from stalling the scheduler loop."""

import logging
import os
import threading
from collections.abc import Callable, Collection, Mapping

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import Lease, LockBackend, LockInfo

logger = logging.getLogger("distcron.locks")

# Open the breaker after two failures in a row. A single one may only be a restart of Redis.
_FAILURES_TO_OPEN = 2
# A single failure that takes this long opens the breaker too. It has either been retried already,
# or has cost as much time as two failures.
_SLOW_SECONDS = 0.6
_PROBE_SECONDS = 1.0


class CircuitBreaker(LockBackend):
    """Forwards calls to ``backend`` while it responds.

    After two consecutive failures, or one that took 0.6 s, ``state`` becomes "open" and calls raise
    LockUnavailable immediately. A background thread then pings once per second and closes the
    breaker on success. ``since`` is the monotonic time of the last state change.

    If the backend responds but rejects writes, only new locks are blocked: a full Redis can still
    renew and release. A forked child starts with a closed breaker.
    """

    def __init__(self, backend: LockBackend, *, clock: Clock | None = None) -> None:
        self.name = backend.name
        self._backend = backend
        self._clock = clock or Clock()
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        self._mutex = threading.Lock()
        self._closing = threading.Event()
        self._failures = 0
        self._refused = False
        self._cause = ""
        self._set_state("closed")

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        return self._call(lambda: self._backend.acquire(wanted, ttl_ms), creates_key=True)

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        return self._call(lambda: self._backend.renew(leases, ttl_ms))

    def release(self, leases: Collection[Lease]) -> set[str]:
        return self._call(lambda: self._backend.release(leases))

    def reserve(self, lease: Lease, hold_ms: int, ttl_ms: int) -> None:
        self._call(lambda: self._backend.reserve(lease, hold_ms, ttl_ms))

    def release_after(self, lease: Lease, hold_ms: int) -> bool:
        return self._call(lambda: self._backend.release_after(lease, hold_ms))

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        return self._call(lambda: self._backend.inspect(names))

    def held(self) -> list[LockInfo]:
        return self._call(self._backend.held)

    def force_release(self, name: str) -> bool:
        return self._call(lambda: self._backend.force_release(name))

    @property
    def guarded(self) -> LockBackend:
        """Return the wrapped backend, for backend-specific methods."""
        return self._backend

    def ping(self) -> float:
        return self._call(self._backend.ping, creates_key=True)

    def close(self) -> None:
        """Stop the probe thread, close the backend and reset the breaker."""
        self._closing.set()
        self._backend.close()
        self._reset()

    def _call[Result](self, call: Callable[[], Result], *, creates_key: bool = False) -> Result:
        if self._pid != os.getpid():
            # Start afresh in a forked child. The probe thread exists only in the parent, and the
            # mutex may be locked forever.
            self._reset()
        if self.state == "open" and (creates_key or not self._refused):
            down_seconds = self._clock.monotonic() - self.since
            cause = _("circuit breaker open for %(seconds)s s: %(cause)s")
            params = {"seconds": f"{down_seconds:.1f}", "cause": self._cause}
            raise LockUnavailable(self.name, cause % params)
        started = self._clock.monotonic()
        try:
            result = call()
        except LockUnavailable as error:
            self._record_failure(error, self._clock.monotonic() - started)
            raise
        self._failures = 0
        return result

    def _record_failure(self, error: LockUnavailable, seconds: float) -> None:
        with self._mutex:
            self._failures += 1
            self._refused = error.refused
            self._cause = error.cause
            is_below_threshold = self._failures < _FAILURES_TO_OPEN and seconds < _SLOW_SECONDS
            if self.state == "open" or is_below_threshold:
                return
            self._set_state("open")
            threading.Thread(
                target=self._probe, args=(self._closing,), name="distcron-lock-probe", daemon=True
            ).start()
        logger.warning("locks_unavailable backend=%s cause=%r", self.name, error.cause)

    def _probe(self, closing: threading.Event) -> None:
        is_logged = False
        while not self._clock.wait(closing, _PROBE_SECONDS):
            try:
                self._backend.ping()
            except LockUnavailable:
                continue
            except Exception:
                # Keep probing after any error, because only this thread can close the breaker. Do
                # not log an error that close() caused by cutting the ping off.
                if not (is_logged or closing.is_set()):
                    logger.exception("locks_probe_failed backend=%s", self.name)
                    is_logged = True
                continue
            self._record_recovery(closing)
            return

    def _record_recovery(self, closing: threading.Event) -> None:
        with self._mutex:
            if closing.is_set():
                return
            self._failures = 0
            down_seconds = self._clock.monotonic() - self.since
            self._set_state("closed")
        logger.info("locks_available backend=%s down_seconds=%.1f", self.name, down_seconds)

    def _set_state(self, state: str) -> None:
        self.state = state
        self.since = self._clock.monotonic()
