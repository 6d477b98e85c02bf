"""Where a job is executing, which decides how it can be stopped."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, NamedTuple

# In a node: a separate process, a thread of a shared worker, or a shared event loop.
# In Celery: a prefork process, or a process that Celery would not replace.
PlacementKind = Literal["process", "thread", "loop", "celery_process", "celery_shared"]


class Placement(NamedTuple):
    """A job's process, and the runs that must end before that process is killed."""

    kind: PlacementKind
    pid: int
    waits_for: Sequence[int] = ()
