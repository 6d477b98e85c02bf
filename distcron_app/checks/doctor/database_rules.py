"""Health check rules for the database: durability, isolation and capacity. No I/O."""

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence

from django.utils import formats
from django.utils.translation import gettext as _

from distcron_app.database.connection import database_option
from distcron_app.queries.findings import Finding
from distcron_app.timetable.text.phrases import group_digits

SLOW_MS = 10.0
_NEARLY_FULL = 0.9
# A node has one connection for the scheduler loop and one for the heartbeat thread. Jobs use one
# more connection per slot.
_CONNECTIONS_PER_NODE = 2


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseInfo:
    """A database's settings and response time."""

    vendor: str
    label: str = ""
    latency_ms: float = 0.0
    settings: Mapping[str, str] = dataclasses.field(default_factory=dict)
    unsafe_tables: Sequence[str] = ()

    def number(self, name: str) -> int:
        """Return a setting as an integer, or 0 if it is missing."""
        return int(self.settings.get(name) or 0)


def evaluate_response_time(info: DatabaseInfo) -> Finding:
    """Report the database version, with a warning if it responds slowly."""
    params = {"name": info.label, "ms": formats.number_format(info.latency_ms, 2)}
    text = _("%(name)s, response time %(ms)s ms") % params
    if info.latency_ms <= SLOW_MS:
        return Finding.ok("database.answers", text)
    return Finding.warning(
        "database.answers",
        text,
        consequence=_(
            "Each claim needs several round trips, so runs start late and nodes wait for each "
            "other."
        ),
        fix=_("Move the nodes closer to the database, or investigate its load."),
    )


def evaluate_migrations(pending: Sequence[str]) -> Finding:
    if not pending:
        text = _("all migrations are applied")
        return Finding.ok("database.migrations", text)
    return Finding.problem(
        "database.migrations",
        _("unapplied migrations: %s") % ", ".join(pending),
        consequence=_("runscheduler will not start."),
        fix=_("Run: python manage.py migrate") + database_option(),
    )


def evaluate_indexes(missing: Sequence[str], runs: int) -> Finding:
    if not missing:
        text = _("all indexes exist (about %s runs)") % group_digits(runs)
        return Finding.ok("database.indexes", text)
    return Finding.warning(
        "database.indexes",
        _("indexes are missing or unusable: %s") % ", ".join(missing),
        consequence=_(
            "Claims and dashboard queries scan the whole history, and get slower as it grows."
        ),
        fix=_("Recreate them. For the SQL, run: python manage.py sqlmigrate distcron 0001")
        + database_option(),
    )


def evaluate_database(info: DatabaseInfo) -> list[Finding]:
    """Evaluate durability, isolation level, read-only mode, replication and encoding."""
    findings = list(_DURABILITY[info.vendor](info))
    if not findings:
        text = _("commits are flushed to disk")
        findings = [Finding.ok("database.durability", text)]
    return [*findings, *_isolation(info), *_read_only(info), *_replication(info), *_encoding(info)]


def evaluate_connections(
    info: DatabaseInfo, slots: Sequence[int], *, extra: int = 0
) -> list[Finding]:
    """Warn if the nodes could exceed the connection limit. ``slots`` has one entry per node.

    Each busy slot needs a connection, and each node keeps ``extra`` ones besides its usual two.
    """
    limit = info.number("max_connections") - info.number("superuser_reserved_connections")
    if limit <= 0:
        return []
    per_node = _CONNECTIONS_PER_NODE + extra
    required = sum(slots) + per_node * len(slots)
    used = info.number("used_connections")
    params = {
        "limit": group_digits(limit),
        "used": group_digits(used),
        "wanted": group_digits(required),
    }
    text = _("%(used)s of %(limit)s connections in use, nodes need up to %(wanted)s") % params
    if required <= limit and used < limit * _NEARLY_FULL:
        return [Finding.ok("database.connections", text)]
    return [
        Finding.warning(
            "database.connections",
            text,
            consequence=_("Nodes and jobs fail or wait when no connection is available."),
            fix=_("Increase max_connections, or decrease PROCESSES and TASK_PROCESSES."),
        )
    ]


def _postgres_durability(info: DatabaseInfo) -> Iterator[Finding]:
    for name in ("fsync", "full_page_writes"):
        if info.settings.get(name) == "off":
            yield _not_durable(
                _("%s is off") % name, _("Set %s = on and reload the server.") % name
            )
    if info.settings.get("synchronous_commit") == "off":
        yield Finding.warning(
            "database.durability",
            _("synchronous_commit is off"),
            consequence=_(
                "A crash can lose recent changes made in the dashboard or CLI. Nodes "
                "enable it for their own connections."
            ),
            fix=_("Set synchronous_commit = on for this database or role."),
        )


