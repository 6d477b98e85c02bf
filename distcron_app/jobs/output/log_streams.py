"""Separate the node's log from the standard streams, in a process that exists for one run."""

from __future__ import annotations

import contextlib
import io
import logging
import os
import sys
from typing import TextIO

from distcron_app.private_apis import has_private

# Keeps the replaced streams alive. A wrapper that the project has put around a standard stream
# would close that stream when it is finalized.
_replaced: list[TextIO] = []


def separate() -> None:
    """Give ``sys`` and the log handlers new streams, on copies of descriptors 1 and 2.

    Streams that other code has bound at import stay on the descriptors, and are captured with them.
    """
    copies = {1: _copy(1, sys.__stdout__), 2: _copy(2, sys.__stderr__)}
    for handler in _stream_handlers():
        with contextlib.suppress(AttributeError, KeyError, OSError, ValueError):
            handler.setStream(copies[handler.stream.fileno()])
    for stream in (sys.__stdout__, sys.__stderr__, sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            with contextlib.suppress(OSError, ValueError):  # The stream may be closed or detached.
                stream.reconfigure(encoding="utf-8", errors="replace", line_buffering=True)
    _replaced.extend((sys.stdout, sys.stderr))
    sys.stdout, sys.stderr = copies.values()


def _copy(descriptor: int, original: TextIO | None) -> TextIO:
    encoding = original.encoding if original else None
    return open(os.dup(descriptor), "w", 1, encoding, "backslashreplace", closefd=False)


def _stream_handlers() -> list[logging.StreamHandler[TextIO]]:
    # Use logging's private list of all handlers, because those of a QueueListener are not attached
    # to any logger.
    references = vars(logging)["_handlerList"] if has_private(logging, "_handlerList") else ()
    handlers = [reference() for reference in list(references)]
    return [each for each in handlers if isinstance(each, logging.StreamHandler)]
