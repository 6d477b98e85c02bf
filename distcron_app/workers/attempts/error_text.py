"""Describe the failure of a job or a process: its error line, traceback and fingerprint.

An exception group is described by its members, which ``members()`` selects for every caller.

Each frame of a traceback is formatted once per process, because Python parses a frame's source line
to place its carets. In an outage, when many jobs fail in the same place, that would take most of a
worker's time.
"""

import itertools
import logging
import re
import traceback
import zlib
from asyncio import CancelledError
from collections.abc import Callable, Iterator
from traceback import FrameSummary, StackSummary, TracebackException
from types import TracebackType
from typing import Any

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.errors import GiveUp, RetryLater, RunStopped
from distcron_app.jobs.secrets.masking import masked_data
from distcron_app.runtime.libraries import is_library
from distcron_app.workers.output.capture import OutputBuffer, clean_text

ERROR_LENGTH = 500
FINGERPRINT_LENGTH = 100
TRACEBACK_LIMIT_BYTES = 65_536
# The number of innermost frames to keep. A deep recursion has hundreds of thousands.
FRAME_LIMIT = 100
# The number of a group's members that its traceback shows. Python's default is 15.
_MEMBER_LIMIT = 100

# Frames from these modules are stripped from the top of a traceback.
_RUNNER_MODULES = re.compile(
    r"(distcron_app\.jobs\.middleware|distcron_app\.workers\.(attempts\.runner|shared_loop)"
    r"|distcron_app\.task_backend\.(execution|registration)"
    r"|asgiref|asyncio|concurrent\.futures)"
    r"(\.|$)"
)
# Matches the subpackage in the names of distcron's own modules, such as "sending." in
# "distcron_app.jobs.sending.celery_tasks". Stored failure fingerprints do not include that part, so
# it is removed from new fingerprints to make them match.
_GROUP = re.compile(
    r"(?<=^distcron_app\.jobs\.)(commands|secrets|sending)\."
    r"|(?<=^distcron_app\.queries\.)(chains|cluster|history|monitoring|scheduling)\."
    r"|(?<=^distcron_app\.transfer\.)(crontab|from_code|other_schedulers)\."
    r"|(?<=^distcron_app\.management\.cli\.)output\."
)
# Stored fingerprints have these modules in the package "jobs".
_OF_JOBS = re.compile(r"(?<=^distcron_app\.)workers\.(attempts|output)")
# What asyncio raises if a connection or lock is used after the loop that created it has ended.
_STALE_LOOP = re.compile(
    r"^\W*RuntimeError: (Event loop is closed|.* (attached|bound) to a different (event )?loop)",
    re.MULTILINE,
)
# The errors of a second start of Twisted's reactor, which Scrapy uses. It can start only once in a
# process.
_USED_REACTOR = re.compile(r"^\W*twisted\S*\.Reactor(NotRestartable|Already)", re.MULTILINE)

logger = logging.getLogger("distcron.runner")
_MAX_FRAMES = 1000
_texts: dict[tuple[Any, ...], str] = {}
_COLOUR = re.compile(r"\x1b\[[\d;]*m")
# The margin that Python prints beside an ExceptionGroup's traceback. This matches only the
# outermost group, so its members stay indented once the margin is removed.
_GROUP_MARGIN = re.compile(r"^  [+|] ", re.MULTILINE)
# The second alternative is for a syntax error in the main script, which is printed with a location
# but without the "Traceback" heading.
_EXCEPTION_LINE = re.compile(
    r"Traceback \(most recent call last\):\n(?: .*\n)++([\w.<>]+(?::.*)?)$"
    r"|^ .*\n((?:Syntax|Indentation|Tab)Error: .*)",
    re.MULTILINE,
)


