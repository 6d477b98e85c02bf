"""The events and errors that the worker pool reports to its node."""

import dataclasses
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from django.utils.translation import gettext as _

from distcron_app.errors import DistcronError
from distcron_app.workers.attempts.runner import Outcome

type Fault = Literal["loop_blocked", "worker_blocked", "no_descriptors"]
_MAX_SUSPECTS = 3
# This untranslated mark precedes the text of describe_growth() in a node's alert, so that doctor
# can find that text in any language.
GROWTH_MARK = "[worker_growing] "


# A NamedTuple is cheaper to create than a dataclass, and every run produces this event.
class Ended(NamedTuple):
    """An attempt has ended."""

    outcome: Outcome
    # How long the run occupied a separate process, including any wait for its start and exit.
    process_seconds: float = 0.0


@dataclasses.dataclass(frozen=True, slots=True)
class Progressed:
    """A running job reported its progress."""

    run_id: int
    percent: float
    message: str


@dataclasses.dataclass(frozen=True, slots=True)
class Checkpointed:
    """A running job saved a JSON checkpoint for later attempts."""

    run_id: int
    data: Any


@dataclasses.dataclass(frozen=True, slots=True)
class Printed:
    """All retained output of a running job so far."""

    run_id: int
    text: str


@dataclasses.dataclass(frozen=True, slots=True)
class Died:
    """A worker process exited while it was executing these runs."""

    run_ids: tuple[int, ...]
    cause: str


@dataclasses.dataclass(frozen=True, slots=True)
class OverLimit:
    """A run exceeded its timeout and was asked to stop."""

    run_id: int
    cause: str


@dataclasses.dataclass(frozen=True, slots=True)
class Stuck:
    """A job did not stop within the grace period after its timeout, and its process is killed."""

    run_id: int


@dataclasses.dataclass(frozen=True, slots=True)
class Recycled:
    """A worker process was replaced because it reached a limit, such as that of its memory."""

    pid: int
    runs: int
    cause: str


@dataclasses.dataclass(frozen=True, slots=True)
class Broken:
    """A worker has a fault and gets no more runs. One of ``schedules`` caused it."""

    pid: int
    fault: Fault
    schedules: tuple[str, ...]


def describe_fault(fault: Fault, schedules: Sequence[str]) -> str:
    keys = ", ".join(schedules[:_MAX_SUSPECTS]) + (", …" if schedules[_MAX_SUSPECTS:] else "")
    culprit = (_("schedule %s") if len(schedules) == 1 else _("one of the schedules %s")) % keys
    if fault == "loop_blocked":
        return _("a shared event loop is blocked by %s") % culprit
    if fault == "worker_blocked":
        return _("a worker process does not respond, probably because %s holds the GIL") % culprit
    return _("a worker's file descriptors were used up by %s") % culprit


def describe_memory_shortage(process_mb: int) -> str:
    text = _("there is no memory for another worker process of about %d MB, so further runs wait")
    return text % process_mb


class Growing(NamedTuple):
    """A worker's memory keeps growing. ``jobs`` were running as it grew."""

    pid: int
    grown_mb: int
    jobs: Sequence[str]


def describe_growth(pid: int, grown_mb: int, jobs: Sequence[str]) -> str:
    text = _(
        "worker process %(pid)d keeps growing: %(size)d MB more after runs of %(jobs)s; "
        "set WORKER_MAX_MEMORY_MB to replace such workers"
    )
    return text % {"pid": pid, "size": grown_mb, "jobs": ", ".join(jobs[:_MAX_SUSPECTS])}


@dataclasses.dataclass(frozen=True, slots=True)
class Returned:
    """No worker has begun these runs, or will. They must be submitted again."""

    run_ids: tuple[int, ...]
    # How their worker exited, if that is the cause.
    crash: str = ""


_PROGRESS_EVENTS: dict[str, type[Progressed | Checkpointed | Printed]] = {
    "progress": Progressed,
    "checkpoint": Checkpointed,
    "output": Printed,
}


def decode_event(item: Sequence[Any]) -> Progressed | Checkpointed | Printed:
    """Convert a worker's progress, checkpoint or output message to an event."""
    return _PROGRESS_EVENTS[item[0]](*item[1:])


type WorkerEvent = (
    Ended
    | Progressed
    | Checkpointed
    | Printed
    | Died
    | OverLimit
    | Stuck
    | Recycled
    | Returned
    | Broken
    | Growing
)


class PoolBroken(DistcronError):
    """The fork server has exited, so no worker can be replaced. The node must restart."""


class UnsafeToFork(DistcronError):
    """The node has connections or threads that forked workers must not inherit."""
