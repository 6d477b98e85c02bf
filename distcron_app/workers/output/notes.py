"""The line that distcron adds to a run's output for its trace ID.

Output is saved while the job runs and kept for each attempt, so a trace ID at its start survives
retries, rollbacks and killed workers.
"""

import re

from distcron_app.workers.output import capture

# How many characters of the output to search for the trace ID. Outer middleware may have written
# other lines before it.
SEARCH_LENGTH = 1000
_LINE = re.compile(r"^\[trace_id=([0-9a-f]{32})\]$", re.MULTILINE)


def write_trace_id(trace_id: int) -> None:
    capture.write(f"[trace_id={trace_id:032x}]\n")


def find_trace_id(output: str | None) -> str:
    match = _LINE.search(output or "", 0, SEARCH_LENGTH)
    return match[1] if match else ""
