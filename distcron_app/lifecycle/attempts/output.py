"""Store the output of runs and of their ended attempts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from distcron_app.database.bulk import (
    batches,
    inline_ids,
    insert_instances,
    update_instances,
)
from distcron_app.db import connection
from distcron_app.lifecycle.types import Finished
from distcron_app.models import Attempt, Run, RunOutput

# The key of ``Finished.caveats`` in a run's details, which each new attempt clears.
CAVEATS = "caveats"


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
