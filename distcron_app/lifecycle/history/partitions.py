"""Optional partitioning of the runs table on PostgreSQL; see docs/how-to/retention.md.

    distcron_run                     partitioned by scheduled_at
    ├── distcron_run_2027_01         one per UTC month or day
    ├── distcron_run_2027_02
    └── distcron_run_default
        ├── distcron_run_rest        the original table: older runs, and no scheduled_at
        └── distcron_run_late        times whose partition is missing or was dropped

Every row fits some partition, so a claim never fails for lack of one. A change waits at most 2 s
for the table lock, because claims queue up behind it. ``join_partitions()`` then holds the lock
while it copies all rows.
"""

import contextlib
import dataclasses
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, get_args

from django.db import OperationalError
from django.db.backends.utils import truncate_name
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.database.connection import atomic, connection
from distcron_app.database.error_kinds import is_deadlock, is_lock_timeout
from distcron_app.database.instants import database_now
from distcron_app.errors import PartitionsRefused
from distcron_app.models import Attempt, RunOutput

Period = Literal["day", "month"]
PERIODS: tuple[Period, ...] = get_args(Period)

PARTITIONS_AHEAD = 3
# The first partition starts at least this far ahead, leaving time to validate the table.
_VALIDATION_TIME = timedelta(days=1)
# The timeout must exceed one second, after which PostgreSQL cancels a blocking autovacuum.
_LOCK_TIMEOUT = "2s"
_RETRY_DELAY_SECONDS = 1.0
_INTERACTIVE_TRIES = 30
# The key of the advisory lock in lock_partitioning(). The numbers are arbitrary.
_ADVISORY_LOCK_KEY = (0x6463, 0x7072)
# Tables that have a foreign key to the unpartitioned runs table.
REFERENCING_TABLES = [Attempt._meta.db_table, RunOutput._meta.db_table]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Partition:
    """One partition of the runs table, with the runs of ``start`` <= scheduled_at < ``end``.

    ``rows`` is PostgreSQL's estimate.
    """

    name: str
    start: datetime
    end: datetime
    rows: int = 0
    size_bytes: int = 0

    @property
    def period(self) -> Period:
        return "day" if self.end - self.start <= timedelta(days=1) else "month"


_PARTITIONS = """
SELECT name, EXTRACT(EPOCH FROM bounds[1]::timestamptz), EXTRACT(EPOCH FROM bounds[2]::timestamptz),
       greatest(rows, 0), size
FROM (
  SELECT part.relname AS name, part.reltuples::bigint AS rows,
         coalesce(pg_total_relation_size(part.oid), 0) AS size,
         regexp_match(pg_get_expr(part.relpartbound, part.oid),
                      'FROM \\(''(.+)''\\) TO \\(''(.+)''\\)') AS bounds
  FROM pg_inherits JOIN pg_class part ON part.oid = inhrelid
  WHERE inhparent = 'distcron_run'::regclass
) found
WHERE bounds IS NOT NULL
ORDER BY 2
"""


def partitions() -> list[Partition] | None:
    """Return the time partitions, oldest first, or None if the table is not partitioned."""
    if connection.vendor != "postgresql":
        return None
    with connection.cursor() as cursor:
        cursor.execute("SELECT relkind FROM pg_class WHERE oid = to_regclass('distcron_run')")
        if cursor.fetchone() != ("p",):
            return None
        cursor.execute(_PARTITIONS)
        return [
            Partition(name=name, start=_utc(start), end=_utc(end), rows=rows, size_bytes=size)
            for name, start, end, rows, size in cursor.fetchall()
        ]


def extend_partitions(
    ahead: int = PARTITIONS_AHEAD, by: Period | None = None, *, dry_run: bool = False
) -> list[Partition]:
    """Create and return the missing partitions for the next ``ahead`` periods.

    ``by`` defaults to the period of the newest partition. Existing runs are moved into the new
    partitions. Raise PartitionsRefused if the table is not partitioned.
    """
    newest = _require_partitions()[-1]
    by = by or newest.period
    planned = list(_periods(newest.end, _boundary(database_now(), by, ahead + 1), by))
    if planned and not dry_run:
        with_table_lock(lambda cursor: _create(cursor, planned))
        _analyze()
    return planned


# --- enabling and disabling -------------------------------------------------------------------


