"""Mask a run's secrets in a log message that is a dictionary, such as a structlog event."""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Callable, Mapping
from typing import Any

from distcron_app.jobs.output.log_emails import MaskedTraceback


def is_event(record: logging.LogRecord) -> bool:
    """Return whether the message is a dictionary that handlers show item by item."""
    message = record.msg
    return isinstance(message, dict) and type(message).__str__ is dict.__str__ and not record.args


def masked_event(event: Mapping[Any, Any], mask: Callable[[str], str]) -> dict[Any, Any]:
    """Return a copy in which each item that shows a secret is replaced with its masked text."""
    event = dict(event)  # Another thread may be changing it.
    # structlog's formatter renders this exception later, perhaps with its local variables.
    if (error := _exception(event.get("exc_info"))) is not None:
        del event["exc_info"]
    masked = {_masked(name, mask): _masked(value, mask) for name, value in event.items()}
    if error is not None:
        masked["exc_info"] = MaskedTraceback(mask("".join(traceback.format_exception(error))))
    return masked


def _exception(exc_info: object) -> BaseException | None:
    """Return the exception that ``exc_info`` stands for in a logging call."""
    if isinstance(exc_info, tuple) and len(exc_info) == 3:
        exc_info = exc_info[1]
    if isinstance(exc_info, BaseException):
        return exc_info
    return sys.exception() if exc_info else None


def _masked(value: object, mask: Callable[[str], str]) -> object:
    text = value if isinstance(value, str) else repr(value)
    return masked if (masked := mask(text)) != text else value
