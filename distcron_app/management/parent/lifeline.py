"""Tells a node that it has a parent. The value is the argument of ``system.stop_with_parent``."""

from __future__ import annotations

import os

VARIABLE = "DISTCRON_RELOADER_PIPE"


def take() -> int | None:
    """Return the value if a parent has started this process, and hide it from the node's jobs."""
    pipe = os.environ.pop(VARIABLE, "")
    return int(pipe) if pipe else None
