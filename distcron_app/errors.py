"""The exceptions of distcron. Each exposes the values in its message as attributes.

Do not move or rename them: ``retry_on`` and ``give_up_on`` store their dotted paths.

DistcronError
├── ConfigurationError      a setting is invalid
├── TimetableError          a cron expression, rule or time zone is invalid (also a ValueError)
├── JobError
│   ├── UnknownJob          no job is registered under that name
│   ├── DuplicateJob        two callables are registered under one name
│   └── InvalidArguments    arguments do not match the job's signature (also a ValueError)
├── LockError
│   ├── LockNotAcquired     the lock is busy, which is a normal outcome
│   ├── LockUnavailable     the lock backend is unreachable or rejected the request
│   └── LeaseLost           the lock was lost while in use (also a RunStopped)
├── RetryLater              raised by a job to retry after a delay
├── GiveUp                  raised by a job to fail without further retries
├── LoggedError             a job logged an error, and its schedule has fail_on_logged_error
├── RunStopped              the run was cancelled, or its node is shutting down
│   └── RunTimedOut         the run exceeded its timeout
├── NotCommitted            a transactional run was rolled back
├── StaleVersion            the schedule was modified concurrently
├── CannotRevert            a change to a schedule cannot be reverted
├── ChainCycle              a chain link would create a cycle
├── NodeGone                the node has stopped or is dead
├── BrokerAway              a run could not be sent to the Celery broker
├── NotYet                  a run sent to Celery cannot start yet
├── PartitionsRefused       a partitioning operation is not possible
├── RunMovedOn              the run's state changed before an action was applied
├── ScheduleBusy            the overlap policy does not allow another run
├── InvalidBackfill         a backfill's range or options are invalid (also a ValueError)
└── BackfillMovedOn         a backfill changed before an action was applied
"""

from collections.abc import Mapping, Sequence
from datetime import timedelta

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

__all__ = [
    "ConfigurationError",
    "DistcronError",
    "DuplicateJob",
    "GiveUp",
    "InvalidArguments",
    "JobError",
    "LeaseLost",
    "LockError",
    "LockNotAcquired",
    "LockUnavailable",
    "LoggedError",
    "NotCommitted",
    "RetryLater",
    "RunStopped",
    "RunTimedOut",
    "ScheduleBusy",
    "StaleVersion",
    "UnknownJob",
]


_MAX_DELAY_SECONDS = 30 * 86_400


class DistcronError(Exception):
    """Base class of all distcron exceptions. Do not raise it directly."""


class ConfigurationError(DistcronError):
    """A key of ``settings.DISTCRON`` is unknown or has an invalid value."""

    def __init__(self, key: str, problem: str, fix: str) -> None:
        super().__init__(f"DISTCRON[{key!r}]: {problem} {fix}")
        self.key = key
        self.problem = problem
        self.fix = fix


class TimetableError(DistcronError, ValueError):
    """A schedule's timing is invalid. ``field`` is the model field at fault.

    ``message`` may be a lazy translation. ``token`` is the offending part of the text, and
    ``position`` is its offset in the canonical text, or None. ``cron_only`` is the message for
    someone who can enter only a cron expression: it does not advise other options of a schedule.
    """

    def __init__(
        self,
        field: str,
        message: object,
        *,
        token: str = "",
        position: int | None = None,
        cron_only: object = "",
    ) -> None:
        super().__init__(field, message)
        self.field = field
        self.message = message
        self.token = token
        self.position = position
        self.cron_only = cron_only or message

    def __str__(self) -> str:
        return str(self.message)


class JobError(DistcronError):
    """Base class for errors in a job's name or arguments."""


class UnknownJob(JobError):
    """No job is registered under ``name``; ``nearest`` lists similar names."""

    def __init__(self, name: str, nearest: tuple[str, ...] = ()) -> None:
        text = _("Job %(name)r: not registered.")
        if nearest:
            text = _("Job %(name)r: not registered. Did you mean %(nearest)s?")
        super().__init__(text % {"name": name, "nearest": ", ".join(map(repr, nearest))})
        self.name = name
        self.nearest = nearest


