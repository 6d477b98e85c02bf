"""Announce new tasks to other hosts through PostgreSQL, for a project without Redis.

NOTIFY follows the caller's commit. Inside that transaction, it would make all commits that notify
wait for each other.
"""

import contextlib
import math
import selectors
import threading
from collections.abc import Iterator
from typing import Any

from django.db import connections

from distcron_app.clock import Clock
from distcron_app.database.connection import db_alias
from distcron_app.database.failover import current_primary, is_outdated
from distcron_app.database.pooler import is_direct
from distcron_app.locks.wakeup_pipes import NEW_TASK, SUBSCRIBED, TASK_PAUSE_SECONDS

# A listener sends no statements, so a firewall could drop its connection unnoticed.
_KEEPALIVE = {"keepalives_idle": 60}
_notified_at = -math.inf


def notify() -> None:
    """Wake the listeners, unless this process has just done so. Never raises or connects."""
    global _notified_at
    connection: Any = connections[db_alias()]
    now, driver = Clock().monotonic(), connection.connection
    is_due = now >= _notified_at + TASK_PAUSE_SECONDS
    if is_due and driver is not None and connection.get_autocommit():
        _notified_at = now
        # Bypass Django, so that a project's test counts the same number of queries each time.
        with contextlib.suppress(connection.Database.Error), driver.cursor() as cursor:
            cursor.execute("NOTIFY distcron_tasks")


def messages(wait_seconds: float, stopping: threading.Event) -> Iterator[bytes | None]:
    """Yield messages until a failover, and None after each quiet wait. Raise the driver's errors.

    A pooler may not pass notifications on, so behind one this only waits for ``stopping``.
    """
    connection: Any = connections[db_alias()]
    generation, params = current_primary().generation, connection.get_connection_params()
    with (
        contextlib.closing(connection.Database.connect(**_KEEPALIVE | params)) as driver,
        selectors.DefaultSelector() as selector,
    ):
        driver.autocommit = True
        if not is_direct(driver):
            driver.close()
            stopping.wait()
            return
        driver.cursor().execute("LISTEN distcron_tasks")
        selector.register(driver.fileno(), selectors.EVENT_READ)
        yield SUBSCRIBED
        while not is_outdated(generation):
            if not selector.select(wait_seconds):
                yield None
                continue
            _discard_notifications(driver)
            yield NEW_TASK
            # The sender does not announce the tasks that it enqueues during its pause.
            stopping.wait(TASK_PAUSE_SECONDS)
            yield NEW_TASK


def _discard_notifications(driver: Any) -> None:
    if callable(driver.notifies):
        list(driver.notifies(timeout=0))
    else:  # psycopg2
        driver.poll()
        driver.notifies.clear()
