"""Run a node's notification work in background threads."""

import atexit
import dataclasses
import logging
import threading
import uuid
import weakref
from collections.abc import Callable, Sequence
from datetime import timedelta

from django.db import Error, connections
from django.db.models import QuerySet
from django.urls import get_script_prefix, set_script_prefix
from django.utils.translation import gettext as _

from distcron_app.clock import Clock, utc_now
from distcron_app.conf import Config, Environment, current_environment
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import connection
from distcron_app.database.limits import response_deadline
from distcron_app.database.persistent_connection import KeptConnection
from distcron_app.database.rejections import cause_of
from distcron_app.models import Node, Notification
from distcron_app.notifications.events import STABLE_AFTER, has_recipients
from distcron_app.notifications.incidents import check_incidents, is_check_due
from distcron_app.notifications.node_alerts import NodeAlert, Results
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.pings import ping_fleet
from distcron_app.notifications.scanner import open_cursor, recent_scan, scan, scan_until_now

logger = logging.getLogger("distcron.notifications")

# How long to cache whether any recipients exist. Editing a schedule clears the cache.
_RECIPIENT_CHECK_SECONDS = 60.0
# Each node checks this many times per PING_SECONDS whether the ping is due.
_PING_CHECKS = 12
# How long an exiting node waits for a delivery in progress.
_EXIT_WAIT_SECONDS = 2.0
# An error is reported only once it has lasted this long, so that one which a new connection fixes
# is ignored.
_ERROR_SECONDS = 3.0
# A scan or stall check that takes this long counts as hung; it normally takes seconds. Deliveries
# are exempt, because they may take long and have their own timeouts.
_HANG_SECONDS = 120.0
# How often to try again if the warning about a growing worker could not be sent.
_WARNING_RETRY_SECONDS = 600.0
# How often to check whether an alert about a worker's fault must be retried, repeated or resolved.
_FAULT_CHECK_SECONDS = 30.0


@compiled
def _due(environment: Environment) -> QuerySet[Notification]:
    return Notification.objects.due().here(environment).own(environment)


