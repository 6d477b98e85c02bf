"""The JSON document of a backfill."""

from typing import Any, NamedTuple

from distcron_app.database.instants import database_now
from distcron_app.jobs.registry import masked_arguments
from distcron_app.models import Backfill, BackfillProgress
from distcron_app.queries.json_schema import (
    COUNT,
    DATETIME,
    INTEGER,
    NUMBER,
    OBJECT,
    STRING,
    Document,
    iso,
    nullable,
)


class _Progressing(NamedTuple):
    backfill: Backfill
    progress: BackfillProgress


BACKFILL = Document[_Progressing](
    id=(INTEGER, lambda it: it.backfill.pk),
    schedule=(nullable(STRING), lambda it: it.backfill.schedule and it.backfill.schedule.key),
    first_at=(DATETIME, lambda it: iso(it.backfill.first_at)),
    last_at=(DATETIME, lambda it: iso(it.backfill.last_at)),
    arguments=(nullable(OBJECT), lambda it: masked_backfill_arguments(it.backfill)),
    overlap=(STRING, lambda it: it.backfill.overlap),
    most_active=(nullable(COUNT), lambda it: it.backfill.most_active),
    per_minute=(nullable(COUNT), lambda it: it.backfill.per_minute),
    repeat=(STRING, lambda it: it.backfill.repeat),
    by=(STRING, lambda it: it.backfill.by),
    reason=(STRING, lambda it: it.backfill.reason),
    created_at=(DATETIME, lambda it: iso(it.backfill.created_at)),
    state=(STRING, lambda it: it.backfill.state),
    state_by=(STRING, lambda it: it.backfill.state_by),
    state_reason=(STRING, lambda it: it.backfill.state_reason),
    state_at=(nullable(DATETIME), lambda it: iso(it.backfill.state_at)),
    runs=(COUNT, lambda it: it.progress.total),
    ended=(COUNT, lambda it: it.progress.ended),
    percent=(COUNT, lambda it: it.progress.percent),
    states=(OBJECT, lambda it: it.progress.states),
    pruned=(COUNT, lambda it: it.progress.pruned),
    remaining_seconds=(nullable(NUMBER), lambda it: it.progress.remaining_seconds(database_now())),
)


def serialize_backfill(backfill: Backfill, progress: BackfillProgress) -> dict[str, Any]:
    return BACKFILL.serialize(_Progressing(backfill, progress))


def masked_backfill_arguments(backfill: Backfill) -> dict[str, Any] | None:
    """Return a backfill's own arguments for display, or None if it uses the schedule's."""
    if backfill.arguments is None:
        return None
    # A backfill does not store its job, and the schedule's job may have changed since. So first
    # mask the arguments without assuming a job, and then for the current job.
    for_any_job = masked_arguments(backfill.arguments)
    return masked_arguments(for_any_job, backfill.schedule.job if backfill.schedule else None)
