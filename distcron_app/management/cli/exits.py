"""Exit codes and the exceptions that map to them."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.core.exceptions import PermissionDenied
from django.core.management.base import CommandError
from django.db import InterfaceError, InternalError, OperationalError, ProgrammingError
from django.utils.translation import gettext as _

from distcron_app.database.error_kinds import (
    describe_failure,
    is_contention,
    is_missing_migration,
    is_outage,
    lock_advice,
)
from distcron_app.errors import (
    BackfillMovedOn,
    ConfigurationError,
    InvalidArguments,
    InvalidBackfill,
    LockUnavailable,
    NodeGone,
    PartitionsRefused,
    RunMovedOn,
    ScheduleBusy,
    StaleVersion,
    TimetableError,
    UnknownJob,
)
from distcron_app.jobs.registry import ALL_ARGUMENTS
from distcron_app.models.schedule_validation import TaskRefused
from distcron_app.operations.actor import InvalidInput
from distcron_app.queries.scheduling.related_rows import Protected

FAILED = 1  # the run failed, or the system is unhealthy
USAGE = 2
PARTIAL = 3  # some entries were skipped
NOT_FOUND = 4
REFUSED = 5  # no permission, busy, or not confirmed
DEPENDENCY_DOWN = 6  # the database or lock backend is unavailable
TIMED_OUT = 7
LEASE_LOST = 8  # the lock was lost while the guarded command ran
INTERRUPTED = 130


class Exit(CommandError):
    """Exit with ``returncode`` and a message. ``hint`` is shown only on a terminal."""

    def __init__(self, returncode: int, text: object, *, hint: str = "") -> None:
        super().__init__(str(text), returncode=returncode)
        self.hint = hint


class Notice(Exit):
    """An exit whose message is not printed as an error."""


@contextmanager
def errors_as_exits() -> Iterator[None]:
    """Convert errors that the user can fix into Exit. Let bugs propagate."""
    try:
        yield
    except (InterfaceError, InternalError, OperationalError, ProgrammingError) as error:
        message = describe_failure(error)
        if advice := lock_advice(error):
            message = f"{message.removesuffix('.')}. {advice}"
        raise Exit(database_exit_code(error), message) from error
    except tuple(_EXITS) as error:
        code, text = next(
            (code, text) for kind, (code, text) in _EXITS.items() if isinstance(error, kind)
        )
        raise Exit(code, text(error)) from error


def _arguments_text(error: InvalidArguments) -> str:
    return "; ".join(
        # ALL_ARGUMENTS is the key for errors that concern no single argument.
        f"{_('arguments') if parameter == ALL_ARGUMENTS else parameter}: {message}"
        for parameter, message in error.problems.items()
    )


def busy_message(error: ScheduleBusy) -> str:
    params = {"key": error.label, "run": error.blocked_by, "other": error.other}
    if error.other:
        return _("schedule %(key)r: busy, blocked by run %(run)d of %(other)r.") % params
    return _("schedule %(key)r: busy, blocked by run %(run)d.") % params


def database_exit_code(error: Exception) -> int:
    """Return DEPENDENCY_DOWN if waiting or ``migrate`` can help, and FAILED for a SQL error."""
    is_down = is_outage(error) or is_contention(error) or is_missing_migration(error)
    return DEPENDENCY_DOWN if is_down else FAILED


# Any other exception, such as IntegrityError, is a bug and keeps its traceback.
_EXITS: dict[type[Exception], tuple[int, Callable[[Any], str]]] = {
    TimetableError: (USAGE, str),
    InvalidArguments: (USAGE, _arguments_text),
    InvalidBackfill: (USAGE, str),
    InvalidInput: (USAGE, lambda error: f"--{error.field}: {error.problem}"),
    PermissionDenied: (REFUSED, str),
    TaskRefused: (REFUSED, str),
    UnknownJob: (NOT_FOUND, str),
    ScheduleBusy: (REFUSED, busy_message),
    Protected: (REFUSED, lambda error: error.messages[0]),
    RunMovedOn: (REFUSED, str),
    NodeGone: (REFUSED, str),
    PartitionsRefused: (REFUSED, str),
    BackfillMovedOn: (REFUSED, str),
    StaleVersion: (REFUSED, str),
    ConfigurationError: (FAILED, str),
    LockUnavailable: (DEPENDENCY_DOWN, str),
}


@contextmanager
def usage_errors(prefix: str = "") -> Iterator[None]:
    """Report a value that the block cannot parse as invalid usage. ``prefix`` names its flag."""
    try:
        yield
    except (ValueError, OverflowError) as error:
        raise Exit(USAGE, f"{prefix} {error}".lstrip()) from None
