"""Claim the runs of Celery queues and publish them to the broker.

This has its own thread, because a broker may hang for seconds. The steps are: (1) claim with the
usual policies, but start nothing; (2) release the locks, which the consumer acquires again; (3)
publish; (4) record that no node owns the runs. After a crash before step 4, other nodes recover the
claims, which invalidates the token in any message that was already sent.
"""

import dataclasses
import logging
import threading
from collections.abc import Sequence
from datetime import timedelta

from django.db import DatabaseError, InterfaceError

from distcron_app import lifecycle
from distcron_app.clock import Clock, backoff_seconds
from distcron_app.conf import Config
from distcron_app.database.connection import connection
from distcron_app.database.error_kinds import log_failure
from distcron_app.database.failover import follow_primary
from distcron_app.database.limits import response_deadline
from distcron_app.errors import BrokerAway
from distcron_app.lifecycle import Claimed, ClaimedRun, celery_dispatch
from distcron_app.lifecycle.celery_dispatch import CeleryMessage, mark_not_resent
from distcron_app.scheduler.celery.broker import Broker, MessagesRefused, Sender
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.claiming.lock_gate import Sharing
from distcron_app.scheduler.liveness.heartbeat import Heartbeat
from distcron_app.scheduler.liveness.leases import FindLevel, LeaseRegistry
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.scheduler.logging.event_text import describe_broker_outage, skip_fields

logger = logging.getLogger("distcron.courier")

_RETRY_SECONDS = (1.0, 30.0)
# The interval between checks for runs that Celery has not started.
_RESEND_CHECK_SECONDS = 10.0
# A run whose message was refused waits this long, so that the runs of other queues get past it.
_REFUSED_SECONDS = 5.0


