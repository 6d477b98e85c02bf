"""Keep a job on a node that has lost its database from overlapping with its own recovery.

Such a node cannot tell a network partition from an outage that affects every node, so the lock
backend acts as a witness:

1. While its heartbeat is late, the node holds a liveness lock for each job that it executes.
2. Other nodes do not recover a run whose liveness lock they see. The run stays ``running``, so the
   overlap policy still counts it.
3. If the node can renew neither its lease nor the lock, it stops the job before both expire.

A healthy node takes no liveness locks. ``docs/reference/guarantees.md`` lists the limits.
"""

import contextlib
import logging
import threading
from collections.abc import Callable, Collection, Mapping

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.lifecycle import ClaimedRun
from distcron_app.locks.base import Lease, LockBackend, liveness_lock_name
from distcron_app.locks.levels import level_names, part_backends
from distcron_app.locks.memory import NoLockBackend

logger = logging.getLogger("distcron.keeper")

CAUSE = "the node can reach neither the database nor the lock backend"
# These four values are fractions of the node lease. A job is protected from recovery until both the
# node's lease and the job's liveness lock have expired. The two margins say how long before that
# the job is cancelled, and then killed. The node stops starting jobs earlier still
# (heartbeat.SELF_FENCE_SHARE), so that even the last job to start has time to get its liveness
# lock.
_CANCEL_MARGIN = 0.15
_KILL_MARGIN = 0.07
_CHECK_INTERVAL = 1 / 60
_SUSPENSION = 1 / 3
# After a heartbeat, the guard sleeps for at most this share of the lease. The guard detects a
# suspended process by waking late. With a longer sleep, it could miss a suspension that lasts until
# jobs would be cancelled.
_LONGEST_SLEEP = 0.4
_LATE_HEARTBEATS = 1.2
# The witness backends in order of preference, those visible to other hosts first. Database locks
# are left out, because the witness is needed when the database is unreachable.
_WITNESS_PARTS = ("redis", "redlock", "file", "memory")


def witness(config: Config) -> LockBackend:
    """Return the backend for liveness locks. Raise ConfigurationError."""
    parts = part_backends("standard", config=config)
    if "redis" not in parts and "quorum" in level_names(config):
        parts |= part_backends("quorum", config=config)
    return next((parts[name] for name in _WITNESS_PARTS if name in parts), NoLockBackend())


