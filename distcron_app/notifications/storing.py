"""Writes that store text in ASCII if the database rejects it, so that no alert is held up."""

import logging
from collections.abc import Sequence
from typing import Any

from django.db.models import QuerySet

from distcron_app.database.connection import atomic
from distcron_app.database.rejections import escaped, rejection, write_apart
from distcron_app.models import Notification
from distcron_app.models.incidents import BaseIncident

logger = logging.getLogger("distcron.notifications")

_BATCH = 500
_TEXT_LENGTH = 500  # the max_length of Notification.error and Notification.answer
_LABEL_LENGTH = 100  # short enough for Notification.job_label and Notification.cause


def insert(rows: Sequence[Any]) -> None:
    """Insert new notifications or incidents. One that is rejected even in ASCII is left out.

    If none is accepted, the table is probably at fault. The error is then raised, so that the node
    reports it and stores the rows later.
    """
    rejected = write_apart(rows, _insert, _insert_escaped) if rows else []
    if rejected and len(rejected) == len(rows):
        _insert(rejected)
        return
    for row in rejected:
        logger.error("notification_rejected schedule=%s", row.schedule_id)


def update(rows: QuerySet[Notification], **values: Any) -> None:
    """Update the rows, retrying with ASCII-escaped values if the database rejects the text.

    The values may contain a service's response.
    """
    write = atomic()(rows.update)
    if rejection(lambda: write(**values)):
        write(**{name: _in_ascii(value, _TEXT_LENGTH) for name, value in values.items()})


def _insert(rows: Sequence[Any]) -> None:
    with atomic():
        type(rows[0]).objects.bulk_create(rows, _BATCH, ignore_conflicts=True)


def _insert_escaped(row: Any, _cause: str) -> None:
    row.facts = {name: _in_ascii(value) for name, value in row.facts.items()}
    if isinstance(row, BaseIncident):
        row.recipients = _in_ascii(row.recipients)
    else:
        row.job_label = _in_ascii(row.job_label, _LABEL_LENGTH)
        row.cause = _in_ascii(row.cause, _LABEL_LENGTH)
    _insert([row])


def _in_ascii(value: Any, length: int | None = None) -> Any:
    if isinstance(value, list):
        # A list holds recipients. Drop those that are not ASCII, because an escaped address would
        # be a different address.
        return [name for name in value if name.isascii()]
    return escaped(value)[:length] if isinstance(value, str) else value
