"""Output shared by the subcommands that show or follow runs."""

from datetime import datetime
from typing import Any

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.models import Run
from distcron_app.queries.documents.runs import RUN
from distcron_app.queries.run_explanations.states import node_label
from distcron_app.text.formatting import format_attempt, format_duration, format_logged_errors

# When a run is followed, its stored output may be truncated between two reads. To find where to
# continue, search the new output for this many characters from the end of the text that was already
# printed.
_ANCHOR_LENGTH = 400


RUN_COLUMNS = (
    Column(title=gettext_lazy("RUN"), right=True),
    Column(title=gettext_lazy("STATE")),
    Column(title=gettext_lazy("SCHEDULED")),
    Column(title=gettext_lazy("DURATION"), right=True, optional=True),
    Column(title=gettext_lazy("NODE"), flexible=True, optional=True),
    Column(title=gettext_lazy("ERROR"), flexible=True),
)


def run_row(run: Run, zone_name: str, now: datetime) -> list[Cell | str]:
    duration = run.duration_seconds
    return [
        str(run.pk),
        _state_with_attempt(run),
        times.format_short_datetime(run.scheduled_time, zone_name, now),
        "-" if duration is None else format_duration(duration),
        node_label(run) or "-",
        error_summary(run),
    ]


def _state_with_attempt(run: Run) -> Cell:
    parts = (states.run_label(run.state), format_attempt(run))
    return states.cell(run.state, " · ".join(filter(None, parts)))


def error_summary(run: Run) -> str:
    """Return the run's error or reason, and the number of errors that it logged."""
    cause = run.error or str(run.get_reason_display() if run.reason else "")
    return " · ".join(filter(None, [cause, format_logged_errors(run.logged_error_count)]))


def schedule_key(run: Run) -> str:
    """Return the key of the run's schedule, or its former name if it was deleted."""
    return run.schedule.key if run.schedule else run.schedule_name


def schedule_handle(run: Run) -> str:
    """Like ``schedule_key()``, but the dotted path for a task."""
    return run.schedule_name if run.workload.has_calls else schedule_key(run)


def show_run(console: Console, verb: str, run: Run, **data: Any) -> None:
    if console.options.as_json:
        console.json(verb, run=RUN.serialize(run), **data)
        return
    state_cell = _state_with_attempt(run)
    parts = [_("run %d") % run.pk, state_cell.text]
    if run.duration_seconds is not None:
        parts.append(format_duration(run.duration_seconds))
    if run.logged_error_count:
        parts.append(format_logged_errors(run.logged_error_count))
    console.line(" · ".join(parts), state_cell.colour)


def outcome_message(run: Run) -> str:
    data = {"run": run.pk, "state": states.run_label(run.state)}
    cause = run.error or (str(run.get_reason_display()) if run.reason else "")
    if not cause:
        return _("run %(run)d: %(state)s.") % data
    return _("run %(run)d: %(state)s, %(cause)s") % (data | {"cause": cause})


def appended_text(before: str, now: str) -> str | None:
    """Return the text added since ``before``, or None if the two do not overlap.

    The middle of a long text is cut, so its end may be all that is left of ``before``.

    >>> appended_text("one\\n", "one\\ntwo\\n")
    'two\\n'
    >>> appended_text("one\\ntwo\\nthree\\n", "one\\n[... 4 bytes cut ...]\\nthree\\nfour\\n")
    'four\\n'
    """
    if now.startswith(before):
        return now[len(before) :]
    anchor = before[-_ANCHOR_LENGTH:]
    while anchor:
        at = now.rfind(anchor)
        if at >= 0:
            return now[at + len(anchor) :]
        # The truncation may fall inside the anchor, so retry without its first line.
        anchor = anchor.partition("\n")[2]
    return None