def _mariadb_durability(info: DatabaseInfo) -> Iterator[Finding]:
    required = {"innodb_flush_log_at_trx_commit": "1"}
    if info.settings.get("log_bin") == "ON":
        required["sync_binlog"] = "1"
    for name, value in required.items():
        if info.settings.get(name, value) != value:
            params = {"name": name, "value": value, "given": info.settings[name]}
            yield _not_durable(
                _("%(name)s is %(given)s") % params, _("Set %(name)s = %(value)s.") % params
            )
    if info.settings.get("innodb_doublewrite", "ON").upper() in ("OFF", "0"):
        yield _not_durable(
            _("innodb_doublewrite is off"),
            _("Enable it, unless the file system guarantees atomic page writes."),
        )
    if info.unsafe_tables:
        yield Finding.problem(
            "database.engine",
            _("non-transactional tables: %s") % ", ".join(info.unsafe_tables),
            consequence=_("Two nodes could execute the same scheduled run."),
            fix=_("Run ALTER TABLE … ENGINE=InnoDB for each table."),
        )


def _sqlite_durability(info: DatabaseInfo) -> Iterator[Finding]:
    # In SQLite's "synchronous" setting, 2 is FULL and 3 is EXTRA.
    if info.number("synchronous") < 2:
        yield _not_durable(
            _("synchronous is %s, less than FULL") % info.settings.get("synchronous"),
            _('Add "PRAGMA synchronous=FULL;" to init_command in OPTIONS.'),
        )
    mode = info.settings.get("journal_mode", "")
    if mode.lower() != "wal":
        yield Finding.warning(
            "database.journal",
            _("journal_mode is %s") % mode,
            consequence=_("Readers block writers, which delays nodes."),
            fix=_('Add "PRAGMA journal_mode=WAL;" to init_command in OPTIONS.'),
        )


_DURABILITY: dict[str, Callable[[DatabaseInfo], Iterator[Finding]]] = {
    "postgresql": _postgres_durability,
    "mysql": _mariadb_durability,
    "sqlite": _sqlite_durability,
}


def _isolation(info: DatabaseInfo) -> Iterator[Finding]:
    name = info.settings.get("transaction_isolation") or info.settings.get("tx_isolation")
    if not name:
        return
    level = name.upper().replace("-", " ")
    text = _("isolation level is %s") % level
    if level == "READ COMMITTED":
        yield Finding.ok("database.isolation", text)
        return
    yield Finding.problem(
        "database.isolation",
        text,
        consequence=_("Concurrent claims fail with serialization errors.")
        if info.vendor == "postgresql"
        else _(
            "A claim does not see a run that another node has just started, so two runs "
            "of one schedule may overlap."
        ),
        fix=_("Remove isolation_level from OPTIONS, or set it to READ COMMITTED."),
    )


def _read_only(info: DatabaseInfo) -> Iterator[Finding]:
    values = (info.settings.get("in_recovery", ""), info.settings.get("read_only", ""))
    if not {value.lower() for value in values} & {"true", "on", "1"}:
        return
    yield Finding.problem(
        "database.read_only",
        _("the database is read-only or a standby"),
        consequence=_("No jobs can run."),
        fix=_("Point DATABASES to the primary."),
    )


def _replication(info: DatabaseInfo) -> Iterator[Finding]:
    if not info.number("standbys") or info.settings.get("synchronous_standby_names"):
        return
    yield Finding.warning(
        "database.replication",
        _("standbys: %d, none of them synchronous") % info.number("standbys"),
        consequence=_("A failover can lose the latest claims, and those runs would execute again."),
        fix=_("If failover is automatic, add a standby to synchronous_standby_names."),
    )


def _not_durable(text: str, fix: str) -> Finding:
    return Finding.problem(
        "database.durability",
        text,
        consequence=_("A power failure can lose a claim, and that run would execute twice."),
        fix=fix,
    )


def _encoding(info: DatabaseInfo) -> Iterator[Finding]:
    names = info.settings.get("server_encoding") or info.settings.get("character_sets", "")
    limited = [name for name in names.split() if name not in ("UTF8", "utf8mb4")]
    if not limited:
        return
    fix = _("Convert the tables to utf8mb4, and use that character set for the connection.")
    if info.vendor == "postgresql":
        fix = _("Restore the data into a database that was created with ENCODING 'UTF8'.")
    yield Finding.warning(
        "database.encoding",
        _("the encoding %s cannot store all characters") % ", ".join(limited),
        consequence=_(
            "Such characters are stored escaped in a run's output, error and result, and a "
            "schedule that contains one cannot be saved."
        ),
        fix=fix,
    )