class CeleryPublisher:
    """Publishes runs while its node is alive. Does nothing without Celery queues.

    ``in_flight`` holds the runs that are being published; ``error`` describes a broker outage.
    """

    def __init__(
        self,
        *,
        config: Config,
        clock: Clock,
        find_level: FindLevel,
        heartbeat: Heartbeat,
        log: EventLog,
    ) -> None:
        self._clock = clock
        self._heartbeat = heartbeat
        self._log = log
        # The publisher claims only from the Celery queues, and at most one batch at a time.
        self._config = dataclasses.replace(
            config,
            queues=config.dispatched_queues,
            celery_queues=(),
            processes=1,
            threads=config.batch_size,
        )
        self._leases = LeaseRegistry(int(config.lock_ttl_seconds * 1000), clock=clock)
        self._dispatcher = Dispatcher(
            config=self._config,
            clock=clock,
            find_level=find_level,
            leases=self._leases,
        )
        self._broker = Broker() if config.dispatched_queues else None
        self._wake = threading.Event()
        self._stopping = False
        self._thread: threading.Thread | None = None
        self._failures = 0
        self._resend_at = 0.0
        # The alert about refused messages lasts until this time, by which they have been retried.
        self._refused_until = 0.0
        self._lock = threading.Lock()
        self._skipped_count = 0
        self._is_paused = False
        self._has_polled = False
        self.in_flight: frozenset[int] = frozenset()
        self.error = ""

    def start(self) -> None:
        """Start the thread, unless it has been started before."""
        if self._broker is not None and self._thread is None:
            self._thread = threading.Thread(target=self._run, name="publisher", daemon=True)
            self._thread.start()

    @property
    def is_busy(self) -> bool:
        """Return True until the first poll ends, and while publishing to a working broker."""
        if self._thread is None:
            return False
        return not self._has_polled or bool(self.in_flight and not self.error)

    @property
    def lock_sharing(self) -> Sharing | None:
        return self._dispatcher.gate.refused.sharing

    def set_paused(self, is_paused: bool) -> None:
        self._is_paused = is_paused

    def wake(self) -> None:
        """Poll again now. Safe from any thread."""
        self._wake.set()

    def stop(self, timeout: float = 5.0) -> None:
        """Wait up to ``timeout`` seconds for the current batch to be published."""
        self._stopping = True
        self._wake.set()
        if self._thread is not None:
            self._thread.join(timeout)

    def take_skipped_count(self) -> int:
        """Return how many runs were skipped since the last call."""
        with self._lock:
            count, self._skipped_count = self._skipped_count, 0
            return count

    @response_deadline()
    def _run(self) -> None:
        wait = 0.0
        while not self._stopping:
            self._clock.wait(self._wake, wait)
            self._wake.clear()
            try:
                wait = 0.0 if self._stopping else self._run_once()
            except (DatabaseError, InterfaceError) as error:
                log_failure(logger, "courier_without_database", error)
                connection.close()
                wait = self._config.poll_seconds
            except Exception:
                # Keep this thread alive, or nothing would be published any more.
                logger.exception("courier_failed")
                wait = self._config.poll_seconds
            self._has_polled = True
        connection.close()
        if self._broker is not None:
            self._broker.close()

    def _run_once(self) -> float:
        """Claim and publish due runs. Return the next poll timeout in seconds."""
        follow_primary()
        node_id, capacity = self._heartbeat.node_id, self._config.batch_size
        self._publish(self._dispatcher.reconcile_claims(node_id))
        if self._is_paused or not self._heartbeat.may_claim:
            return self._config.poll_seconds
        may_resend = self._clock.monotonic() >= self._resend_at
        is_idle = self._dispatcher.is_idle and not (may_resend or self.error)
        if is_idle and not self._dispatcher.may_have_work():
            return self._config.poll_seconds
        if self._failures:
            # After a broker failure, claim a single run as a probe. The others stay due.
            capacity = 1
        queued = self._dispatcher.claim_queued(node_id, capacity)
        self._record_skipped(queued)
        if not self._publish(queued.runs):
            return self._backoff_seconds()
        tick = self._dispatcher.tick(node_id, capacity, shard=self._heartbeat.shard)
        self._record_skipped(tick.claimed)
        for key in tick.invalid:
            self._log("invalid", schedule=key)
        if not self._publish(tick.claimed.runs):
            return self._backoff_seconds()
        if may_resend and not self._resend():
            return self._backoff_seconds()
        # There may be nothing left to send, so probe the broker with an empty batch to clear the
        # error.
        if self.error and self._clock.monotonic() >= self._refused_until:
            self._send([])
        if self._failures:
            return self._backoff_seconds()
        return min(tick.wait_seconds, self._dispatcher.queued_wait_seconds)

    def _publish(self, runs: Sequence[ClaimedRun]) -> bool:
        """Publish the runs and requeue the unsent ones. Return False if the broker is down."""
        if not runs:
            return True
        self.in_flight = frozenset(run.run_id for run in runs)
        try:
            self._leases.release_runs(self.in_flight)
            sent = self._send(
                [CeleryMessage(run.run_id, run.owner_token, run.schedule.queue) for run in runs]
            )
            celery_dispatch.mark_dispatched([run for run in runs if run.run_id in sent])
            unsent = [run for run in runs if run.run_id not in sent]
            lifecycle.requeue_unstarted(unsent)
            if unsent and not self._failures:
                self._dispatcher.defer_runs((run.run_id for run in unsent), _REFUSED_SECONDS)
        finally:
            # Clear this even after a database error. The sweep then finds the remaining claims
            # untracked, and recovers them.
            self.in_flight = frozenset()
        if sent:
            self._log("handed_over", count=len(sent))
        return not self._failures

    def _send(self, messages: Sequence[CeleryMessage]) -> set[int]:
        """Return the ids of the runs that the broker accepted."""
        sent: set[int] = set()
        assert self._broker is not None  # noqa: S101 - or there would be no thread
        headers = Sender.of(self._heartbeat.node_id).headers()
        try:
            for run_id in self._broker.send(messages, headers):
                sent.add(run_id)
        except BrokerAway as error:
            if isinstance(error, MessagesRefused):
                self._failures = 0
                self._refused_until = self._clock.monotonic() + 2 * _RESEND_CHECK_SECONDS
            else:
                self._failures, self._refused_until = self._failures + 1, 0.0
            if not self.error:
                self._log("broker_away", cause=error.cause)
            self.error = describe_broker_outage(error.cause)
        else:
            self._failures = 0
            if self.error and self._clock.monotonic() >= self._refused_until:
                self._log("broker_back")
                self.error = ""
        return sent

    def _backoff_seconds(self) -> float:
        return backoff_seconds(self._failures - 1, *_RETRY_SECONDS)

    def _resend(self) -> bool:
        """Resend the messages of runs that Celery has not started.

        Return False if the broker is unavailable. The next poll then tries again.
        """
        period = timedelta(seconds=self._config.celery_resend_seconds)
        if messages := celery_dispatch.messages_to_resend(period):
            sent = self._send(messages)
            if sent:
                self._log("sent_again", runs=sorted(sent))
            if unsent := [message for message in messages if message.run_id not in sent]:
                mark_not_resent(unsent, period)
            if self._failures:
                return False
        self._resend_at = self._clock.monotonic() + _RESEND_CHECK_SECONDS
        return True

    def _record_skipped(self, claimed: Claimed) -> None:
        with self._lock:
            self._skipped_count += len(claimed.skipped) + claimed.also_skipped
        for run in claimed.skipped:
            self._log("skipped", **skip_fields(run))
