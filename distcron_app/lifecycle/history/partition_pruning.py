"""Prune whole partitions of the runs table: detach, roll up into daily totals, drop.

Runs that must be retained are reinserted in the transaction that detaches the partition. Nothing
writes to the partition after that, so it is rolled up in several transactions, each of which saves
its position in the table comment. Charts are incomplete until the last transaction.
"""

from collections.abc import Callable
from datetime import datetime
from typing import Any

from distcron_app.database.connection import atomic, connection
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history.partitions import (
    REFERENCING_TABLES,
    Partition,
    drop_leftover_constraint,
    extend_partitions,
    lock_partitioning,
    partitions,
    with_table_lock,
)
from distcron_app.lifecycle.history.pruning_sql import record_successes_sql, roll_up_sql
from distcron_app.lifecycle.history.retention import default_retention, schedules_kept_longer
from distcron_app.models import NotificationLook, Run
from distcron_app.models.relations import referenced_ids

# A partition that has more runs to retain than this is pruned row by row, not dropped.
_MAX_RETAINED_RUNS = 10_000
# The number of blocks (4 GiB) that one roll-up transaction reads. A step of this size holds back
# vacuum for seconds, and writes one row per schedule and day.
_BLOCKS_PER_STEP = 524_288
# The start of the table comment that identifies a detached partition. The rest of the comment has
# the partition's start, its end and the next block to read.
_COMMENT_PREFIX = "distcron pruned"


def has_partitions() -> bool:
    """Return whether ``maintain_partitions`` is needed. Reads only the system catalog."""
    if connection.vendor != "postgresql":
        return False
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT EXISTS (SELECT FROM pg_class WHERE relkind = 'p' "
            "AND oid = to_regclass('distcron_run')) OR EXISTS (SELECT FROM pg_constraint "
            "WHERE conname = 'distcron_run_before' AND conrelid = to_regclass('distcron_run'))"
        )
        return cursor.fetchone() == (True,) or bool(_detached_partitions())


def maintain_partitions() -> dict[str, list[Partition]]:
    """Create upcoming partitions and drop expired ones. Nodes call this periodically.

    Blocks while the expired partitions are read. Raise PartitionsRefused if the table is in use or
    another session is changing partitions; the next call resumes.
    """
    drop_leftover_constraint()
    created = extend_partitions() if partitions() is not None else []
    return {"made": created, "dropped": drop_partitions()}


def expired_partitions() -> list[Partition]:
    """Return the partitions that are entirely older than the default retention."""
    retention = default_retention()
    if retention is None:
        return []
    limit = database_now() - retention
    # Keep the runs that the alert scan has not read yet, because they may still raise an alert.
    limit = min(limit, NotificationLook.objects.unscanned_since() or limit)
    return [each for each in partitions() or () if each.end <= limit]


def drop_partitions(
    should_continue: Callable[[str, int], bool] = lambda _name, _percent: True,
) -> list[Partition]:
    """Drop and return the expired partitions, except those with over 10,000 runs to retain.

    ``should_continue(name, percent)`` is called after each step. If it returns False, stop; the
    next call resumes from there.
    """
    for each in expired_partitions():
        _try_detach(each)
    dropped: list[Partition] = []
    for partition in _detached_partitions():
        percent = 0
        while percent < 100:
            percent = _roll_up_step(partition)
            if percent == 100:
                dropped.append(partition)
            if not should_continue(partition.name, percent):
                return dropped
    return dropped


# Probe the index once per schedule, because an anti-join might read the whole history.
_NEWEST_RUNS_SQL = """
SELECT newest.id FROM distcron_schedule s
CROSS JOIN LATERAL (SELECT id FROM {name} WHERE schedule_id = s.id
                    ORDER BY scheduled_at DESC LIMIT 1) newest
LEFT JOIN LATERAL (SELECT true AS found FROM distcron_run r
                   WHERE r.schedule_id = s.id AND r.scheduled_at >= %(end)s LIMIT 1) newer ON true
WHERE newer.found IS NULL
"""
_RETAINED_RUNS_SQL = """
SELECT id FROM {name} WHERE id = ANY(%(newest)s)
UNION SELECT id FROM {name} WHERE state IN ('queued', 'claimed', 'running')
-- Retried manually within the retention period.
UNION SELECT id FROM {name} WHERE due_at >= %(limit)s
UNION SELECT id FROM {name} WHERE schedule_id = ANY(%(longer)s)
-- May still raise an alert.
UNION SELECT id FROM {name} WHERE state IN ('failed', 'lost') AND finished_at >= %(unscanned)s
-- Could be claimed again, for example after an edit.
UNION SELECT r.id FROM distcron_schedule s JOIN {name} r ON r.schedule_id = s.id
WHERE s.next_run_at < %(end)s AND r.scheduled_at >= s.next_run_at
LIMIT %(most)s + 1
"""