def with_hint(error: str, hint: str) -> str:
    """Append ``hint`` to an error line, truncating the error to stay within ``ERROR_LENGTH``."""
    room = max(ERROR_LENGTH // 2, ERROR_LENGTH - len(hint) - len(". "))
    return f"{error[:room].removesuffix('.')}. {hint}"[:ERROR_LENGTH]


def with_statement_hint(error: str) -> str:
    """Add to a stopped run's error, if it has one, that the cancellation of its SQL has failed."""
    hint = _(
        "An SQL statement could not be cancelled, and may still be running. Give the job's "
        "statements a time limit on the server, such as PostgreSQL's statement_timeout."
    )
    return error and with_hint(error, hint)


def reuse_hints(trace: str, *, is_reused: bool) -> Iterator[str]:
    """Yield advice if a traceback suggests that an earlier run has left state in the process.

    ``is_reused`` says whether the process serves more than one run.
    """
    if has_stale_loop := _STALE_LOOP.search(trace):
        yield _(
            "An async client has outlived its event loop. Create it inside the job, or use "
            "an async job with shared_loop=True."
        )
    if is_reused and (has_stale_loop or _USED_REACTOR.search(trace)):
        yield _("For a new process in each run, use runscheduler --fresh or isolation='own'.")


def members(error: BaseException) -> list[BaseException]:
    """Return the exceptions that ``error`` counts as: itself, or a group's members at any depth.

    The first one decides the outcome. A stop, a cancellation or a successful exit counts only in a
    group without errors, so that it never hides one.

    >>> members(ExceptionGroup("", [RetryLater(5), RunStopped("Run 1", "drain"), OSError()]))
    [OSError(), RetryLater('retry in 5 s')]
    """
    ranked = sorted((e for e in _nested(error) if not isinstance(e, BaseExceptionGroup)), key=_rank)
    return [each for each in ranked if _rank(each) <= 0] or ranked[:1]


def _nested(error: BaseException) -> Iterator[BaseException]:
    """Yield the exception, and all the groups and members within it, in order."""
    pending = [error]
    while pending:
        yield (each := pending.pop())
        if isinstance(each, BaseExceptionGroup):
            pending += reversed(each.exceptions)


def _rank(error: BaseException) -> int:
    """Return an exception's place among a group's members. It is positive unless it is an error."""
    match error:
        case GiveUp():
            return -2
        case RetryLater():
            return 0
        case RunStopped():
            return 1
        case CancelledError():
            return 2
        case SystemExit() if not error.code:
            return 3
    return -1


def requested_delay(error: BaseException) -> float | None:
    """Return the seconds that RetryLater asks for: the longest in a group, or None without one."""
    delays = [each.delay_seconds for each in _nested(error) if isinstance(each, RetryLater)]
    return max(delays, default=None)


def exception_names(error: BaseException) -> tuple[str, ...]:
    """Return the dotted names of the exception's class and bases, which retry policies match.

    For a group, these are the names of its deciding member, followed by those of itself and of
    everything within it.
    """
    kinds = dict.fromkeys(map(type, [members(error)[0], *_nested(error)]))
    bases = [base for kind in kinds for base in kind.__mro__ if issubclass(base, BaseException)]
    return tuple(dict.fromkeys(f"{base.__module__}.{base.__qualname__}" for base in bases))


def fingerprint(error: BaseException) -> str:
    """Return the exception type and innermost project function: ``OSError in shop.send``.

    Falls back to the innermost library function. There is no line number, so that unrelated edits
    do not change the fingerprint. A group has the joint fingerprint of its distinct members.
    """
    distinct = {(_rank(each), _member_fingerprint(each, error)) for each in members(error)}
    return joint_fingerprint([text for _place, text in sorted(distinct)])


def joint_fingerprint(fingerprints: list[str]) -> str:
    """Return the fingerprint for a set of errors.

    Several errors get a fingerprint of their own, so that silencing one of them does not silence
    the combination.

    >>> joint_fingerprint(["OSError in shop.send", "LoggedError in cache.get"])
    'OSError in shop.send +1 (932472d0)'
    """
    if len(fingerprints) == 1:
        return fingerprints[0]
    suffix = f" +{len(fingerprints) - 1} ({zlib.crc32(' '.join(fingerprints).encode()):08x})"
    return fingerprints[0][: FINGERPRINT_LENGTH - len(suffix)] + suffix


def _member_fingerprint(member: BaseException, raised: BaseException) -> str:
    # A member's traceback may have no project function, so it continues that of its group.
    path = [raised] if member is raised else [raised, member]
    stacks = [traceback.walk_tb(_strip_runner_frames(each.__traceback__)) for each in path]
    location, in_project = "", False
    for frame, _line in itertools.chain(*stacks):
        module = _OF_JOBS.sub("jobs", _GROUP.sub("", str(frame.f_globals.get("__name__", ""))))
        if module.startswith("distcron_app.platforms."):
            # Ignore platform code, so that a failure has the same fingerprint on every system.
            break
        in_library = is_library(frame.f_code.co_filename) or module.startswith("distcron_app.")
        if not (in_project and in_library):
            location, in_project = f" in {module}.{frame.f_code.co_qualname}", not in_library
    return clean_text(type(member).__name__ + location)[:FINGERPRINT_LENGTH]


def error_line(error: BaseException, mask: Callable[[str], str]) -> str:
    """Return the masked type and message. A group has its deciding member's, and counts others."""
    error, *others = members(error)
    if isinstance(error, SystemExit) and isinstance(error.code, int):
        message = _("exit code %s") % error.code
    else:
        message = _safe_str(error)
    # Truncate roughly before masking, because masking is slow on megabytes of text.
    line = f"{type(error).__name__}: {message[: 20 * ERROR_LENGTH]}".removesuffix(": ")
    line = " ".join(clean_text(mask(line)).split())
    suffix = ""
    if more := len(others):
        text = ngettext("and %(more)s more", "and %(more)s more", more) % {"more": more}
        suffix = f" ({text})"
    room = ERROR_LENGTH - len(suffix)
    return (line if len(line) <= room else line[: room - 1] + "…") + suffix


def _safe_str(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - __str__ of a foreign exception
        return _("(error message unavailable)")


def traceback_text(error: BaseException, mask: Callable[[str], str]) -> str:
    """Return the masked traceback of ``error``, without the runner's own frames.

    Only the innermost ``FRAME_LIMIT`` frames are kept, and ``TRACEBACK_LIMIT_BYTES`` bounds the
    size of the text and the memory used.
    """
    job_frames = _strip_runner_frames(error.__traceback__)
    buffer = OutputBuffer(TRACEBACK_LIMIT_BYTES)
    try:
        depth = sum(1 for _frame in traceback.walk_tb(job_frames))
        if depth > FRAME_LIMIT:
            buffer.write(_("[%s outer frames omitted]") % (depth - FRAME_LIMIT) + "\n")
        formatted = traceback.TracebackException(
            type(error),
            error,
            job_frames,
            limit=-FRAME_LIMIT,
            compact=True,
            max_group_width=_MEMBER_LIMIT,
        )
        _use_cached_frames(formatted)
        for line in formatted.format():
            buffer.write(line)
    except Exception as problem:  # noqa: BLE001 - for example MemoryError
        logger.warning("traceback_failed error=%s", type(problem).__name__)
        buffer.write(_("(the traceback cannot be formatted)") + "\n")
    return mask(buffer.text())


def _strip_runner_frames(top: TracebackType | None) -> TracebackType | None:
    current = top
    while current is not None and _RUNNER_MODULES.match(
        str(current.tb_frame.f_globals.get("__name__", ""))
    ):
        current = current.tb_next
    return current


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


def _use_cached_frames(error: TracebackException) -> None:
    """Make ``error``, its members and the exceptions that led to it use the cache.

    They must not have captured local variables, which the cache key ignores.
    """
    pending = [error]
    while pending:
        each = pending.pop()
        each.stack = _CachedStack(each.stack)
        pending += filter(None, [each.__cause__ or each.__context__, *(each.exceptions or ())])


def hide_credentials(text: str) -> str:
    """Mask the secrets in a process's error output, and remove colour codes.

    Secrets are found with the same patterns as in job arguments. Each line is read separately, so
    that an unclosed quote does not affect the next ones.
    """
    return "".join(masked_data(line, {}) for line in _COLOUR.sub("", text).splitlines(True))


def exception_line(stderr: str) -> str:
    """Return the unmasked type and first message line of the last traceback, or "" if none."""
    text = _GROUP_MARGIN.sub("", _COLOUR.sub("", stderr).replace("\r\n", "\n"))
    lines = _EXCEPTION_LINE.findall(text)
    return "".join(lines[-1]) if lines else ""
