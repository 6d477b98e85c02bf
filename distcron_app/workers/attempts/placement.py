"""Where a job is executing, which decides how it can be stopped."""

from collections.abc import Sequence
from typing import Literal, NamedTuple

# A node runs a job in a separate process, in a thread of a shared worker, or on a shared event
# loop. Celery runs it in a prefork process, or in a process that Celery would not replace if it
# were killed.
type PlacementKind = Literal["process", "thread", "loop", "celery_process", "celery_shared"]


class Placement(NamedTuple):
    """Where a job is executing: the kind of worker and its process id.

    ``waits_for`` holds the ids of the runs that must end before that process is killed.
    """

    kind: PlacementKind
    pid: int
    waits_for: Sequence[int] = ()