class PartitionGuard:
    """The disconnected node's side: holds liveness locks, or stops the jobs.

    ``acknowledged_at`` returns the monotonic time at which the last successful heartbeat was
    sent. ``stop_jobs(causes, kill=...)`` cancels or kills jobs, given as run id to cause. The
    callbacks are called from the guard's threads, and must not wait for the database.
    """

    def __init__(
        self,
        *,
        config: Config,
        clock: Clock,
        acknowledged_at: Callable[[], float],
        executing: Callable[[], Collection[ClaimedRun]],
        stop_jobs: Callable[..., None],
    ) -> None:
        self._config = config
        self._clock = clock
        self._lease_seconds = config.node_lease_seconds
        self._acknowledged_at = acknowledged_at
        self._executing = executing
        self._stop_jobs = stop_jobs
        self._finished = threading.Event()
        self._leases: dict[str, Lease] = {}
        self._cancelled: set[str] = set()
        self._killed: set[str] = set()
        self._checked_at = clock.monotonic()
        self._grace_until = 0.0

    def start(self) -> None:
        """Start one thread for each task, so that a hung lock backend cannot delay a stop."""
        for name, task in (("liveness", self.renew_locks), ("fence", self.stop_unprotected)):
            threading.Thread(target=self._repeat, args=(task,), name=name, daemon=True).start()

    def stop(self) -> None:
        """Stop the threads. Any liveness locks expire."""
        self._finished.set()

    def renew_locks(self) -> None:
        """While the heartbeat is late, hold a liveness lock for each job. Release all others."""
        runs = self._at_risk()
        if not runs and not self._leases:
            return
        ended = [lease for name, lease in self._leases.items() if name not in runs]
        self._leases = {name: lease for name, lease in self._leases.items() if name in runs}
        backend, ttl_ms = witness(self._config), int(self._lease_seconds * 1000)
        with contextlib.suppress(LockUnavailable):
            if self._leases:
                self._leases = self._leases | (held := backend.renew(self._leases.values(), ttl_ms))
                runs = {name: run for name, run in runs.items() if name not in held}
            if runs:
                wanted = {name: run.owner_token for name, run in runs.items()}
                self._leases = self._leases | backend.acquire(wanted, ttl_ms)
            if ended:
                backend.release(ended)

    def stop_unprotected(self) -> None:
        """Cancel, and then kill, the jobs whose runs other nodes may soon recover."""
        now = self._clock.monotonic()
        if now - max(self._checked_at, self._wake_at()) > self._lease_seconds * _SUSPENSION:
            # This check is so late that the process must have been suspended. Give it time to renew
            # its lease and locks before stopping any job.
            self._grace_until = now + self._lease_seconds * _SUSPENSION
        self._checked_at = now
        if now < self._grace_until:
            return
        runs = self._at_risk()
        for done, margin in ((self._cancelled, _CANCEL_MARGIN), (self._killed, _KILL_MARGIN)):
            done.intersection_update(runs)
            limit = now + self._lease_seconds * margin
            due = [name for name in runs.keys() - done if self._protected_until(name) <= limit]
            if due:
                causes = {runs[name].run_id: CAUSE for name in due}
                self._stop_jobs(causes, kill=done is self._killed)
                done.update(due)

    def _at_risk(self) -> dict[str, ClaimedRun]:
        if self._clock.monotonic() < self._late_at():
            return {}
        return {liveness_lock_name(run.run_id, run.fencing_token): run for run in self._executing()}

    def _late_at(self) -> float:
        """Return when the heartbeat counts as late. Until then, no job is at risk."""
        return self._acknowledged_at() + self._config.heartbeat_seconds * _LATE_HEARTBEATS

    def _wake_at(self) -> float:
        return min(self._late_at(), self._acknowledged_at() + self._lease_seconds * _LONGEST_SLEEP)

    def _seconds_until_check(self) -> float:
        sleep = 0.0 if self._leases else self._wake_at() - self._clock.monotonic()
        return max(sleep, self._lease_seconds * _CHECK_INTERVAL)

    def _protected_until(self, name: str) -> float:
        lease = self._leases.get(name)
        return max(self._acknowledged_at() + self._lease_seconds, lease.expires_at if lease else 0)

    def _repeat(self, task: Callable[[], None]) -> None:
        while not self._clock.wait(self._finished, self._seconds_until_check()):
            try:
                task()
            except Exception:
                logger.exception("keeper_failed action=%s", task.__name__)


class RecoveryGate:
    """The other nodes' side: decides which runs of dead nodes may still be executing."""

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        # For each liveness lock that delays a recovery, the time since which it has been missing or
        # unreadable. The value is None if the last check saw the lock.
        self._unseen_since: dict[str, float | None] = {}

    def still_executing(self, fencing_tokens: Mapping[int, int]) -> set[int]:
        """Return those of the runs, given as id to fencing token, that must not be recovered yet.

        If a lock disappears or cannot be read, its run waits one more lease: by then its node
        has taken the lock again or stopped the job.
        """
        run_ids = {liveness_lock_name(pk, token): pk for pk, token in fencing_tokens.items()}
        now, previous = self._clock.monotonic(), self._unseen_since
        try:
            seen = set(witness(self._config).inspect(run_ids)) if run_ids else set()
            in_doubt = seen | (previous.keys() & run_ids.keys())
        except LockUnavailable, ConfigurationError:
            seen, in_doubt = set(), set(run_ids)
        for name in in_doubt - previous.keys():
            logger.warning("recovery_deferred run=%d", run_ids[name])
        self._unseen_since = {
            name: None if name in seen else previous.get(name) or now for name in in_doubt
        }
        return {
            run_ids[name]
            for name, since in self._unseen_since.items()
            if since is None or now - since < self._config.node_lease_seconds
        }