def _try_detach(partition: Partition) -> None:
    """Detach the partition unless it has too many runs to retain."""
    now = database_now()
    params: dict[str, Any] = {
        "end": partition.end,
        "limit": now - (default_retention() or (now - partition.end)),
        "longer": schedules_kept_longer(now - partition.end),
        "unscanned": NotificationLook.objects.unscanned_since() or now,
        "most": _MAX_RETAINED_RUNS,
    }
    with connection.cursor() as cursor:
        # Run the slowest query before locking. This is safe, because a partition's newest runs do
        # not change.
        cursor.execute(_NEWEST_RUNS_SQL.format(name=partition.name), params)
        params["newest"] = [pk for (pk,) in cursor.fetchall()]
        if len(_retained_run_ids(cursor, partition, params)) <= _MAX_RETAINED_RUNS:
            # Copy each schedule's last success to the daily totals before detaching. Jobs may read
            # it at any time, and would otherwise miss it between the detach and the roll-up.
            cursor.execute(record_successes_sql(partition.name))
            with_table_lock(lambda cursor: _detach(cursor, partition, params))


def _retained_run_ids(cursor: Any, partition: Partition, params: dict[str, Any]) -> list[int]:
    cursor.execute(_RETAINED_RUNS_SQL.format(name=partition.name), params)
    retained = {pk for (pk,) in cursor.fetchall()}
    # Retain the runs that the project refers to. They are pruned row by row, which applies the
    # on_delete of the project's relations.
    for referenced in referenced_ids(Run):
        sql, values = referenced.query.sql_with_params()
        cursor.execute(
            f"SELECT id FROM {partition.name} WHERE id IN ({sql}) LIMIT %s",  # noqa: S608
            [*values, _MAX_RETAINED_RUNS + 1],
        )
        retained.update(pk for (pk,) in cursor.fetchall())
    return sorted(retained)


def _detach(cursor: Any, partition: Partition, params: dict[str, Any]) -> None:
    retained = _retained_run_ids(cursor, partition, params)
    if len(retained) > _MAX_RETAINED_RUNS:
        return
    name = partition.name
    cursor.execute(f"ALTER TABLE distcron_run DETACH PARTITION {name}")
    cursor.execute(
        f"WITH staying AS (DELETE FROM {name} WHERE id = ANY(%s) RETURNING *) "  # noqa: S608
        "INSERT INTO distcron_run SELECT * FROM staying",
        [retained],
    )
    _save_position(cursor, partition, block=0)


def _save_position(cursor: Any, partition: Partition, *, block: int) -> None:
    start, end = partition.start.isoformat(), partition.end.isoformat()
    cursor.execute(
        f"COMMENT ON TABLE {partition.name} IS '{_COMMENT_PREFIX} {start} {end} {block}'"
    )


def _detached_partitions() -> dict[Partition, int]:
    """Return the detached partitions, each with the next block to read."""
    if connection.vendor != "postgresql":
        return {}
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT relname, greatest(reltuples::bigint, 0), pg_total_relation_size(pg_class.oid), "
            "description FROM pg_class JOIN pg_description ON objoid = pg_class.oid "
            "AND classoid = 'pg_class'::regclass AND objsubid = 0 "
            "WHERE starts_with(relname, 'distcron_run_') AND starts_with(description, %s) "
            "ORDER BY relname",
            [_COMMENT_PREFIX],
        )
        tables = cursor.fetchall()
    detached = {}
    for name, rows, size, comment in tables:
        start, end, block = comment.removeprefix(_COMMENT_PREFIX).split()
        partition = Partition(
            name=name,
            start=datetime.fromisoformat(start),
            end=datetime.fromisoformat(end),
            rows=rows,
            size_bytes=size,
        )
        detached[partition] = int(block)
    return detached


def _roll_up_step(partition: Partition) -> int:
    """Add a detached partition's next blocks to the daily totals; return the percent done.

    After the last block, the table is dropped.
    """
    name = partition.name
    with atomic(), connection.cursor() as cursor:
        lock_partitioning(cursor)
        # Read the position under the lock: another session may have advanced or finished.
        first = next(
            (block for each, block in _detached_partitions().items() if each.name == name), None
        )
        if first is None:
            return 100
        cursor.execute("SELECT pg_relation_size(%s) / current_setting('block_size')::int", [name])
        (blocks,) = cursor.fetchone()
        end = min(first + _BLOCKS_PER_STEP, blocks)
        within = "ctid >= %s::tid AND ctid < %s::tid"
        bounds = [f"({first},0)", f"({end},0)"]
        cursor.execute(roll_up_sql(name, within), bounds)
        for table in REFERENCING_TABLES:
            cursor.execute(
                f"DELETE FROM {table} WHERE run_id IN (SELECT id FROM {name} WHERE {within})",  # noqa: S608
                bounds,
            )
        if end == blocks:
            cursor.execute(f"DROP TABLE {name}")
            return 100
        _save_position(cursor, partition, block=end)
        return int(end * 100 // blocks)
