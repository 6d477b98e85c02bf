"""Store the output, progress and checkpoints of runs and attempts, without changing a state.

The functions for running runs take ``tokens``, which maps run ids to (fencing token, owner token).
They ignore the runs that are no longer running with those tokens.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from distcron_app.database.bulk import batches, inline_ids, insert_instances, update_instances
from distcron_app.database.connection import atomic, connection
from distcron_app.database.exact_json import pack
from distcron_app.database.instants import DatabaseNow
from distcron_app.lifecycle.attempts.ownership import lock_owned
from distcron_app.lifecycle.types import Finished
from distcron_app.models import Attempt, Run, RunOutput

# The key of ``Finished.caveats`` in a run's details, which each new attempt clears.
CAVEATS = "caveats"
type Tokens = Mapping[int, tuple[int, str]]


def store_output(
    rows: Iterable[RunOutput], fields: Sequence[str] = ("output", "traceback")
) -> None:
    """Insert the RunOutput rows, or update ``fields`` of those that already exist."""
    for batch in batches(rows, _text_length):
        unique = None if connection.vendor == "mysql" else ["run"]
        RunOutput.objects.bulk_create(
            batch,
            update_conflicts=True,
            update_fields=fields,
            unique_fields=unique,
        )


def store_reported_output(reports: Iterable[Finished]) -> None:
    """Store the texts of ended attempts. There is no query if none of them has any."""
    rows = (
        RunOutput(
            run_id=report.run_id,
            output=report.output,
            traceback=report.traceback,
            exact_result=report.exact_result or None,
            exception_class=report.exception_class or None,
        )
        for report in reports
        if report.output or report.traceback or report.exact_result or report.exception_class
    )
    store_output(rows, ("output", "traceback", "exact_result", "exception_class"))


def store_problems(reports: Iterable[Finished]) -> None:
    """Store the logged errors and the caveats of runs that the caller has locked.

    There is no query if none of the runs has any.
    """
    found = {each.run_id: each for each in reports if each.logged_error_count or each.caveats}
    if not found:
        return
    runs = list(Run.objects.filter(pk__in=inline_ids(found)).order_by().only("details"))
    texts = []
    for run in runs:
        report, run.details = found[run.pk], run.details or {}
        if report.caveats:
            run.details[CAVEATS] = list(report.caveats)
        if report.logged_error_count:
            run.details[Run.LOGGED_ERRORS] = report.logged_error_count
            texts.append(RunOutput(run_id=run.pk, first_logged_error=report.first_logged_error))
    update_instances(runs, ["details"])
    store_output(texts, ["first_logged_error"])


def store_attempts(attempts: Sequence[Attempt]) -> None:
    """Insert attempts, copying the run's output to each attempt that has none.

    The next start of the run clears its output.
    """
    run_ids = inline_ids([attempt.run_id for attempt in attempts])
    texts = RunOutput.objects.filter(run__in=run_ids).in_bulk()
    for attempt in attempts:
        if text := texts.get(attempt.run_id):
            attempt.output = attempt.output or text.output
            attempt.traceback = attempt.traceback or text.traceback
            attempt.first_logged_error = attempt.first_logged_error or text.first_logged_error
            attempt.exception_class = attempt.exception_class or text.exception_class
    # Avoid bulk_create(), which needs a statement for every 80 rows on SQLite.
    for batch in batches(attempts, _text_length):
        insert_instances(batch)


def _text_length(row: Attempt | RunOutput) -> int:
    exact = row.exact_result if isinstance(row, RunOutput) else None
    return sum(
        len(text or "") for text in (row.output, row.traceback, row.first_logged_error, exact)
    )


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
    return list(lock_owned({pk: tokens[pk] for pk in run_ids if pk in tokens}, ["running"]))