def partition_runs(
    by: Period, *, say: Callable[[str], None], dry_run: bool = False
) -> list[Partition]:
    """Partition the runs table without moving any rows, and return the new partitions.

    1. Add a CHECK constraint that all rows precede the first partition, at least a day ahead.
    2. Validate it, which scans the table without blocking writes.
    3. Attach the table to a new parent, under a brief lock.

    ``say`` receives progress messages. Raise PartitionsRefused if partitioning is not possible. A
    failure before the last step leaves the table unchanged.
    """
    if connection.vendor != "postgresql":
        raise PartitionsRefused(_("PostgreSQL is required."))
    if partitions() is not None:
        raise PartitionsRefused(_("the runs table is already partitioned."))
    _refuse_foreign_keys()
    now = database_now()
    start = _boundary(now + _VALIDATION_TIME, by, 1)
    planned = list(_periods(start, _boundary(now, by, PARTITIONS_AHEAD + 1), by))
    if dry_run:
        return planned
    try:
        say(_("Validating the runs table. Scheduling continues."))
        with_table_lock(
            lambda cursor: _add_range_constraint(cursor, start), tries=_INTERACTIVE_TRIES
        )
        with atomic(), connection.cursor() as cursor:
            lock_partitioning(cursor)
            cursor.execute("ALTER TABLE distcron_run VALIDATE CONSTRAINT distcron_run_before")
        say(_("Converting the table. Scheduling pauses briefly."))
        with_table_lock(
            lambda cursor: _convert_table(cursor, start, planned), tries=_INTERACTIVE_TRIES
        )
    except BaseException:
        # If the table is too busy to drop the constraint now, a node drops it later, long before it
        # could reject a row.
        with contextlib.suppress(PartitionsRefused):
            drop_leftover_constraint()
        raise
    _analyze()
    return planned


def join_partitions(*, dry_run: bool = False) -> list[Partition]:
    """Merge all partitions into one table, and return the former partitions.

    Runs in one transaction, which locks the table until all rows are copied. Raise
    PartitionsRefused if the table is not partitioned.
    """
    existing = _require_partitions()
    if not dry_run:
        with_table_lock(
            lambda cursor: _join(cursor, [partition.name for partition in existing]),
            tries=_INTERACTIVE_TRIES,
        )
        _analyze()
    return existing


def drop_leftover_constraint() -> None:
    """Drop the CHECK constraint of an interrupted ``partition_runs``.

    It would make claims fail once its bound is reached. Raise PartitionsRefused if the table is in
    use or another session is changing partitions.
    """
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT FROM pg_constraint WHERE conname = 'distcron_run_before' "
            "AND conrelid = 'distcron_run'::regclass"
        )
        exists = cursor.fetchone() is not None
    if exists:
        with_table_lock(_drop_range_constraint)


def _require_partitions() -> list[Partition]:
    existing = partitions()
    if existing is None:
        message = _(
            "the runs table is not partitioned. Run: "
            "python manage.py schedulerctl partitions enable"
        )
        raise PartitionsRefused(message)
    return existing


def _refuse_foreign_keys() -> None:
    """Raise PartitionsRefused if a project table has a foreign key to runs.

    A foreign key needs a unique key, which on a partitioned table must include scheduled_at.
    """
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT conrelid::regclass::text FROM pg_constraint WHERE contype = 'f' "
            "AND confrelid = 'distcron_run'::regclass AND conrelid <> ALL (%s::regclass[])",
            [REFERENCING_TABLES],
        )
        tables = ", ".join(table for (table,) in cursor.fetchall())
    if tables:
        message = _("%s: has a foreign key to runs. Set db_constraint=False on it and run migrate.")
        raise PartitionsRefused(message % tables)


def _drop_range_constraint(cursor: Any) -> None:
    cursor.execute("ALTER TABLE distcron_run DROP CONSTRAINT IF EXISTS distcron_run_before")


def _add_range_constraint(cursor: Any, start: datetime) -> None:
    _drop_range_constraint(cursor)
    cursor.execute(
        "ALTER TABLE distcron_run ADD CONSTRAINT distcron_run_before "
        f"CHECK (scheduled_at IS NULL OR scheduled_at < {_literal(start)}) NOT VALID"
    )


