"""The Django signals that distcron sends.

===================  ==========================================================
signal               keyword arguments
===================  ==========================================================
run_finished         ``run_id``, ``schedule_id``, ``state``, ``reason``, ``late``
run_lost             ``run_id``, ``schedule_id``, ``node_id``
node_dead            ``node_id``
schedule_paused      ``schedule_id``, ``reason``, ``until`` (automatic pauses only)
===================  ==========================================================

They are sent by the scheduler process, after the database has committed.
"""

import logging
from typing import Any

from django.dispatch import Signal

__all__ = ["node_dead", "run_finished", "run_lost", "schedule_paused"]

logger = logging.getLogger("distcron.signals")

run_finished = Signal()
run_lost = Signal()
node_dead = Signal()
schedule_paused = Signal()


def emit(signal: Signal, **kwargs: Any) -> None:
    """Send ``signal``. Exceptions from receivers are logged, not raised."""
    if not signal.receivers:
        return
    for receiver, outcome in signal.send_robust(sender=None, **kwargs):
        if isinstance(outcome, Exception):
            logger.error(
                "receiver_failed receiver=%r error=%r", receiver, outcome, exc_info=outcome
            )


def emit_finished(
    run_id: int, schedule_id: int | None, state: str, reason: str, *, late: bool = False
) -> None:
    emit(
        run_finished, run_id=run_id, schedule_id=schedule_id, state=state, reason=reason, late=late
    )
