"""The health check for log handlers that would send an email for every failed attempt."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from logging.handlers import SMTPHandler

from django.conf import settings
from django.utils.log import AdminEmailHandler
from django.utils.translation import gettext as _

from distcron_app.jobs.execution.failure_log import FailureRecord, failure_logger
from distcron_app.queries.findings import WARNING, Finding


def check_log_emails() -> list[Finding]:
    """Warn if the failure logger inherits a handler that sends email.

    A handler on the failure logger itself is not reported, because it was put there on purpose.
    """
    logger = failure_logger()
    record = FailureRecord("example", 0, "example", 1, "failed", "error", "").record()
    if not (logger.isEnabledFor(record.levelno) and _passes(logger, record)):
        return []
    emailing = [each for each in _inherited_handlers(logger) if _emails(each, record)]
    if not emailing:
        return []
    return [
        Finding(
            code="notifications.log_email",
            level=WARNING,
            is_advice=True,
            subject=emailing[0].name or type(emailing[0]).__name__,
            text=_("this log handler sends an email for every failed attempt"),
            consequence=_("A job that keeps failing floods the inbox, however few alerts it has."),
            fix=_('In LOGGING, set "propagate": False for the logger "distcron.jobs".'),
        )
    ]


def _inherited_handlers(logger: logging.Logger) -> Iterator[logging.Handler]:
    while logger.propagate and logger.parent:
        logger = logger.parent
        yield from logger.handlers


def _emails(handler: logging.Handler, record: logging.LogRecord) -> bool:
    # Since Python 3.12, a QueueHandler refers to its listener, which has the actual handlers.
    if listener := getattr(handler, "listener", None):
        sends = any(_emails(each, record) for each in getattr(listener, "handlers", ()))
    elif isinstance(handler, AdminEmailHandler):
        sends = bool(settings.ADMINS)
    else:
        sends = isinstance(handler, SMTPHandler)
    return sends and record.levelno >= handler.level and _passes(handler, record)


def _passes(filterer: logging.Filterer, record: logging.LogRecord) -> bool:
    try:
        return bool(filterer.filter(record))
    except Exception:  # noqa: BLE001 - the project's filter would fail for a run's record too
        return False
