"""Start the run of one Celery message, and acquire the lock that a node would hold for it."""

from __future__ import annotations

from uuid import UUID

from distcron_app import lifecycle
from distcron_app.clock import utc_now
from distcron_app.conf import Config
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.jobs import registry
from distcron_app.lifecycle import ClaimedRun
from distcron_app.lifecycle.celery_dispatch import read_started, require_primary, start_if_ready
from distcron_app.lifecycle.new_code import awaits_new_code, awaits_other_code
from distcron_app.locks.base import new_owner_token, run_lock_name
from distcron_app.locks.levels import get_level, level_names
from distcron_app.models import Run, Schedule, is_exclusive
from distcron_app.scheduler.celery.sender import Sender
from distcron_app.scheduler.liveness.leases import Grant


def lenient_levels(config: Config) -> list[str]:
    """Return the usable lock levels at which a run may start before it has its lock."""
    names = level_names(config)
    return [name for name in names if not get_level(name, config=config).is_strict]


class Delivery:
    """Starts the run of one received message. Celery may deliver a message more than once.

    The run starts under a new token, which no other copy of the message shares. ``grant`` is the
    run's lock; after ``start``, the caller must release it if it is set. ``obstacle`` says why the
    run did not start. It is empty if no run in this database is waiting for the message.
    """

    def __init__(
        self, config: Config, run_id: int, owner_token: str, sender: Sender | None
    ) -> None:
        self._config = config
        self.run_id = run_id
        self._message_token = owner_token
        self._sender = sender
        self._token = new_owner_token()
        self._was_tried = False
        self.grant: Grant | None = None
        self.obstacle = ""

    def start(self, node_id: UUID, lenient: list[str]) -> ClaimedRun | None:
        """Commit the start and return the run, or None. Repeat the call after a database error."""
        if self._sender and not self._sender.is_in_this_environment():
            return None
        is_repeat, self._was_tried = self._was_tried, True
        message = self.run_id, self._message_token
        # A task's call has to be checked before it starts.
        jobs = (job.name for job in registry.all_jobs())
        found = start_if_ready(*message, node_id, self._token, jobs, lenient)
        found = found or self._check_and_start(node_id)
        if found is None and is_repeat:
            # An earlier call may have committed the start and lost the response. Check this last:
            # that transaction may still be in progress, and the statements above wait for it to
            # end.
            found = read_started(self.run_id, self._token)
        if found is None:
            require_primary()
            return None
        if self.grant is None or self.grant.lease is None:
            # The lock is acquired after the start is committed, so a duplicate message never
            # competes for it. If the lock is unavailable now, a later renewal acquires it.
            self._acquire(self._lock_request(found[1]))
        return found[0]

    def started_runs(self) -> list[ClaimedRun]:
        """Return the run if the database shows it as started by this delivery."""
        found = read_started(self.run_id, self._token)
        return [found[0]] if found else []

    def _check_and_start(self, node_id: UUID) -> tuple[ClaimedRun, Run] | None:
        """Read the run, check it for obstacles, acquire its lock if strict, and then start it."""
        found = lifecycle.read_dispatched(self.run_id, self._message_token)
        self.obstacle = self._prepare(found[1]) if found else ""
        if found is None or self.obstacle:
            return None
        claim, row = found
        if lifecycle.start_dispatched(claim, node_id, self._token):
            return claim._replace(owner_token=self._token), row
        self.obstacle = "this process was declared dead"
        return None

    def _prepare(self, run: Run) -> str:
        """Return why the run cannot start yet, or "". At a strict level, also take its lock."""
        if run.job not in registry.names():
            return f"job {run.job!r} is not registered in this worker"
        if run.schedule is None:
            return "its schedule was deleted"
        # During a deploy, this worker may still have old code, whose job rejects the arguments that
        # the new code has just synced. In that case, leave the run to a newer worker. Do so only if
        # the run has the schedule's current job and arguments: different ones date from before the
        # sync, so a newer worker may not accept them either.
        is_new = awaits_new_code(run.schedule, utc_now(), self._config)
        if is_new and run.job == run.schedule.job and run.arguments == run.schedule.arguments:
            return f"job {run.job!r} refuses the arguments that a deploy has just synced"
        late_seconds = (utc_now() - run.due_at).total_seconds()
        if awaits_other_code(run.job, run.arguments, late_seconds, self._config):
            return f"the call does not fit the signature of {run.job!r} in this worker"
        try:
            request = self._lock_request(run)
        except ConfigurationError as error:
            return error.problem
        is_held = self.grant is not None and self.grant.lease is not None
        return self._acquire(request) if request.level.is_strict and not is_held else ""

    def _lock_request(self, run: Run) -> Grant:
        """Return the run's lock, not yet acquired. Raise ConfigurationError."""
        schedule = run.schedule or Schedule(pk=run.schedule_id)
        level = get_level(schedule.lock_level, config=self._config)
        exclusive = is_exclusive(schedule.overlap, schedule.max_active)
        run_id = None if run.takes_turns else run.pk
        name = run_lock_name(
            schedule.pk, run.due_at, run.concurrency_key, is_exclusive=exclusive, run_id=run_id
        )
        return Grant(level, name, self._token, is_exclusive=exclusive)

    def _acquire(self, request: Grant) -> str:
        """Try to acquire the lock and set ``grant``. Return the cause of a failure, or ""."""
        self.grant, ttl_ms = request, int(self._config.lock_ttl_seconds * 1000)
        try:
            leases = request.level.backend.acquire({request.name: request.owner_token}, ttl_ms)
        except LockUnavailable as error:
            return error.cause
        if request.name not in leases:
            return f"another process holds lock {request.name!r}"
        self.grant = request.with_lease(leases[request.name])
        return ""
