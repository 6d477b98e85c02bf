"""The lines that distcron adds to a run's output: its trace ID, and the processes it killed.

Output is saved while the job runs and kept for each attempt, so a trace ID at its start survives
retries, rollbacks and killed workers.
"""

import re
from collections.abc import Collection

from django.utils.translation import gettext as _

from distcron_app.jobs.output import capture
from distcron_app.platforms import IS_POSIX

# How long to wait after a successful job before killing its leftover processes. A process that has
# just been started then has time to detach into its own session.
DETACH_SECONDS = 1.0
_LISTED_NAMES = 5
# How many characters of the output to search for the trace ID. Outer middleware may have written
# other lines before it.
SEARCH_LENGTH = 1000
_LINE = re.compile(r"^\[trace_id=([0-9a-f]{32})\]$", re.MULTILINE)


def kill_note(names: Collection[str] = ()) -> str:
    """Return the note about killed processes, listing a few of their program ``names``."""
    note = _("distcron killed the processes that the job left running")
    if names:
        note += f" ({', '.join(sorted(names)[:_LISTED_NAMES])})"
    remedy = _(
        "A process outlives a run only if it has its own session and the run succeeds. Start it "
        "with setsid, or with start_new_session=True in Python."
    )
    if not IS_POSIX:
        remedy = _("On Windows, no process outlives its run.")
    return f"[{note}. {remedy}]\n"


def write_trace_id(trace_id: int) -> None:
    capture.write(f"[trace_id={trace_id:032x}]\n")


def find_trace_id(output: str | None) -> str:
    match = _LINE.search(output or "", 0, SEARCH_LENGTH)
    return match[1] if match else ""
