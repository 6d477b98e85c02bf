"""Keep a node from starting the work in a copy of another environment's database."""

import contextlib
import math

from django.db import Error
from django.utils.translation import gettext_lazy

from distcron_app.clock import Clock
from distcron_app.conf.config import hold_copied_work
from distcron_app.conf.environments import CopiedWork
from distcron_app.lifecycle import copies
from distcron_app.models import Node, Origin
from distcron_app.notifications.notifier import Notifier
from distcron_app.scheduler.logging.console import EventLog

_CAUSE = gettext_lazy(
    "the database looks like a copy of another environment's, so its schedules and queued runs are "
    "held. If it has only moved, run: python manage.py schedulerctl confirm-database"
)
# The interval between checks of a running node. They record a restart of the database, without
# which another host's address would look like a move, and they notice a restore.
_EXAMINE_SECONDS = 30.0


class CopyWatch:
    """Applies the hold of ``lifecycle.copies`` to this process, and reports it."""

    def __init__(self, log: EventLog, notifier: Notifier, clock: Clock) -> None:
        self._log = log
        self._notifier = notifier
        self._clock = clock
        self._examine_at = math.inf
        self.is_holding = False
        # The alerts as the hold's row has them. Storing them keeps the next start from repeating
        # the alert, and lets it send one that has failed.
        self._stored_alerts: dict[str, str] = {}

    @property
    def problem(self) -> str:
        """Return the node's alert text, or "" without a hold."""
        return f"[{Node.COPIED_WORK}] {_CAUSE}" if self.is_holding else ""

    def examine(self) -> None:
        """Decide whether to hold. Call it before the node registers."""
        self._examine_at = self._clock.monotonic() + _EXAMINE_SECONDS
        hold = copies.examine()
        hold_copied_work(CopiedWork(*hold.held) if hold and hold.held else None)
        if hold and not self.is_holding:
            self._log(Node.COPIED_WORK, cause=str(_CAUSE))
        elif self.is_holding and not hold:
            self._log("database_confirmed")
        self.is_holding = hold is not None
        if hold and hold.notified != self._stored_alerts:
            self._stored_alerts = hold.notified
            self._notifier.copy_alerts.update(hold.notified)

    def examine_again(self) -> None:
        """Decide again while the node runs, or after its row has vanished, as in a restore."""
        self._examine_at = self._clock.monotonic() + _EXAMINE_SECONDS
        # Record nothing in an empty table, because a restore may be about to fill it.
        if Origin.objects.exists():
            self.examine()

    def sweep(self) -> None:
        """Notice a confirmation, and send the alert. Normally takes no query without a hold."""
        self._store_alerts()
        is_released = self.is_holding and not copies.own_hold().exists()
        if is_released or self._clock.monotonic() >= self._examine_at:
            self.examine_again()
        self._notifier.report_copy(str(_CAUSE) if self.is_holding else "")

    def close(self) -> None:
        with contextlib.suppress(Error):
            self._store_alerts()
        hold_copied_work(None)

    def _store_alerts(self) -> None:
        alerts = dict(self._notifier.copy_alerts)
        if self.is_holding and alerts != self._stored_alerts:
            copies.own_hold().update(notified=alerts)
            self._stored_alerts = alerts
