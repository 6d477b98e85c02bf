"""SQL for finding expired runs, adding them to the daily totals and deleting them.

The fragments refer to the run as ``r``. Pruning can replace a table's contents faster than its
statistics are updated, so its statements are tied to indexes, which the ORM cannot do.
"""

# ruff: noqa: S608 - the statements contain only constants and integers

import contextlib
from collections.abc import Iterable, Iterator

from django.db.backends.utils import CursorWrapper

from distcron_app.database.connection import connection
from distcron_app.database.plans import without_jit
from distcron_app.lifecycle.arrays import array_literal
from distcron_app.models import Run

# A run's version is its finish time, which changes if the run is retried. It is cast to text, which
# is faster to fetch than a datetime.
RUN_VERSION = "CAST(r.finished_at AS CHAR(40))"
_STATES = (*Run.ENDED_STATES, *Run.BROKEN_STATES)
_SUMS = (*_STATES, "timed", "total_seconds")
_COLUMNS = ", ".join(("schedule_id", "day", *_SUMS, "longest_seconds", "last_success_at"))
# The scheduled time that a successful run contributes to ``queries.history.last_success``. A
# chained run has none of its own, and uses the one in its ChainStart row. A manual repeat of a
# chained run does not count, because its ChainStart has no schedule.
_SUCCESS_AT = """CASE state WHEN 'succeeded' THEN coalesce(scheduled_at, (
    SELECT c.scheduled_at FROM distcron_chainstart c
    WHERE c.run_id = id AND c.schedule_id IS NOT NULL AND c.scheduled_at <= finished_at
)) END"""
_UTC_DAY = {
    "postgresql": "(coalesce(finished_at, due_at) AT TIME ZONE 'UTC')::date",
    "mysql": "DATE(finished_at)",
    "sqlite": "substr(finished_at, 1, 10)",
}
_SECONDS = {
    "postgresql": "date_part('epoch', finished_at - started_at)",
    "mysql": "TIMESTAMPDIFF(MICROSECOND, started_at, finished_at) / 1e6",
    "sqlite": "django_timestamp_diff(finished_at, started_at) / 1e6",
}


@contextlib.contextmanager
def indexed_cursor() -> Iterator[CursorWrapper]:
    """Yield a cursor for which PostgreSQL uses plain index scans.

    Unlike bitmap scans, these stop at a LIMIT, and mark the entries of deleted rows so that later
    scans skip them.
    """
    with without_jit(), connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            cursor.execute(
                "SELECT set_config('enable_seqscan', 'off', true), "
                "set_config('enable_bitmapscan', 'off', true), "
                "set_config('max_parallel_workers_per_gather', '0', true)"
            )
        yield cursor


def runs_by(index: str, alias: str = "r") -> str:
    """Return the runs table for a FROM clause, forcing the use of ``index`` on MySQL."""
    hint = f" FORCE INDEX ({index})" if connection.vendor == "mysql" else ""
    return f"distcron_run AS {alias}{hint}"


def among(column: str, ids: Iterable[int]) -> str:
    """Return the condition that ``column`` is one of ``ids``, which must not be empty."""
    numbers = map(int, ids)
    if connection.vendor == "postgresql":
        return f"{column} = ANY('{array_literal(numbers)}'::bigint[])"
    return f"{column} IN ({','.join(map(str, numbers))})"


def has_state(states: Iterable[str]) -> str:
    quoted = ", ".join(f"'{state}'" for state in states)
    return f"r.state IN ({quoted})"


def is_unclaimable() -> str:
    """Return the SQL condition for runs whose deletion cannot make a time run twice.

    The condition excludes the runs at or after the schedule's ``next_run_at``, whose times could be
    claimed again. Earlier times are safe, because a claim of one fails the ``next_run_at`` check.
    It also excludes each schedule's latest scheduled run, from which planning continues if the
    schedule was changed without ``save()``.
    """
    # Use scalar subqueries, because EXISTS may be planned as a join with the whole history. The
    # outer subquery is NULL if the schedule was deleted.
    return f"""(r.scheduled_at IS NULL OR coalesce((
        SELECT (s.next_run_at IS NULL OR r.scheduled_at < s.next_run_at) AND (
          SELECT newer.scheduled_at FROM {runs_by("distcron_run_occurrence", "newer")}
          WHERE newer.schedule_id = r.schedule_id AND newer.scheduled_at > r.scheduled_at
          ORDER BY newer.schedule_id DESC, newer.scheduled_at DESC LIMIT 1
        ) IS NOT NULL
        FROM distcron_schedule s WHERE s.id = r.schedule_id
    ), TRUE))"""


def roll_up_sql(table: str, condition: str = "TRUE") -> str:
    """Return SQL that adds the runs in ``table`` matching ``condition`` to the daily totals.

    The upsert writes in key order, so that concurrent pruners cannot deadlock.
    """
    vendor = connection.vendor
    seconds = _SECONDS[vendor]
    counts = ", ".join(f"count(CASE state WHEN '{name}' THEN 1 END) AS {name}" for name in _STATES)
    columns = _COLUMNS
    rows = f"""
        SELECT schedule_id, {_UTC_DAY[vendor]} AS day, {counts}, count({seconds}) AS timed,
               coalesce(sum({seconds}), 0) AS total, coalesce(max({seconds}), 0) AS longest,
               max({_SUCCESS_AT}) AS success_at
        FROM {table} WHERE {condition} GROUP BY schedule_id, day
    """
    if vendor == "mysql":
        # Supply the existing row's id, so that the upsert conflicts on the primary key. A conflict
        # on another key locks gaps, which can deadlock.
        columns += ", id"
        rows = f"""
            SELECT added.*, existing.id FROM ({rows}) added
            LEFT JOIN distcron_runday existing USING (schedule_id, day)
        """
    return f"INSERT INTO distcron_runday ({columns}) {rows} ORDER BY 1, 2 {_on_conflict(vendor)}"


def record_successes_sql(partition: str) -> str:
    """Return SQL that copies each schedule's last success in a partition to the daily totals.

    It adds no counts.
    """
    zeros = ", ".join("0" for _name in (*_SUMS, "longest_seconds"))
    return f"""
        INSERT INTO distcron_runday ({_COLUMNS})
        SELECT s.id, newest.day, {zeros}, newest.scheduled_at FROM distcron_schedule s
        CROSS JOIN LATERAL (
          SELECT {_UTC_DAY["postgresql"]} AS day, scheduled_at FROM {partition}
          WHERE schedule_id = s.id AND state = 'succeeded' ORDER BY scheduled_at DESC LIMIT 1
        ) newest ORDER BY 1 {_on_conflict("postgresql")}
    """


def _on_conflict(vendor: str) -> str:
    """Return the upsert clause that increments an existing row."""
    if vendor == "mysql":
        head, new, greatest = "ON DUPLICATE KEY UPDATE", "VALUES({})", "GREATEST"
    else:
        head, new = "ON CONFLICT (schedule_id, day) DO UPDATE SET", "excluded.{}"
        greatest = "GREATEST" if vendor == "postgresql" else "MAX"
    old = "distcron_runday.{}".format
    sums = [f"{name} = {old(name)} + {new.format(name)}" for name in _SUMS]
    # coalesce() is needed because, except on PostgreSQL, the greater of a value and NULL is NULL.
    pairs = {n: f"{old(n)}, {new.format(n)}" for n in ("longest_seconds", "last_success_at")}
    maxima = [f"{name} = coalesce({greatest}({both}), {both})" for name, both in pairs.items()]
    return f"{head} {', '.join([*sums, *maxima])}"