_FOREIGN_KEYS = """
SELECT conname FROM pg_constraint
WHERE contype = 'f' AND conrelid = %s::regclass AND confrelid = 'distcron_run'::regclass
"""
_INDEXES = """
SELECT class.relname, pg_get_indexdef(indexrelid), pg_get_constraintdef(held.oid)
FROM pg_index JOIN pg_class class ON class.oid = indexrelid
LEFT JOIN pg_constraint held ON held.conindid = indexrelid AND held.conrelid = indrelid
WHERE indrelid = 'distcron_run'::regclass
  -- A unique key without scheduled_at stays with the old table: no other has rows for it.
  AND (NOT indisunique OR EXISTS (SELECT FROM pg_attribute WHERE attrelid = indrelid
                                  AND attname = 'scheduled_at' AND attnum = ANY (indkey)))
"""
# Pairs each index of the original table with the parent's index. The names cannot be derived,
# because PostgreSQL chooses them for indexes that are created through the parent.
_REST_INDEXES = """
SELECT own.relname, root.relname
FROM pg_index JOIN pg_class own ON own.oid = indexrelid
JOIN pg_class root ON root.oid = pg_partition_root(indexrelid)
WHERE indrelid = 'distcron_run_rest'::regclass
"""
_GRANTS = """
SELECT format('GRANT %s ON distcron_run TO %s', privilege_type,
              CASE grantee WHEN 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(grantee)) END)
FROM pg_class, aclexplode(relacl) WHERE pg_class.oid = 'distcron_run_rest'::regclass
"""


def _convert_table(cursor: Any, start: datetime, planned: Sequence[Partition]) -> None:
    """Create the partitioned parent table and attach the original table to it."""
    cursor.execute(
        "SELECT FROM pg_constraint WHERE conname = 'distcron_run_before' AND convalidated "
        "AND conrelid = 'distcron_run'::regclass"
    )
    if cursor.fetchone() is None:
        # The CHECK constraint that partition_runs() added is gone: a node dropped it as a leftover
        # between two tries to lock the table. Without it, attaching would scan the whole table
        # under the lock, so give up.
        raise PartitionsRefused(_("another session is changing the partitions. Try again later."))
    cursor.execute(_INDEXES)
    indexes = cursor.fetchall()
    for name, _definition, _constraint in indexes:
        cursor.execute(f"ALTER INDEX {_quoted(name)} RENAME TO {_quoted(_rest_index_name(name))}")
    for table in REFERENCING_TABLES:
        cursor.execute(_FOREIGN_KEYS, [table])
        for (name,) in cursor.fetchall():
            cursor.execute(f'ALTER TABLE {table} DROP CONSTRAINT "{name}"')
    next_id = _drop_identity(cursor)
    cursor.execute("ALTER TABLE distcron_run RENAME TO distcron_run_rest")
    cursor.execute(
        "CREATE TABLE distcron_run (LIKE distcron_run_rest INCLUDING DEFAULTS "
        "INCLUDING CONSTRAINTS INCLUDING STORAGE) PARTITION BY RANGE (scheduled_at)"
    )
    _drop_range_constraint(cursor)
    _add_identity(cursor, next_id)
    for name, definition, constraint in indexes:
        cursor.execute(
            f"ALTER TABLE distcron_run ADD CONSTRAINT {_quoted(name)} {constraint}"
            if constraint
            else definition
        )
    # Attach before other partitions exist, so that PostgreSQL need not scan the old rows.
    cursor.execute(
        "CREATE TABLE distcron_run_default PARTITION OF distcron_run DEFAULT "
        "PARTITION BY RANGE (scheduled_at)"
    )
    cursor.execute("ALTER TABLE distcron_run_default ATTACH PARTITION distcron_run_rest DEFAULT")
    cursor.execute(
        "CREATE TABLE distcron_run_late PARTITION OF distcron_run_default (PRIMARY KEY (id)) "
        f"FOR VALUES FROM ({_literal(start)}) TO (MAXVALUE)"
    )
    _create(cursor, planned)
    cursor.execute(_GRANTS)
    for (grant,) in cursor.fetchall():
        cursor.execute(grant)


def _join(cursor: Any, names: Sequence[str]) -> None:
    cursor.execute(_REST_INDEXES)
    indexes = cursor.fetchall()
    cursor.execute("ALTER TABLE distcron_run_rest DROP CONSTRAINT distcron_run_before")
    cursor.execute("ALTER TABLE distcron_run_default DETACH PARTITION distcron_run_rest")
    for name in ("distcron_run_late", *names):
        cursor.execute(f"INSERT INTO distcron_run_rest SELECT * FROM {name}")  # noqa: S608
    next_id = _drop_identity(cursor)
    cursor.execute("DROP TABLE distcron_run")
    cursor.execute("ALTER TABLE distcron_run_rest RENAME TO distcron_run")
    for own_name, name in indexes:
        cursor.execute(f"ALTER INDEX {_quoted(own_name)} RENAME TO {_quoted(name)}")
    _add_identity(cursor, next_id)
    for table in REFERENCING_TABLES:
        cursor.execute(
            f"ALTER TABLE {table} ADD CONSTRAINT {table}_run_id_fk FOREIGN KEY (run_id) "
            "REFERENCES distcron_run DEFERRABLE INITIALLY DEFERRED"
        )


