"""Execute dispatched runs in a Celery worker process.

The process registers as a node with its own lease, so other nodes recover its runs if it dies.
The thread that receives a message executes the job, and waits for the database thread twice: for
the ``Delivery`` before it, and for the outcome after it. A monitor thread writes progress and
applies cancellations. ``CeleryJobs`` enforces timeouts.
"""

import contextlib
import dataclasses
import logging
import queue
import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import UUID

from django.conf import settings
from django.db import DatabaseError, InterfaceError

from distcron_app import lifecycle
from distcron_app.clock import Clock, backoff_seconds, utc_now
from distcron_app.conf import Config, get_config
from distcron_app.database.connection import connection
from distcron_app.database.error_kinds import log_failure
from distcron_app.database.failover import close_if_outdated, follow_primary
from distcron_app.database.limits import response_deadline
from distcron_app.errors import ConfigurationError, LockUnavailable, NotYet
from distcron_app.jobs import registry
from distcron_app.jobs.threads import stay_out_of_attempts
from distcron_app.lifecycle import ClaimedRun, celery_dispatch, nodes
from distcron_app.lifecycle.celery_dispatch import (
    is_waiting_elsewhere,
    read_started,
    require_primary,
    start_if_ready,
)
from distcron_app.lifecycle.new_code import awaits_new_code, awaits_other_code
from distcron_app.locks.base import new_owner_token, run_lock_name
from distcron_app.locks.levels import close_backends, get_level, level_names
from distcron_app.models import Run, Schedule, is_exclusive
from distcron_app.scheduler.celery.broker import Sender
from distcron_app.scheduler.celery.jobs import CeleryJobs
from distcron_app.scheduler.liveness.leases import Grant
from distcron_app.scheduler.logging.console import EventLog, TextConsole
from distcron_app.scheduler.runs.assignments import (
    build_assignment,
    timed_out_before_start,
    transaction_lock_name,
)
from distcron_app.scheduler.session import NodeSession
from distcron_app.workers.attempts.connections import track_all_threads
from distcron_app.workers.attempts.runner import Outcome
from distcron_app.workers.events import decode_event
from distcron_app.workers.output import capture
from distcron_app.workers.progress import ProgressReporter

logger = logging.getLogger("distcron.consumer")

_POLL_SECONDS = 0.5
_CANCELLATION_POLL_SECONDS = 2.0
_DATABASE_BACKOFF_SECONDS = (0.2, 5.0)
# The delay before Celery redelivers a run that cannot start yet.
_RETRY_SECONDS = 2.0


