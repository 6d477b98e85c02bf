"""Keep log handlers from emailing what an alert reports, and from showing an exception's secrets.

The handlers get a filter when a record is on its way to them, because a project can configure
logging at any time. The filter passes every record that has not been marked here.
"""

import contextlib
import copy
import dataclasses
import logging
from collections.abc import Iterator
from types import TracebackType
from typing import cast

# It loads the database layer.
lazy from django.utils import log

type ExcInfo = tuple[type[BaseException], BaseException, TracebackType]

# The marks on a record. Formatters and Sentry leave out attributes with a leading underscore.
_HAS_ALERT, _TRACEBACK = "_distcron_has_alert", "_distcron_traceback"


def leave_to_alerts(record: logging.LogRecord) -> None:
    """Send no email for a run's failure, except through a handler on the record's own logger."""
    _mark(record, _HAS_ALERT)


def hide_exception(record: logging.LogRecord, traceback: str) -> None:
    """Make handlers show this masked traceback, not the exception and its local variables."""
    _mark(record, _TRACEBACK, traceback)


class MaskedTraceback(Exception):
    """Stands in for a logged exception. It has none of its frames, and its traceback as text."""


def _stand_in(text: str) -> ExcInfo:
    """Return a complete ``exc_info``, because a handler may read its traceback object."""
    try:
        raise MaskedTraceback(text)
    except MaskedTraceback as error:
        error.__context__ = None
        return MaskedTraceback, error, cast(TracebackType, error.__traceback__)


@dataclasses.dataclass(frozen=True)
class _Filter:
    handler: logging.Handler

    def filter(self, record: logging.LogRecord) -> bool:
        if hasattr(record, _HAS_ALERT) and self._repeats_alert(record):
            return False
        if not (record.exc_info and hasattr(record, _TRACEBACK)):
            return True
        # Other handlers share the record, so emit a copy.
        # The handler's other filters get the real exception, because they may select by its type.
        # They get the shared record, because later handlers may rely on what they add to it.
        others = logging.Filterer()
        others.filters = [each for each in self.handler.filters if each != self]
        if passed := others.filter(record):
            masked = copy.copy(passed if isinstance(passed, logging.LogRecord) else record)
            if masked.exc_info:  # A filter may have removed it.
                text = getattr(record, _TRACEBACK)
                masked.exc_info = _stand_in(text)
                # With a text, a formatter would skip its formatException(), which may redact.
                method = getattr(type(self.handler.formatter), "formatException", None)
                is_own = method not in (None, logging.Formatter.formatException)
                masked.exc_text = None if is_own else text
            with self.handler.lock or contextlib.nullcontext():
                self.handler.emit(masked)
        return False

    def _repeats_alert(self, record: logging.LogRecord) -> bool:
        kind, base = type(self.handler), log.AdminEmailHandler
        # A subclass may send the record elsewhere, such as to a chat.
        is_djangos = (kind.emit, getattr(kind, "send_mail", None)) == (base.emit, base.send_mail)
        return is_djangos and self.handler not in _handlers(logging.getLogger(record.name))


def _mark(record: logging.LogRecord, mark: str, value: object = True) -> None:
    setattr(record, mark, value)
    logger: logging.Logger | None = logging.getLogger(record.name)
    while logger is not None:
        for handler in filter(_renders_exceptions, _handlers(logger)):
            # Go first, or a filter that limits the rate would count a masked record twice.
            if _Filter(handler) not in handler.filters:
                handler.filters = [_Filter(handler), *handler.filters]
        logger = logger.parent


def _handlers(logger: logging.Logger) -> Iterator[logging.Handler]:
    for handler in logger.handlers:
        # A QueueHandler refers to its listener, which has the actual handlers.
        listened = getattr(getattr(handler, "listener", None), "handlers", ())
        yield from (handler, *listened)
        if isinstance(target := getattr(handler, "target", None), logging.Handler):
            yield target  # A MemoryHandler passes its records on.


def _renders_exceptions(handler: logging.Handler) -> bool:
    """Return whether the handler may ignore the record's masked text, and format the exception.

    Error trackers need the real exception. They get it, because they need no custom formatter.
    """
    kind = type(handler)
    if any(each.__module__.startswith("sentry_sdk.") for each in kind.__mro__):
        return False  # Its events are masked elsewhere, and a stand-in would be a second event.
    if getattr(kind, "emit", None) is logging.Handler.emit:
        return False  # It does its work in handle(), so the filter cannot pass it a copy.
    formatter = getattr(handler, "formatter", None)
    is_plain = formatter is None or type(formatter) is logging.Formatter
    return not is_plain or isinstance(handler, log.AdminEmailHandler)
