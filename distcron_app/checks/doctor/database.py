"""Collect the database's settings, migrations, indexes and pooler for the health checks."""

import contextlib
import re
from collections.abc import Callable
from typing import Any

from django.db import (
    DEFAULT_DB_ALIAS,  # noqa: TID251
    DatabaseError,
    InterfaceError,
    NotSupportedError,
    connections,
    models,
)
from django.db.migrations.executor import MigrationExecutor
from django.utils.translation import gettext as _

from distcron_app.checks.doctor.database_rules import (
    DatabaseInfo,
    evaluate_database,
    evaluate_indexes,
    evaluate_migrations,
    evaluate_response_time,
)
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.connection import atomic, connection, db_alias
from distcron_app.database.error_kinds import describe_failure, is_outage
from distcron_app.database.pooler import is_direct, shares_sessions
from distcron_app.errors import LockUnavailable
from distcron_app.locks.levels import adds_database_lock
from distcron_app.locks.session import LockSession
from distcron_app.models import ApiToken, Run, Schedule
from distcron_app.models.users import other_user_alias
from distcron_app.queries.findings import Finding

_LATENCY_SAMPLES = 5

_POSTGRES_SETTINGS = """
SELECT name, setting FROM pg_settings WHERE name IN (
  'fsync', 'full_page_writes', 'synchronous_commit', 'transaction_isolation',
  'synchronous_standby_names', 'max_connections', 'superuser_reserved_connections',
  'server_encoding')
UNION ALL SELECT 'in_recovery', pg_is_in_recovery()::text
UNION ALL SELECT 'standbys', count(*)::text FROM pg_stat_replication
UNION ALL SELECT 'used_connections', count(*)::text FROM pg_stat_activity
  WHERE backend_type = 'client backend'
"""
_MARIADB_SETTINGS = """
SHOW VARIABLES WHERE Variable_name IN (
  'innodb_flush_log_at_trx_commit', 'sync_binlog', 'log_bin', 'innodb_doublewrite',
  'tx_isolation', 'transaction_isolation', 'read_only', 'max_connections')
"""
_MARIADB_TABLES = """
SELECT table_name FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name LIKE 'distcron\\_%' AND engine <> 'InnoDB'
ORDER BY table_name
"""
_MARIADB_CHARSETS = """
SELECT DISTINCT character_set_name FROM information_schema.columns
WHERE table_schema = DATABASE() AND table_name LIKE 'distcron\\_%'
  AND character_set_name IS NOT NULL
UNION SELECT @@character_set_client
"""
_INDEX_NAME = re.compile(r'(?:INDEX|CONSTRAINT) "(\w+)"')
# The query does not filter by table, because index names are unique, and with partitioning some
# indexes are on the first partition. It leaves out invalid indexes, which an interrupted concurrent
# build leaves behind.
_VALID_INDEXES = """
SELECT relname FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
WHERE indisvalid AND relname LIKE 'distcron\\_%' AND pg_table_is_visible(indexrelid)
"""
_RUN_COUNT_SQL = {
    "postgresql": """
SELECT sum(greatest(reltuples, 0)) FROM pg_class WHERE relkind = 'r' AND oid IN (
  SELECT inhrelid FROM pg_inherits WHERE inhparent = 'distcron_run'::regclass
  UNION ALL SELECT 'distcron_run'::regclass)
""",
    "mysql": """
SELECT table_rows FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name = 'distcron_run'
""",
    "sqlite": "SELECT count(*) FROM distcron_run",
}


def check_database() -> tuple[DatabaseInfo | None, list[Finding]]:
    """Return the database's details (None if they could not be read) and the findings."""
    try:
        info = _read_info(Clock())
        pending = _pending_migrations()
        if not pending and _was_migrated_without_router():
            return None, [_wrong_tables()]
        indexes = [] if pending else [evaluate_indexes(_missing_indexes(), _count_runs())]
        if not pending:
            _run_node_queries()
    except NotSupportedError as error:
        # If no driver error caused this exception, Django itself has rejected the server as too
        # old.
        return None, [_query_failed(error) if error.__cause__ else _too_old(str(error))]
    except (DatabaseError, InterfaceError) as error:
        return None, [_unreachable(str(error)) if is_outage(error) else _query_failed(error)]
    return info, [
        evaluate_response_time(info),
        evaluate_migrations(pending),
        *indexes,
        *evaluate_database(info),
    ]


