"""Store the output of runs and of their ended attempts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from distcron_app.database.bulk import (
    batches,
    inline_ids,
    insert_instances,
)
from distcron_app.db import connection
from distcron_app.models import Attempt, RunOutput


def store_output(rows: Iterable[RunOutput]) -> None:
    """Replace the output and traceback of runs."""
    for batch in batches(rows, lambda row: len(row.output) + len(row.traceback)):
        unique = None if connection.vendor == "mysql" else ["run"]
        RunOutput.objects.bulk_create(
            batch,
            update_conflicts=True,
            update_fields=["output", "traceback"],
            unique_fields=unique,
        )


def store_attempts(attempts: Sequence[Attempt]) -> None:
    """Insert attempts. One without text gets its run's, which the next start will clear."""
    run_ids = inline_ids([attempt.run_id for attempt in attempts])
    texts = RunOutput.objects.filter(run__in=run_ids).in_bulk()
    for attempt in attempts:
        if text := texts.get(attempt.run_id):
            attempt.output = attempt.output or text.output
            attempt.traceback = attempt.traceback or text.traceback
    # Not bulk_create(), which needs a statement for every 80 rows on SQLite.
    for batch in batches(attempts, lambda each: len(each.output or "") + len(each.traceback or "")):
        insert_instances(batch)
