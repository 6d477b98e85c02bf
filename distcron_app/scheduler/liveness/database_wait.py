"""Let a ``--sleep`` node that wakes during a database outage wait for the database.

If the node failed instead, its parent process would restart it with a backoff, and so notice late
that the database is back.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from uuid import UUID

from django.db import DatabaseError, InterfaceError

from distcron_app.clock import Clock
from distcron_app.database.connection import atomic, connection
from distcron_app.database.error_kinds import is_contention, is_outage, is_unwritable
from distcron_app.database.limits import short_sqlite_waits
from distcron_app.models import Node
from distcron_app.scheduler.liveness.systemd import LivenessNotifier
from distcron_app.scheduler.logging.console import EventLog

# After this wait the node fails, so that its parent process sends an alert. The parent restarts a
# node that has run this long without a backoff. The restart also rereads the settings, in case they
# caused the error.
_WAIT_SECONDS = 60.0
_POLL_SECONDS = 1.0


def wait_for_database(
    node_id: UUID, clock: Clock, *, log: EventLog, on_poll: Callable[[], None]
) -> None:
    """Wait up to a minute while the database is temporarily unavailable.

    This does not raise an error that remains; the node's start reports it.
    """
    ends_at = clock.monotonic() + _WAIT_SECONDS
    cause = _transient_error(node_id)
    if not cause:
        return
    log("database_away", cause=cause)
    liveness = LivenessNotifier(clock, log)
    while clock.monotonic() < ends_at:
        on_poll()
        liveness.alive(cause)
        clock.wait(threading.Event(), _POLL_SECONDS)
        if not _transient_error(node_id):
            log("database_back")
            return


def _transient_error(node_id: UUID) -> str:
    """Probe the database; return the error if it is a temporary one, or else ""."""
    try:
        with short_sqlite_waits(), atomic():
            # Lock the row to detect a standby that awaits promotion, which refuses locks as it does
            # writes.
            list(Node.objects.filter(pk=node_id).select_for_update().values_list("pk"))
    except (DatabaseError, InterfaceError) as error:
        connection.close()
        if is_outage(error) or is_unwritable(error) or is_contention(error):
            return str(error).strip().partition("\n")[0] or repr(error)
    return ""
