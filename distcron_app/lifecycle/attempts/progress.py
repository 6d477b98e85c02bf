"""Store the progress, checkpoints and output of running jobs, without changing their state.

``tokens`` maps run ids to (fencing token, owner token). Runs that are no longer running with those
tokens are ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from distcron_app.database.bulk import update_instances
from distcron_app.database.exact_json import pack
from distcron_app.database.instants import DatabaseNow
from distcron_app.db import atomic, connection
from distcron_app.lifecycle.attempts.output import store_output
from distcron_app.lifecycle.attempts.ownership import lock_owned
from distcron_app.models import Run, RunOutput

Tokens = Mapping[int, tuple[int, str]]


def report_progress(progress: Mapping[int, tuple[float, str]], tokens: Tokens) -> None:
    """Store each run's (percent, message)."""
    with atomic():
        rows = [
            Run(pk=pk, progress_percent=progress[pk][0], progress_message=progress[pk][1][:200])
            for pk in _lock_running(progress, tokens)
        ]
        update_instances(rows, ["progress_percent", "progress_message"])


def store_checkpoints(
    checkpoints: Mapping[int, Any], tokens: Tokens, *, as_text: bool = False
) -> None:
    """Store each run's checkpoint for later attempts.

    With ``as_text``, checkpoints are stored in a form that any database encoding accepts.
    """
    is_mysql = connection.display_name == "MySQL"
    with atomic():
        rows = [
            Run(pk=pk, checkpoint=pack(checkpoints[pk], rounds_floats=is_mysql, as_text=as_text))
            for pk in _lock_running(checkpoints, tokens)
        ]
        update_instances(rows, ["checkpoint"])


def store_live_output(outputs: Mapping[int, str], tokens: Tokens) -> None:
    """Store the output so far. The final output replaces it."""
    with atomic():
        store_output(
            [RunOutput(run_id=pk, output=outputs[pk]) for pk in _lock_running(outputs, tokens)]
        )


def record_lease_lost(causes: Mapping[int, str], tokens: Tokens) -> None:
    """Record why each run lost its lease. This does not affect its outcome."""
    add_details({pk: {"lease_lost": cause[:200]} for pk, cause in causes.items()}, tokens)


def add_details(details: Mapping[int, dict[str, Any]], tokens: Tokens) -> None:
    """Set keys in each run's details, and keep the others."""
    with atomic():
        rows = list(Run.objects.filter(pk__in=_lock_running(details, tokens)).only("details"))
        for run in rows:
            run.details = (run.details or {}) | details[run.pk]
        update_instances(rows, ["details"])


def record_timeout_exceeded(tokens: Tokens) -> None:
    """Record in ``over_limit_at`` that these runs have just exceeded their timeout."""
    with atomic():
        running = _lock_running(tokens, tokens)
        Run.objects.filter(pk__in=running).update(over_limit_at=DatabaseNow())


def _lock_running(run_ids: Iterable[int], tokens: Tokens) -> list[int]:
    return lock_owned({pk: tokens[pk] for pk in run_ids if pk in tokens}, [Run.State.RUNNING])