def _rest_index_name(index: str) -> str:
    name = "distcron_run_rest_" + index.removeprefix("distcron_run_")
    return truncate_name(name, connection.ops.max_name_length())


def _quoted(name: str) -> str:
    return connection.ops.quote_name(name)


def _literal(at: datetime) -> str:
    """Return a timestamp as an SQL literal, because DDL takes no server-side parameters."""
    return f"'{at.isoformat()}'"


def _drop_identity(cursor: Any) -> int:
    """Drop the runs table's id sequence and return its next value."""
    cursor.execute("SELECT nextval(pg_get_serial_sequence('distcron_run', 'id'))")
    (next_id,) = cursor.fetchone()
    cursor.execute("ALTER TABLE distcron_run ALTER id DROP IDENTITY")
    return int(next_id)


def _add_identity(cursor: Any, next_id: int) -> None:
    cursor.execute(
        "ALTER TABLE distcron_run ALTER id ADD GENERATED BY DEFAULT AS IDENTITY "
        f"(START WITH {next_id:d})"
    )


# --- periods ----------------------------------------------------------------------------------


def _boundary(at: datetime, by: Period, count: int) -> datetime:
    """Return the UTC start of the period ``count`` periods after the one containing ``at``."""
    day = at.astimezone(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    if by == "day":
        return day + timedelta(days=count)
    years, month = divmod(day.month - 1 + count, 12)
    return day.replace(year=day.year + years, month=month + 1, day=1)


def _periods(start: datetime, end: datetime, by: Period) -> Iterator[Partition]:
    while start < end:
        next_start = _boundary(start, by, 1)
        days = "_%d" if next_start - start <= timedelta(days=1) else ""
        yield Partition(name=f"distcron_run_{start:%Y_%m{days}}", start=start, end=next_start)
        start = next_start


def _create(cursor: Any, planned: Iterable[Partition]) -> None:
    for partition in planned:
        cursor.execute(
            f"CREATE TABLE {partition.name} (LIKE distcron_run INCLUDING DEFAULTS "
            "INCLUDING CONSTRAINTS INCLUDING STORAGE, PRIMARY KEY (id))"
        )
        cursor.execute(
            "WITH moved AS (DELETE FROM distcron_run_late WHERE scheduled_at >= %s "  # noqa: S608
            f"AND scheduled_at < %s RETURNING *) INSERT INTO {partition.name} SELECT * FROM moved",
            [partition.start, partition.end],
        )
        cursor.execute(
            f"ALTER TABLE distcron_run ATTACH PARTITION {partition.name} "
            f"FOR VALUES FROM ({_literal(partition.start)}) TO ({_literal(partition.end)})"
        )


# --- locks ------------------------------------------------------------------------------------


def with_table_lock(work: Callable[[Any], None], *, tries: int = 1) -> None:
    """Call ``work(cursor)`` in a transaction that locks the runs table exclusively.

    Raise PartitionsRefused after ``tries`` lock timeouts.
    """
    clock, never = Clock(), threading.Event()
    while True:
        try:
            with atomic(), connection.cursor() as cursor:
                lock_partitioning(cursor)
                cursor.execute("SELECT set_config('lock_timeout', %s, true)", [_LOCK_TIMEOUT])
                cursor.execute("LOCK TABLE ONLY distcron_run IN ACCESS EXCLUSIVE MODE")
                work(cursor)
            return
        except OperationalError as error:
            if not (is_lock_timeout(error) or is_deadlock(error)):
                raise
            tries -= 1
            if not tries:
                message = _(
                    "the runs table is in use by another session, such as a backup. Try again "
                    "later."
                )
                raise PartitionsRefused(message) from error
        clock.wait(never, _RETRY_DELAY_SECONDS)


def lock_partitioning(cursor: Any) -> None:
    """Take the advisory lock for partition changes until the transaction ends.

    Raise PartitionsRefused if another session holds it.
    """
    cursor.execute("SELECT pg_try_advisory_xact_lock(%s, %s)", _ADVISORY_LOCK_KEY)
    if cursor.fetchone() != (True,):
        raise PartitionsRefused(_("another session is changing the partitions. Try again later."))


def _utc(epoch: Any) -> datetime:
    return datetime.fromtimestamp(float(epoch), UTC)


def _analyze() -> None:
    """Analyze the parent table. Autovacuum analyzes only its partitions."""
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE distcron_run")
