"""Mask a run's secrets in structured logs: ``extra``, and a message that is a dictionary."""

import dataclasses
import logging
import sys
import traceback
from collections.abc import Callable, Mapping
from typing import Any

from distcron_app.errors import RunStopped
from distcron_app.workers.output.log_handlers import MaskedTraceback

_NOT_EXTRA = {*vars(logging.LogRecord("", 0, "", 0, "", (), None)), "message"}
# Other values in ``extra`` are left alone, because a repr, such as a queryset's, can be slow.
_DATA = (str, bytes, dict, list, set, tuple, BaseException)


def mask_extra(record: logging.LogRecord, mask: Callable[[str], str]) -> None:
    """Replace each value from ``extra`` that shows a secret with its masked text."""
    for name in vars(record).keys() - _NOT_EXTRA:
        if isinstance(value := vars(record)[name], _DATA) or dataclasses.is_dataclass(value):
            vars(record)[name] = _masked(value, mask)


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
    # A formatter may use either form of an exception, and an OSError's repr has no file name.
    for show in (str, repr) if isinstance(value, str | BaseException) else (repr,):
        try:
            text = show(value)
        except RunStopped:
            raise  # a signal handler has just asked the job to stop
        except Exception:  # noqa: BLE001, S112 - a value that cannot be shown must not fail the job
            continue
        if (masked := mask(text)) != text:
            return masked
    return value
