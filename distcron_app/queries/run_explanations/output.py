"""Prepare job output and tracebacks for display."""

import re

from django.utils.translation import gettext as _

from distcron_app.models import Run
from distcron_app.runtime.libraries import is_library
from distcron_app.workers.output.redraws import ANSI_SEQUENCE

_FRAME = re.compile(r'^  File "(?P<path>[^"]*)", line ')
# Control characters, including bidirectional overrides.
_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069]")


def app_frames(text: str) -> str:
    """Remove library frames from a traceback, unless it has no other frames."""
    kept: list[str] = []
    in_library, has_app_frame = False, False
    for line in text.splitlines():
        if frame := _FRAME.match(line):
            in_library = is_library(frame["path"])
            has_app_frame = has_app_frame or not in_library
        elif not line.startswith("    "):
            in_library = False
        if not in_library:
            kept.append(line)
    return "\n".join(kept) if has_app_frame else text


def without_last_error(text: str) -> str:
    """Remove the message that follows a traceback's last frame. Without frames, return ""."""
    lines = text.splitlines()
    end = 0
    for number, line in enumerate(lines):
        is_source = end > 0 and end == number and line.startswith("    ")
        if is_source or _FRAME.match(line):
            end = number + 1
    return "\n".join(lines[:end])


def logged_error_advice(run: Run) -> str:
    """Suggest ``fail_on_logged_error`` if it would have failed the run."""
    if run.state != Run.State.SUCCEEDED or not run.logged_error_count:
        return ""
    if run.schedule is None or run.schedule.fail_on_logged_error:
        return ""
    return _(
        "Logged errors cause no retry or alert. To treat them as failures, turn on the schedule's "
        "option “Fail if the job logs an error” (fail_on_logged_error)."
    )


def escape_control_characters(text: str) -> str:
    """Strip ANSI escape sequences from untrusted text, and make control characters visible."""
    plain = ANSI_SEQUENCE.sub("", text).replace("\r\n", "\n")
    return _CONTROLS.sub(lambda match: f"\\x{ord(match[0]):02x}", plain)