class Consumer:
    """Runs jobs in one Celery process, which counts as a node from ``start`` to ``stop``."""

    def __init__(
        self,
        config: Config | None = None,
        *,
        log: EventLog | None = None,
        clock: Clock | None = None,
        is_prefork: bool = False,
    ) -> None:
        config = config or get_config()
        self._config = dataclasses.replace(
            config,
            node_name=f"{config.label}/celery",
            queues=config.celery_queues,
            processes=1,
            task_processes=1,
            threads=1,
        )
        self._lenient = _lenient_levels(self._config)
        self._clock = clock or Clock()
        self._stopping = threading.Event()
        self._jobs = CeleryJobs(
            clock=self._clock,
            output_limit_bytes=config.output_limit_bytes,
            is_prefork=is_prefork,
            before_kill=self._finish_and_deregister,
        )
        stream = sys.__stderr__ or sys.stderr
        self._session = NodeSession(
            config=self._config,
            clock=self._clock,
            log=log or TextConsole(stream, time_zone=settings.TIME_ZONE, colour=False),
            executor=self._jobs,
            is_celery=True,
        )
        # Guards the session and the deliveries: Celery may execute tasks in several threads.
        self._lock = threading.Lock()
        # The token in the message that is being handled, by run id.
        self._deliveries: dict[int, str] = {}
        self._events: queue.SimpleQueue[list[Any]] = queue.SimpleQueue()
        self._reporter = ProgressReporter(self._events.put, clock=self._clock)
        self._check_cancellations_at = 0.0
        # One thread with a persistent connection. Celery closes the connections of its own
        # threads after each task.
        self._db_executor = ThreadPoolExecutor(1, "database", initializer=stay_out_of_attempts)
        self._db_deadline = contextlib.ExitStack()
        self._monitor_thread = threading.Thread(target=self._monitor, name="monitor", daemon=True)

    def start(self) -> None:
        """Register the process and start its background threads. Raise DatabaseError."""
        capture.install()
        track_all_threads()
        self._session.start()
        self._db_executor.submit(self._db_deadline.enter_context, response_deadline()).result()
        self._monitor_thread.start()
        threading.Thread(
            target=self._jobs.enforce, args=(self._stopping,), name="timeouts", daemon=True
        ).start()

    def stop(self) -> None:
        """Deregister, and record running jobs as interrupted. Blocks for a few seconds at most."""
        session = self._session
        self._stopping.set()
        self._monitor_thread.join(timeout=5)
        try:
            with self._lock:
                session.flush(force=True)
            _recover(session.runs.claims(), Run.Reason.SHUTDOWN)
            session.totals.write(force=True)
            nodes.deregister(session.node_id)
        except (DatabaseError, InterfaceError) as error:
            # Other nodes recover the runs when this process's lease expires.
            logger.warning("leave_failed error=%s", error)
        session.leases.release_runs(list(session.runs.ids))
        session.outcomes.pinger.flush()
        session.stop()
        self._db_deadline.close()
        self._db_executor.submit(lambda: connection.close())
        self._db_executor.shutdown()
        close_backends()

    def is_foreign(self, run_id: int, owner_token: str, sender: Sender | None) -> bool | None:
        """Return whether a message that was not executed here came from another deployment.

        Deployments may share a Celery queue. Return None if the message has no ``sender`` and its
        run is not waiting for another environment: it may then be foreign, or a duplicate of a
        message from this deployment.
        """

        def decide() -> bool | None:
            if is_waiting_elsewhere(run_id, owner_token):
                return True
            return sender and not (sender.is_in_this_environment() and sender.is_in_this_database())

        return self._retry_on_db_error(decide)

    def execute(self, run_id: int, owner_token: str, sender: Sender | None = None) -> str:
        """Execute a run and return its state, or "" if no run waits here for this message.

        Blocks until the outcome is stored, however long the database is unavailable. Raise NotYet
        if the run cannot start now, for example because its lock is held.
        """
        with self._lock:
            handled = self._deliveries.get(run_id)
            self._deliveries.setdefault(run_id, owner_token)
        if handled == owner_token:
            return ""
        obstacle = "an earlier attempt is still running here"
        if handled is None:
            delivery = Delivery(self._config, run_id, owner_token, sender)
            try:
                if state := self._deliver(delivery):
                    return state
            finally:
                with self._lock:
                    del self._deliveries[run_id]
            obstacle = delivery.obstacle
        # Retry only if the run still waits: another copy of the message may have started it.
        if obstacle and self._retry_on_db_error(
            lambda: celery_dispatch.read_dispatched(run_id, owner_token)
        ):
            raise NotYet(run_id, obstacle, _RETRY_SECONDS)
        return ""

    def _deliver(self, delivery: Delivery) -> str:
        """Start and execute a run. Return its state, or "" if its job did not begin."""
        session = self._session
        outcome, node_id = None, session.node_id
        try:
            # The database thread also acquires the locks, so that even a large thread pool needs
            # only one Redis connection.
            run = self._retry_on_db_error(lambda: delivery.start(session.node_id, self._lenient))
            if run and delivery.grant:
                if session.heartbeat.may_claim and session.node_id == node_id:
                    outcome = self._run_job(run, delivery.grant)
                else:
                    # While the start was being written, this node's heartbeat became overdue or the
                    # node was declared dead. Other nodes may have recovered the run, so requeue it
                    # instead of running the job.
                    unstarted = [run._replace(state=Run.State.RUNNING)]
                    self._retry_on_db_error(lambda: lifecycle.requeue_unstarted(unstarted))
        except BaseException:
            # This is not an error of the job, which would have become an outcome. The process is
            # broken or being terminated, so recover the run as if its worker had died.
            self._retry_on_db_error(
                lambda: _recover(delivery.started_runs(), Run.Reason.WORKER_DIED)
            )
            with self._lock:
                session.forget([delivery.run_id])
            raise
        finally:
            if outcome is None and delivery.grant:
                session.leases.release([delivery.grant])
        if outcome is None:
            return ""
        self._finish(outcome)
        return outcome.state

    def _run_job(self, run: ClaimedRun, grant: Grant) -> Outcome:
        session = self._session
        now = session.heartbeat.database_time()
        session.leases.hold([(run.run_id, run.schedule.schedule_id, grant)], since=now)
        lock_name = transaction_lock_name(run, session.leases)
        with self._lock:
            session.add([run])
            session.record_starts([run])
        seconds, cause = run.seconds_allowed(now)
        if seconds is not None and seconds <= 0:
            return timed_out_before_start(run, cause)
        assignment = build_assignment(run, lock_name, seconds, cause)
        context = assignment.context(
            on_progress=self._reporter.progress, on_checkpoint=self._reporter.checkpoint
        )
        self._reporter.begin(context)
        try:
            return self._jobs.execute(assignment, context)
        finally:
            self._reporter.end(run.run_id)

    def _finish(self, outcome: Outcome) -> None:
        """Store the outcome, then release the run's lock."""
        session = self._session
        with self._lock:
            self._handle_events()
            session.outcomes.add([outcome])

        def flush() -> None:
            with self._lock:
                session.save_flags()
                while outcome.run_id in session.runs:
                    session.flush(force=True)

        self._retry_on_db_error(flush)

    def _finish_and_deregister(self, outcome: Outcome) -> None:
        """Store the last outcome of a process that is about to be killed."""
        self._finish(outcome)
        with self._lock:
            self._stopping.set()
            self._session.totals.write(force=True)
            nodes.deregister(self._session.node_id)

    @response_deadline()
    def _monitor(self) -> None:
        while not self._clock.wait(self._stopping, _POLL_SECONDS):
            self._session.heartbeat.mark_loop_alive()
            try:
                self._reporter.poll()
                close_if_outdated(connection)
                with self._lock:
                    self._run_once()
            except (DatabaseError, InterfaceError) as error:
                log_failure(logger, "watch_without_database", error)
                connection.close()
            except Exception:
                # Keep this thread alive, or the process would be declared dead.
                logger.exception("watch_failed")
        connection.close()

    def _run_once(self) -> None:
        session, heartbeat = self._session, self._session.heartbeat
        claimed = session.totals.claimed_last_hour(heartbeat.database_time())
        heartbeat.update_stats(running=len(session.runs), claimed_last_hour=claimed)
        self._handle_events()
        session.cancel_lost_leases()
        session.resend_stops(session.runs.ids)
        session.save_flags()
        session.progress.write(session.runs.tokens)
        if session.runs and self._clock.monotonic() >= self._check_cancellations_at:
            self._check_cancellations_at = self._clock.monotonic() + _CANCELLATION_POLL_SECONDS
            session.apply_cancellations()
        session.totals.write()
        if heartbeat.fenced and not self._stopping.is_set():
            session.reregister()

    def _handle_events(self) -> None:
        for run_id, cause in self._jobs.take_timed_out().items():
            self._session.record_timeout(run_id, cause)
        while not self._events.empty():
            event = decode_event(self._events.get())
            if event.run_id in self._session.runs:
                self._session.progress.add(event)

    def _retry_on_db_error[T](self, action: Callable[[], T]) -> T:
        """Run ``action`` on the database thread. Retry with backoff; re-raise at shutdown."""
        failures = 0
        while True:
            try:
                return self._db_executor.submit(_close_connection_on_error, action).result()
            except (DatabaseError, InterfaceError) as error:
                log_failure(logger, "database_away", error)
                if self._clock.wait(
                    self._stopping, backoff_seconds(failures, *_DATABASE_BACKOFF_SECONDS)
                ):
                    raise
                failures += 1