def _read_info(clock: Clock) -> DatabaseInfo:
    # Read the settings inside a transaction, because its isolation level is not visible outside
    # one.
    with atomic(writes=False), connection.cursor() as cursor:
        samples = [_round_trip_ms(cursor, clock) for _number in range(_LATENCY_SAMPLES)]
        version = ".".join(map(str, connection.get_database_version()))
        return DatabaseInfo(
            vendor=connection.vendor,
            label=f"{connection.display_name} {version}",
            latency_ms=sorted(samples)[_LATENCY_SAMPLES // 2],
            settings=_SETTINGS_READERS[connection.vendor](cursor),
            unsafe_tables=_unsafe_tables(cursor) if connection.vendor == "mysql" else (),
        )


def _was_migrated_without_router() -> bool:
    """Return whether a separate database was migrated before the router was set up.

    Such a database lacks distcron's tables, or has foreign keys to its own user table.
    """
    if not other_user_alias():
        return False
    introspection, table = connection.introspection, ApiToken._meta.db_table
    with connection.cursor() as cursor:
        has_table = table in introspection.table_names(cursor)
        return not has_table or "user_id" in introspection.get_relations(cursor, table)


def _wrong_tables() -> Finding:
    return Finding.problem(
        "database.router",
        _("the database %r was migrated before the router sent distcron to it") % db_alias(),
        consequence=_("distcron's tables are missing, or refer to the wrong users."),
        fix=_(
            "Dump any data that you need from it. Then replace it with an empty one, and migrate."
        ),
    )


def _run_node_queries() -> None:
    """Raise DatabaseError if the database rejects the queries by which nodes find work."""
    Schedule.objects.due().first()
    # No run has the id 0, so this checks the statement without reading a long queue.
    Run.objects.queued_due().startable().filter(pk=0).first()


def _round_trip_ms(cursor: Any, clock: Clock) -> float:
    sent_at = clock.monotonic()
    cursor.execute("SELECT 1")
    cursor.fetchall()
    return (clock.monotonic() - sent_at) * 1000


def _postgres_settings(cursor: Any) -> dict[str, str]:
    cursor.execute(_POSTGRES_SETTINGS)
    return dict(cursor.fetchall())


def _mariadb_settings(cursor: Any) -> dict[str, str]:
    cursor.execute(_MARIADB_SETTINGS)
    values = {name: str(value) for name, value in cursor.fetchall()}
    cursor.execute("SHOW STATUS LIKE 'Threads_connected'")
    values["used_connections"] = str(cursor.fetchone()[1])
    cursor.execute(_MARIADB_CHARSETS)
    values["character_sets"] = " ".join(sorted(name for (name,) in cursor.fetchall()))
    return values


def _sqlite_settings(cursor: Any) -> dict[str, str]:
    values = {}
    for name in ("journal_mode", "synchronous"):
        cursor.execute(f"PRAGMA {name}")
        values[name] = str(cursor.fetchone()[0])
    return values


def _unsafe_tables(cursor: Any) -> list[str]:
    cursor.execute(_MARIADB_TABLES)
    return [name for (name,) in cursor.fetchall()]


_SETTINGS_READERS: dict[str, Callable[[Any], dict[str, str]]] = {
    "postgresql": _postgres_settings,
    "mysql": _mariadb_settings,
    "sqlite": _sqlite_settings,
}


def _pending_migrations() -> list[str]:
    executor = MigrationExecutor(connections[db_alias()])
    targets = [node for node in executor.loader.graph.leaf_nodes() if node[0] == "distcron"]
    plan = executor.migration_plan(targets)
    return [f"{migration.app_label}.{migration.name}" for migration, _backwards in plan]


def _missing_indexes() -> list[str]:
    """Return the models' indexes that are missing or invalid in the database."""
    tables = (Run, Schedule)
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            cursor.execute(_VALID_INDEXES)
            existing = {name for (name,) in cursor.fetchall()}
        elif connection.vendor == "sqlite":
            # Read the schema directly, because Django's introspection would run one query per
            # index.
            cursor.execute("SELECT sql FROM sqlite_master WHERE sql IS NOT NULL")
            existing = set(_INDEX_NAME.findall(" ".join(text for (text,) in cursor.fetchall())))
        else:
            read = connection.introspection.get_constraints
            existing = {name for model in tables for name in read(cursor, model._meta.db_table)}
    required = (
        index for model in tables for index in (*model._meta.indexes, *model._meta.constraints)
    )
    return [
        index.name
        for index in required
        if isinstance(index, models.Index | models.UniqueConstraint) and index.name not in existing
    ]


def _count_runs() -> int:
    """Return the database's estimate of the number of runs."""
    with connection.cursor() as cursor:
        cursor.execute(_RUN_COUNT_SQL[connection.vendor])
        return int(cursor.fetchone()[0] or 0)


def _too_old(text: str) -> Finding:
    return Finding.problem(
        "database.version",
        text,
        consequence=_("No jobs can run."),
        fix=_("Upgrade the database server."),
    )


def _query_failed(error: Exception) -> Finding:
    return Finding.problem(
        "database.queries",
        describe_failure(error),
        consequence=_("Nodes may be unable to start jobs. Nodes and schedules were not checked."),
        fix=_("Check the server log, the user's privileges and any manual changes to the tables."),
    )


def _unreachable(text: str) -> Finding:
    return Finding.problem(
        "database.answers",
        _("unreachable: %s") % text.strip().partition("\n")[0],
        consequence=_("No jobs can run. Nodes, schedules and clocks were not checked."),
        fix=_("Start the database server, or fix DATABASES."),
        is_outage=True,
    )


def check_sessions() -> list[Finding]:
    """Return a finding for ``default`` and distcron's database, if they are behind a proxy.

    A PostgreSQL pooler may let a job inherit the session of an earlier one.
    """
    aliases = sorted({DEFAULT_DB_ALIAS, db_alias()})
    return [_check_proxy(alias) for alias in aliases if _is_behind_proxy(alias)]


def _check_proxy(alias: str) -> Finding:
    try:
        is_shared = _shares_sessions(alias)
    except LockUnavailable:
        return Finding.advice(
            "database.sessions",
            _("database %r is behind a pooler that did not give two more sessions") % alias,
            consequence=_("Jobs may have to wait for a session, and the pooler was not checked."),
            fix=_("Increase the size of the pooler's pool."),
        )
    if not is_shared:
        text = _("database %r is behind a proxy that does not share sessions") % alias
        return Finding.ok("database.sessions", text)
    consequence = _(
        "Sessions cannot be reset, so a job's settings, role and session locks can reach "
        "later jobs and the site."
    )
    config = get_config()
    if alias == config.lock_database and adds_database_lock(config):
        consequence += " " + _("lock() and locked fail until LOCK_DATABASE is a direct alias.")
    return Finding.advice(
        "database.sessions",
        _("database %r is behind a pooler that shares sessions") % alias,
        consequence=consequence,
        fix=_(
            "Give the nodes a direct or session-mode endpoint, or use only SET LOCAL and "
            "transaction-level locks in jobs."
        ),
    )


def _is_behind_proxy(alias: str) -> bool:
    if (wrapper := connections[alias]).vendor != "postgresql":
        return False
    try:
        wrapper.ensure_connection()
        with wrapper.wrap_database_errors:
            return not is_direct(wrapper.connection)
    except DatabaseError, InterfaceError:
        return False


def _shares_sessions(alias: str) -> bool:
    """Unlike ``pooling_problem()``, this leaves no lock behind, so it can be repeated freely."""
    with (
        contextlib.closing(LockSession(alias, label="probe")) as first,
        contextlib.closing(LockSession(alias, label="probe")) as second,
    ):
        return shares_sessions(first.query, second.query)
