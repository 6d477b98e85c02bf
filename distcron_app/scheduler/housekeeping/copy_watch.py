"""Keep a node from starting the work in a copy of another environment's database."""

from __future__ import annotations

from django.utils.translation import gettext_lazy

from distcron_app.conf.config import hold_copied_work
from distcron_app.lifecycle import copies
from distcron_app.models import Node, Origin
from distcron_app.notifications.notifier import Notifier
from distcron_app.scheduler.logging.console import EventLog

_CAUSE = gettext_lazy(
    "the database looks like a copy of another environment's, so its schedules and queued runs are "
    "held. If it has only moved, run: python manage.py schedulerctl confirm-database"
)


class CopyWatch:
    """Applies the hold of ``lifecycle.copies`` to this process, and reports it."""

    def __init__(self, log: EventLog, notifier: Notifier) -> None:
        self._log = log
        self._notifier = notifier
        self.is_holding = False
        # Only the node that finds a copy alerts, or ``--once`` would do so at every start.
        self._alerts = False
        self._awaits_rows = False

    @property
    def problem(self) -> str:
        """Return the node's alert text, or "" without a hold."""
        return f"[{Node.COPIED_WORK}] {_CAUSE}" if self.is_holding else ""

    def examine(self) -> None:
        """Decide whether to hold. Call it before the node registers."""
        copied, is_new = copies.examine()
        hold_copied_work(copied)
        was_holding, self.is_holding = self.is_holding, copied is not None
        self._alerts = self.is_holding and (self._alerts or is_new)
        self._awaits_rows = False
        if self.is_holding and (is_new or not was_holding):
            self._log(Node.COPIED_WORK, cause=str(_CAUSE))
        elif was_holding and not self.is_holding:
            self._log("database_confirmed")

    def examine_again(self) -> None:
        """Decide again after the node's row has vanished, which a restore also causes."""
        # Record nothing in an empty table, because the restore may be about to fill it.
        self._awaits_rows = not Origin.objects.exists()
        if not self._awaits_rows:
            self.examine()

    def sweep(self) -> None:
        """Notice a confirmation, and send the alert. Takes no query unless there is a hold."""
        if self._awaits_rows or (self.is_holding and not copies.own_hold().exists()):
            self.examine_again()
        self._notifier.report_copy(str(_CAUSE) if self._alerts else "")

    def close(self) -> None:
        hold_copied_work(None)
