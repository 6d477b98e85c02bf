"""Format each frame of a traceback once per process.

Python parses a frame's source line to place its carets. In an outage, when many jobs fail in the
same place, that would take most of a worker's time.
"""

from __future__ import annotations

from traceback import FrameSummary, StackSummary, TracebackException
from typing import Any

_MAX_FRAMES = 1000
_texts: dict[tuple[Any, ...], str] = {}


class _CachedStack(StackSummary):
    def format_frame_summary(self, frame_summary: FrameSummary, **options: Any) -> str:
        frame = frame_summary
        key = (*frame, frame.end_lineno, frame.colno, frame.end_colno)
        text = _texts.get(key)
        if text is None:
            if len(_texts) >= _MAX_FRAMES:
                _texts.clear()
            text = _texts[key] = super().format_frame_summary(frame, **options)
        return text


def use_cached_frames(error: TracebackException) -> None:
    """Make ``error`` and the exceptions that led to it use the cache.

    They must not have captured local variables, which the cache key ignores.
    """
    each: TracebackException | None = error
    while each is not None:
        each.stack = _CachedStack(each.stack)
        each = each.__cause__ or each.__context__