def _close_connection_on_error[T](action: Callable[[], T]) -> T:
    try:
        follow_primary()
        return action()
    except DatabaseError, InterfaceError:
        connection.close()
        raise


def _recover(runs: Sequence[ClaimedRun], reason: str) -> None:
    """Recover the runs whose job this process interrupted; ``reason`` says why.

    Runs that have not started are left unchanged.
    """
    lifecycle.recover_owned(
        runs, reason=reason, final_state=Run.State.LOST, detail="Celery stopped"
    )


def _lenient_levels(config: Config) -> list[str]:
    """Return the usable lock levels at which a run may start before it has its lock."""
    names = level_names(config)
    return [name for name in names if not get_level(name, config=config).is_strict]


class Delivery:
    """Starts the run of one received message. Celery may deliver a message more than once.

    The run starts under a new token, which no other copy of the message shares, so only this
    delivery can write its outcome or release its lock. ``grant`` is that lock; after ``start``, the
    caller must release it if it is set. ``obstacle`` says why the run did not start. It is empty if
    no run in this database is waiting for the message.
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
        found = celery_dispatch.read_dispatched(self.run_id, self._message_token)
        self.obstacle = self._prepare(found[1]) if found else ""
        if found is None or self.obstacle:
            return None
        claim, row = found
        if lifecycle.start([claim], node_id, new_token=self._token):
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