class Notifier:
    """Polls for notification work with cheap queries, and starts threads for the slow parts.

    The threads share one connection, which is kept open if there is anyone to notify. If the
    database server starts to refuse connections, jobs fail, and a new connection for their alerts
    would be refused too.
    """

    def __init__(self, *, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._recheck_at = 0.0
        self._has_recipients = False
        self._connection = kept = KeptConnection()
        weakref.finalize(self, kept.close)
        self._keeping = _BackgroundTask("keepalive", lambda _config: kept.keep_open())
        self._keep_at = 0.0
        self._probe = _ConnectionProbe()
        self._probe.next_at = clock.monotonic() + config.node_lease_seconds
        self._scanning = _BackgroundTask("events", kept.borrowed()(self._scan))
        # Send in a separate thread, so that a hung mail server does not block event detection.
        self._sending = _BackgroundTask("messages", kept.borrowed()(deliver))
        self._checking = _BackgroundTask("incidents", kept.borrowed()(check_incidents))
        self.is_node_paused = False
        self._pinging = _BackgroundTask("ping", kept.borrowed()(ping_fleet))
        self._flushing = _BackgroundTask("flush", kept.borrowed()(_notify_now))
        self._growth = _GrowthWarning()
        self._fault = _FaultAlert("fault", clock, "worker", uuid.uuid4().hex)
        self._fault_since: float | None = None
        self._copy = _FaultAlert("copy", clock, "origin", current_environment().stamp)
        # When each recipient was last alerted of a copied database.
        self.copy_alerts = self._copy.notified
        self._work = (
            *(self._scanning, self._checking, self._sending),
            *(self._pinging, self._flushing, self._growth, self._fault, self._copy),
        )
        self._poll_error = ""
        self._working_at = clock.monotonic()
        self._idle_at = dict.fromkeys((self._scanning, self._checking), clock.monotonic())

    @property
    def is_busy(self) -> bool:
        """Return True while events are being detected, or a message or ping is being sent."""
        return any(task.is_running for task in self._work)

    @property
    def connection_error(self) -> str:
        """Why the database last refused a new connection, or "" if it has accepted one since."""
        return self._probe.refusal

    def problem(self) -> str:
        """Return why this node cannot detect or record alerts, or "". Call it regularly."""
        now = self._clock.monotonic()
        tasks = (self._scanning, self._checking, self._sending) if self._has_recipients else ()
        cause = next(filter(None, [*(task.error for task in tasks), self._poll_error]), "")
        self._idle_at |= {task: now for task in self._idle_at if not task.is_running}
        if now - min(self._idle_at.values()) > _HANG_SECONDS:
            cause = _("the search for events does not finish")
        if not cause:
            self._working_at = now
        cause = self._flushing.error or (cause if now - self._working_at >= _ERROR_SECONDS else "")
        values = {"code": Node.ALERTS_FAILED, "cause": cause}
        return cause and _("cannot send alerts (%(code)s): %(cause)s") % values

    def forget_errors(self) -> None:
        """Discard the recorded errors, so that ``problem()`` does not report them.

        The node calls this after its heartbeat has failed, and once it is retired.
        """
        self._poll_error = ""
        for task in self._work:
            task.error = ""

    def start(self) -> None:
        """Create the alert scan's cursor at startup, if there are recipients.

        The cursor marks the time from which events are reported. Without it, they would be lost if
        the node were killed before its first scan.
        """
        if has_recipients(self._config):
            open_cursor()

    def report_growth(self, cause: str) -> None:
        """Warn the default recipients of a growing worker, once in the life of this node.

        Call it for as long as the worker is growing, so that a failed message is retried.
        """
        self._growth.cause = cause
        self._growth.start_every(_WARNING_RETRY_SECONDS, self._clock.monotonic(), self._config)

    def report_faults(self, faults: Sequence[str]) -> str:
        """Alert about the workers' current faults, and return them as the node's alert text.

        Call it regularly. Faults alert, and fail the health check, once they have lasted for the
        misfire grace period.
        """
        now, text = self._clock.monotonic(), "; ".join(dict.fromkeys(faults))
        since = now if self._fault_since is None else self._fault_since
        self._fault_since = since if text else None
        is_lasting = bool(text) and now - since >= self._config.misfire_grace_seconds
        self._fault.update(text if is_lasting else "", self._config)
        return f"[{Node.WORKER_FAILED}] {text}" if is_lasting else text

    def report_copy(self, cause: str) -> None:
        """Alert that work is held in a copied database; "" if it is not. Call it regularly."""
        self._copy.update(cause, self._config)

    @property
    def _may_ping(self) -> bool:
        """Return False if the node is paused or holds work, so that the monitor raises an alert."""
        is_held = self.is_node_paused or current_environment().copied
        return bool(self._config.ping_url and not is_held)

    def invalidate(self) -> None:
        """Check for recipients again on the next poll, because a schedule was edited."""
        self._recheck_at = 0.0

    def stand_by(self) -> None:
        """Keep the shared connection open, and periodically test a new one, in the background."""
        self._recheck_recipients()
        now, config = self._clock.monotonic(), self._config
        if not (self._has_recipients or config.ping_url):
            self._connection.close()
        elif now >= self._keep_at and connection.vendor != "sqlite":
            # Keep the shared connection from timing out by using it twice per heartbeat interval.
            # Any idle timeout that spares the heartbeat's connection then also spares this one.
            self._keep_at = now + config.heartbeat_seconds / 2
            if not self._scanning.is_running:  # A running scan already keeps the connection in use.
                self._keeping.start(config)
        if connection.vendor != "sqlite":
            self._probe.start_every(config.node_lease_seconds, now, config)

    def poll(self, *, check_stalls: bool = True, ping: bool = True) -> None:
        """Start the background tasks that are due, and those that failed last time.

        Takes three queries per call, or one per minute if there are no recipients.
        """
        try:
            self._start_due(check_stalls=check_stalls, ping=ping)
        except Error as error:
            self._poll_error = cause_of(error)
            raise
        finally:
            self.stand_by()
        self._poll_error = ""

    def _recheck_recipients(self) -> None:
        now = self._clock.monotonic()
        if now >= self._recheck_at:
            self._has_recipients = has_recipients(self._config)
            self._recheck_at = now + _RECIPIENT_CHECK_SECONDS

    def _scan(self, config: Config) -> None:
        if self._scanning.error:
            # After an error, scan even if another node just has. Only a scan by this node shows
            # whether it works again.
            scan(config, interval=timedelta(0))
        else:
            scan(config)

    def _start_due(self, *, check_stalls: bool, ping: bool) -> None:
        self._recheck_recipients()
        if ping and self._may_ping:
            seconds = self._config.ping_seconds / _PING_CHECKS
            self._pinging.start_every(seconds, self._clock.monotonic(), self._config)
        if not self._has_recipients:
            return
        if not recent_scan(current_environment()).exists() or self._scanning.error:
            self._scanning.start(self._config)
        if check_stalls and (is_check_due(self._config) or self._checking.error):
            self._checking.start(self._config)
        if _due(current_environment()).exists() or self._sending.error:
            self._sending.start(self._config)

    def flush(self) -> None:
        """Start all the work that later polls would do, because the node is about to exit."""
        config = self._config
        if self._may_ping:
            # This node is about to exit, so it cannot wait until the ping is due. Ping if half of
            # the interval has passed, or a node that is started just too early would leave the ping
            # to its next start.
            self._pinging.start(dataclasses.replace(config, ping_seconds=config.ping_seconds // 2))
        self._flushing.start(config)

    def wait(self, seconds: float) -> None:
        """Wait up to ``seconds`` for each running task."""
        for task in (*self._work, self._keeping, self._probe):
            task.wait(seconds)


def _notify_now(config: Config) -> str | None:
    if not has_recipients(config):
        return None
    scan_until_now(config)
    check_incidents(config)
    return deliver(config)


class _BackgroundTask:
    """A function that runs in at most one thread at a time.

    ``error`` says why its last call failed, or is "". The function may return such a cause.
    """

    error = ""
    # The monotonic time before which ``start_every()`` does nothing.
    next_at = 0.0

    def __init__(self, name: str, function: Callable[[Config], str | None]) -> None:
        self._name = name
        self._function = function
        self._thread: threading.Thread | None = None

    @property
    def is_running(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def start(self, config: Config) -> None:
        """Start the task unless it is still running."""
        if self._thread is None:
            atexit.register(self.wait, _EXIT_WAIT_SECONDS)
        elif self._thread.is_alive():
            return
        # Pass the script prefix to the new thread. It is thread-local, and the links in messages
        # need it.
        args = (config, get_script_prefix())
        self._thread = threading.Thread(target=self._run, args=args, name=self._name, daemon=True)
        self._thread.start()

    def start_every(self, seconds: float, now: float, config: Config) -> None:
        if now >= self.next_at:
            self.next_at = now + seconds
            self.start(config)

    def wait(self, seconds: float) -> None:
        if self._thread is not None:
            self._thread.join(seconds)

    def _run(self, config: Config, prefix: str) -> None:
        try:
            set_script_prefix(prefix)
            self.error = self._function(config) or ""
        except Exception as error:
            self.error = f"{type(error).__name__}: {cause_of(error)}"
            # Only log the error, because a notification error must not affect scheduling.
            logger.exception("notifications_failed")
        finally:
            connections.close_all()


class _GrowthWarning(_BackgroundTask):
    """Sends the warning about a growing worker, and remembers who has received it."""

    cause = ""

    def __init__(self) -> None:
        super().__init__("growth", self._send)
        self._key = f"growth-{uuid.uuid4().hex}"
        self._notified: dict[str, str] = {}

    def _send(self, config: Config) -> None:
        alert = NodeAlert(key=self._key, node=config.label, config=config)
        _log_errors(alert.report_growth(self._notified, cause=self.cause))


class _FaultAlert(_BackgroundTask):
    """Sends the alert about a fault of the node, its reminders and its recovery."""

    def __init__(self, name: str, clock: Clock, topic: str, subject: str) -> None:
        super().__init__(name, self._send)
        self._clock, self._topic, self._key = clock, topic, f"{topic}-{subject}"
        self._cause = self._since = ""
        self._recovers_at = 0.0
        # Only the first recovery is reported at once, so that a flapping worker floods nobody.
        self._stable_seconds = 0.0
        self.notified: dict[str, str] = {}

    def update(self, cause: str, config: Config) -> None:
        self._cause, now = cause, self._clock.monotonic()
        if cause:
            self._since = self._since or utc_now().isoformat()
            self._recovers_at = now + self._stable_seconds
        if cause or self.notified:
            self.start_every(_FAULT_CHECK_SECONDS, now, config)

    def _send(self, config: Config) -> None:
        alert = NodeAlert(key=self._key, node=config.label, config=config, topic=self._topic)
        if cause := self._cause:
            _log_errors(alert.report_failure(self.notified, cause=cause, since=self._since))
        elif self._clock.monotonic() >= self._recovers_at:
            self._since, self._stable_seconds = "", STABLE_AFTER.total_seconds()
            _log_errors(alert.report_recovery(self.notified))


def _log_errors(results: Results) -> None:
    for recipient, error in results:
        if error:
            logger.warning("notification_put_off recipient=%s error=%s", recipient, error)


class _ConnectionProbe(_BackgroundTask):
    """Opens a new connection, and remembers why that failed."""

    refusal = ""

    def __init__(self) -> None:
        super().__init__("probe", self._connect)

    def _connect(self, _config: Config) -> None:
        try:
            with response_deadline():
                connection.ensure_connection()
        except Error as error:
            cause = str(error).strip().partition("\n")[0] or repr(error)
            if not self.refusal:
                logger.error("connections_refused cause=%s", cause)
            self.refusal = cause
        else:
            if self.refusal:
                logger.info("connections_accepted")
            self.refusal = ""
