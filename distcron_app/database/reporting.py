"""Log the database errors that a background thread recovers from."""

from __future__ import annotations

import logging

from distcron_app.database.error_kinds import is_contention, is_outage


def log_failure(logger: logging.Logger, outage_event: str, error: BaseException) -> None:
    """Log a warning for an outage or contention, and a traceback for any other error.

    ``outage_event`` is the event name in the warning about an outage.
    """
    if is_outage(error):
        logger.warning("%s error=%s", outage_event, error)
    elif is_contention(error):
        logger.warning("database_busy error=%s", error)
    else:
        logger.error("database_error error=%s", error, exc_info=error)