class DuplicateJob(JobError):
    """Two callables were registered under one name."""

    def __init__(self, name: str, first: str, second: str) -> None:
        super().__init__(
            f"Job {name!r}: registered by {first} and again by {second}. Rename one of them."
        )
        self.name = name


class InvalidArguments(JobError, ValueError):
    """Arguments do not match the job's signature. ``problems`` maps parameters to messages."""

    def __init__(self, name: str, problems: Mapping[str, object]) -> None:
        listed = "; ".join(f"{parameter}: {message}" for parameter, message in problems.items())
        super().__init__(_("Job %(name)r: %(problems)s") % {"name": name, "problems": listed})
        self.name = name
        self.problems = dict(problems)


class LockError(DistcronError):
    """Base class for lock errors."""


class LockUnavailable(LockError):
    """The lock backend did not respond in time, or rejected a write.

    Lock ownership is unknown, because the request may have been executed. ``refused`` is True if
    the backend is reachable and responded with an error.
    """

    def __init__(self, backend: str, cause: str, *, refused: bool = False) -> None:
        text = _("Lock backend %(backend)r: unavailable, %(cause)s.")
        cause = cause.removesuffix(".")  # Each message that quotes it adds a full stop.
        super().__init__(text % {"backend": backend, "cause": cause})
        self.backend = backend
        self.cause = cause
        self.refused = refused


class LockNotAcquired(LockError):
    """The lock is busy. ``holder`` is the holder's label.

    ``ttl_ms`` (the remaining TTL) and ``age_ms`` are None if unknown.
    """

    def __init__(
        self, name: str, holder: str = "", ttl_ms: int | None = None, *, age_ms: int | None = None
    ) -> None:
        text = _("Lock %(name)r: already held.")
        if holder:
            text = _("Lock %(name)r: held by %(holder)s.")
        if holder and ttl_ms is not None:
            text = _("Lock %(name)r: held by %(holder)s, TTL left %(seconds).1f s.")
        super().__init__(text % {"name": name, "holder": holder, "seconds": (ttl_ms or 0) / 1000})
        self.name = name
        self.holder = holder
        self.ttl_ms = ttl_ms
        self.age_ms = age_ms


class RunStopped(DistcronError):
    """A run was asked to stop. ``label`` identifies it, for example "Run 12"."""

    text = gettext_lazy("%(label)s: asked to stop, %(cause)s.")

    def __init__(self, label: str, cause: str) -> None:
        super().__init__(self.text % {"label": label, "cause": cause})
        self.label = label
        self.cause = cause


class RunTimedOut(RunStopped):
    """The attempt timeout or the run's total timeout was exceeded."""


class LeaseLost(RunStopped, LockError):
    """The lease was lost while in use. The holder's later writes may be rejected."""

    text = gettext_lazy("%(label)s: lease lost, %(cause)s. Stop as soon as it is safe.")


class RetryLater(DistcronError):
    """Raised by a job to retry after ``delay``, in seconds or as a timedelta.

    It counts as one of the schedule's attempts. If none remain, the run fails.
    """

    def __init__(self, delay: float | timedelta, message: str = "") -> None:
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else float(delay)
        if not 0 <= seconds <= _MAX_DELAY_SECONDS:
            text = _("RetryLater: the delay must be between 0 seconds and 30 days, got %(delay)r.")
            raise ValueError(text % {"delay": delay})
        super().__init__(message or _("retry in %g s") % seconds)
        self.delay_seconds = seconds


class GiveUp(DistcronError):
    """Raised by a job to fail permanently, regardless of the retry policy."""


class LoggedError(DistcronError):
    """A job logged an error, which fails its run. ``__cause__`` is the logged exception, if any."""

    def __init__(self, exception_name: str = "") -> None:
        if exception_name:
            super().__init__(_("The job logged an error (%s).") % exception_name)
        else:
            super().__init__(_("The job logged an error."))
        self.exception_name = exception_name


