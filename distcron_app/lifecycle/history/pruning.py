"""Delete runs beyond their retention, adding them to the daily totals in one transaction.

A scheduled run is deleted only if its time cannot be claimed again: it must lie before the
schedule's ``next_run_at``, and must not be the schedule's latest. Nodes may prune concurrently;
they skip each other's locked rows.
"""

# ruff: noqa: S608 - the statements contain only constants and integers

import dataclasses
from collections.abc import Collection, Mapping

from django.db.backends.utils import CursorWrapper

from distcron_app.database.connection import atomic, connection
from distcron_app.lifecycle.history.expired_runs import count_expired, next_schedules, searches
from distcron_app.lifecycle.history.pruning_sql import (
    RUN_VERSION,
    among,
    has_state,
    indexed_cursor,
    is_unclaimable,
    roll_up_sql,
    runs_by,
)
from distcron_app.lifecycle.history.retention import PruneOptions
from distcron_app.models import Attempt, ChainStart, Run, RunOutput
from distcron_app.models.relations import related_rows

PRUNE_BATCH = 1000
_RELATED_TABLES = [model._meta.db_table for model in (Attempt, RunOutput, ChainStart)]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """The result of one ``prune()`` call: how many runs it deleted, and where to continue.

    Pass ``after`` to the next call. It is None once all schedules have been visited.
    """

    count: int
    after: int | None


def prune(
    after: int = 0, *, batch: int = PRUNE_BATCH, limits: PruneOptions | None = None
) -> Pruned:
    """Delete up to ``batch`` runs of schedules with ids above ``after``, in one transaction.

    Their output and attempts are deleted too. Each call visits a bounded number of schedules, so it
    is cheap if there is nothing to delete. Without ``limits``, runs in partitions that expire soon
    are left to ``drop_partitions``.
    """
    ids, next_after = next_schedules(after, limits)
    candidates: dict[int, str] = {}
    is_full = False
    for search in searches(ids, limits):
        remaining = batch - len(candidates)
        found = search.find(remaining)
        candidates |= found
        if is_full := len(found) == remaining:
            break
    count = delete_runs(candidates) if candidates else 0
    return Pruned(count=count, after=after if is_full and count else next_after)


def count_prunable_and_protected(limits: PruneOptions | None = None) -> tuple[int, int]:
    """Return how many expired runs pruning would delete, and how many it would have to keep.

    A run is kept if a foreign key of the project's own models protects it.
    """
    counts = []
    after: int | None = 0
    while after is not None:
        ids, after = next_schedules(after, limits)
        counts.append(count_expired(ids, limits or PruneOptions()))
    expired, protected = map(sum, zip(*counts, strict=True))
    return expired - protected, protected


def delete_runs(candidates: Mapping[int, str]) -> int:
    """Delete the runs that ``Search.find`` returned, in one transaction; return how many.

    Runs that are locked or protected, or have been retried since, are skipped.
    """
    with atomic(), indexed_cursor() as cursor:
        ids = [pk for pk, version in _lock(cursor, candidates) if version == candidates[pk]]
        related = related_rows(Run, ids)
        delete_with_sql = (
            _delete_postgres if connection.vendor == "postgresql" else _delete_portable
        )
        groups = {
            delete_with_sql: [pk for pk in ids if pk not in related],
            _delete_referenced: [pk for pk, rows in related.items() if not rows.protecting],
        }
        # Repeat the is_unclaimable() check, because an edit may have moved next_run_at back since
        # the runs were found.
        return sum(
            delete(cursor, f"{among('r.id', group)} AND {is_unclaimable()}")
            for delete, group in groups.items()
            if group
        )


def _lock(cursor: CursorWrapper, ids: Collection[int]) -> list[tuple[int, str]]:
    """Lock the runs that are still finished, and return (id, version) pairs.

    The version is the finish time as text, which tells the caller whether a run has been retried.
    """
    features = connection.features
    lock = "FOR UPDATE" if features.has_select_for_update else ""
    skip = "SKIP LOCKED" if features.has_select_for_update_skip_locked else ""
    # Write the state condition with NOT, so that the planner never prefers an index on the state to
    # the primary key.
    cursor.execute(
        f"SELECT r.id, {RUN_VERSION} FROM {runs_by('PRIMARY')} "
        f"WHERE {among('r.id', ids)} AND NOT ({has_state(Run.OPEN_STATES)}) {lock} {skip}"
    )
    return list(cursor.fetchall())


def _delete_postgres(cursor: CursorWrapper, condition: str) -> int:
    related = ", ".join(
        f"deleted_{table} AS (DELETE FROM {table} WHERE run_id = ANY(ARRAY(SELECT id FROM pruned)))"
        for table in _RELATED_TABLES
    )
    cursor.execute(f"""
        WITH pruned AS (
          DELETE FROM distcron_run r WHERE {condition}
          RETURNING id, schedule_id, state, scheduled_at, due_at, started_at, finished_at
        ), totals AS ({roll_up_sql("pruned")}), {related}
        SELECT count(*) FROM pruned
    """)
    return int(cursor.fetchone()[0])


def _roll_up(cursor: CursorWrapper, condition: str) -> list[int]:
    """Add the matching runs to the daily totals, and return their ids."""
    runs = runs_by("PRIMARY")
    cursor.execute(f"SELECT r.id FROM {runs} WHERE {condition}")
    ids = [pk for (pk,) in cursor.fetchall()]
    if ids:
        cursor.execute(roll_up_sql(runs, among("r.id", ids)))
    return ids


def _delete_referenced(cursor: CursorWrapper, condition: str) -> int:
    """Delete with the ORM, which applies the ``on_delete`` of the project's relations."""
    ids = _roll_up(cursor, condition)
    ChainStart.objects.filter(run__in=ids).delete()
    Run.objects.filter(pk__in=ids).delete()
    return len(ids)


def _delete_portable(cursor: CursorWrapper, condition: str) -> int:
    runs, ids = runs_by("PRIMARY"), _roll_up(cursor, condition)
    if not ids:
        return 0
    for table in _RELATED_TABLES:
        cursor.execute(f"DELETE FROM {table} WHERE {among('run_id', ids)}")
    if connection.vendor == "mysql":
        # Delete with a join. With IN, MySQL may scan the whole primary key and wait for unrelated
        # locked runs.
        keys = " UNION ALL ".join(f"SELECT {pk:d} AS id" for pk in ids)
        cursor.execute(f"DELETE r FROM ({keys}) pruned STRAIGHT_JOIN {runs} ON r.id = pruned.id")
    else:
        cursor.execute(f"DELETE FROM distcron_run WHERE {among('id', ids)}")
    return len(ids)