class NotCommitted(DistcronError):
    """A transactional job's writes could not be committed together with its outcome."""

    def __init__(self, label: str, cause: str) -> None:
        text = _("%(label)s: the job's writes were rolled back, %(cause)s.")
        super().__init__(text % {"label": label, "cause": cause})
        self.label = label
        self.cause = cause


class StaleVersion(DistcronError):
    """The schedule was modified after it was read. Nothing was saved."""

    def __init__(self, label: str, seen: int) -> None:
        text = _(
            "Schedule %(label)r: changed by someone else since you loaded version "
            "%(seen)s. Reload it, review the changes and save again."
        )
        super().__init__(text % {"label": label, "seen": seen})
        self.label = label
        self.seen = seen


class CannotRevert(DistcronError):
    """A change cannot be reverted, because the previous values are invalid or unknown."""


class ChainCycle(DistcronError):
    """A chain link would create a cycle. ``keys`` lists the schedules along it."""

    def __init__(self, keys: Sequence[str]) -> None:
        text = _(
            "This link would create a cycle: %(way)s. Select another schedule or remove "
            "another link."
        )
        super().__init__(text % {"way": " → ".join(keys)})
        self.keys = tuple(keys)


class NodeGone(DistcronError):
    """The node has stopped or is dead. Nothing was changed."""

    def __init__(self, name: str) -> None:
        super().__init__(_("Node %r: no longer running, so there is nothing to drain.") % name)
        self.name = name


class BrokerAway(DistcronError):
    """A run could not be sent to the Celery broker, and returns to the queue."""

    def __init__(self, cause: str) -> None:
        super().__init__(_("Could not send to the Celery broker: %s.") % cause)
        self.cause = cause


class NotYet(DistcronError):
    """A run sent to Celery cannot start yet. Retry after ``seconds``."""

    def __init__(self, run_id: int, cause: str, seconds: float) -> None:
        super().__init__(_("Run %(run)d: waiting, %(cause)s.") % {"run": run_id, "cause": cause})
        self.run_id = run_id
        self.cause = cause
        self.seconds = seconds


class PartitionsRefused(DistcronError):
    """A partitioning operation on the runs table is not possible. Nothing was changed."""

    def __init__(self, problem: str) -> None:
        super().__init__(_("Run partitions: %s") % problem)
        self.problem = problem


class RunMovedOn(DistcronError):
    """The run's state changed before an action was applied. Nothing was changed."""

    def __init__(self, run_id: int, problem: str) -> None:
        super().__init__(_("Run %(run)d: %(problem)s") % {"run": run_id, "problem": problem})
        self.run_id = run_id
        self.problem = problem


class ScheduleBusy(DistcronError):
    """A run is active, and the overlap policy does not allow another."""

    def __init__(self, label: str, blocked_by: int, other: str = "") -> None:
        """Describe the schedule ``label`` as blocked by the run with the id ``blocked_by``.

        ``other`` names that run's schedule, if it is a different one with the same concurrency key.
        """
        text = _("Schedule %(label)r: busy, blocked by run %(run)s.")
        if other:
            text = _("Schedule %(label)r: busy, blocked by run %(run)s of %(other)r.")
        super().__init__(text % {"label": label, "run": blocked_by, "other": other})
        self.label = label
        self.blocked_by = blocked_by
        self.other = other


class InvalidBackfill(DistcronError, ValueError):
    """A backfill's range or options are invalid. ``field`` is the one at fault."""

    def __init__(self, label: str, field: str, problem: str) -> None:
        text = _("Backfill of %(label)r: %(problem)s")
        super().__init__(text % {"label": label, "problem": problem})
        self.label = label
        self.field = field
        self.problem = problem


class BackfillMovedOn(DistcronError):
    """A backfill's runs or state changed before an action was applied. Nothing was changed."""

    def __init__(self, label: str, problem: str) -> None:
        text = _("Backfill of %(label)r: %(problem)s")
        super().__init__(text % {"label": label, "problem": problem})
        self.label = label
        self.problem = problem
