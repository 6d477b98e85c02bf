"""Health checks for nodes: their readiness, clocks, locks and memory."""

import contextlib
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence

from django.db import DatabaseError, InterfaceError
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.clock import Clock
from distcron_app.conf import STANDARD, Config, setting_errors
from distcron_app.conf.defaults import CLOCK_OFFSET_ALERT_MS
from distcron_app.database.connection import database_name
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.lifecycle.nodes import computed_state
from distcron_app.locks.base import LockBackend, LockInfo, is_run_lock
from distcron_app.locks.levels import adds_database_lock, level_names, part_backends
from distcron_app.locks.lock_directory import is_on_local_disk
from distcron_app.locks.project_files import files_directory, sqlite_file
from distcron_app.locks.wakeup_pipes import count_listeners
from distcron_app.models import Node
from distcron_app.queries.cluster import node_warnings
from distcron_app.queries.cluster.nodes import Membership, read_membership, unserved_queues
from distcron_app.queries.cluster.old_code import find_old_code
from distcron_app.queries.findings import PROBLEM, WARNING, Finding
from distcron_app.queries.locks.foreign import CERTAIN_MS, foreign_locks, without_run
from distcron_app.queries.locks.types import SESSION_BACKENDS
from distcron_app.queries.monitoring.stalls import Lateness, classify_schedules
from distcron_app.workers.events import GROWTH_MARK

CLOCK_WARNING_MS = 1000
_POLL_SECONDS = 0.5


def check_nodes(config: Config, members: Membership, *, vendor: str) -> list[Finding]:
    """Check the live nodes. ``vendor`` is the database vendor."""
    alive = sorted(members.live, key=lambda node: (node.name, node.started_at))
    if config.trigger_interval_seconds and not alive:
        return [evaluate_trigger(members, config), *map(_alert, members.reporting)]
    suspect = {node.name for node in alive if computed_state(node, members.now) == "suspect"}
    codes = (
        node_warnings.VERSIONS,
        node_warnings.ZONE_DATA,
        node_warnings.OLD_CODE,
        node_warnings.WAKEUP,
    )
    return [
        *evaluate_nodes(alive, suspect=sorted(suspect)),
        *node_warnings.node_findings(members, *codes),
        *evaluate_one_machine(
            _separate_hosts(alive, members.live_celery),
            vendor=vendor,
            lock_backend=_host_local_backend(config),
            is_file_local=vendor == "sqlite" and is_on_local_disk(database_name()),
        ),
    ]


def evaluate_trigger(members: Membership, config: Config) -> Finding:
    """Report whether cron or the platform has recently started ``runscheduler --once``."""
    if members.has_scheduler:
        return Finding.ok("nodes.alive", _("waiting for the next trigger"))
    return Finding.problem(
        "nodes.alive",
        _("no node has run in the last %g s") % config.allowed_delay_seconds(),
        consequence=_("No jobs can run."),
        fix=_("Check the trigger that starts: python manage.py runscheduler --once"),
    )


def _separate_hosts(alive: Sequence[Node], celery_workers: Sequence[Node]) -> set[str]:
    """Return the nodes' host names, or an empty set if all are known to share one machine.

    Containers on one machine have different host names too. Each node listens on a pipe in its lock
    directory, and a pipe works only within one kernel. So if this process finds a listener for
    every node, all nodes are on this machine.
    """
    hosts = {node.host for node in alive}
    other_hosts = {worker.host for worker in celery_workers} - hosts
    return hosts | other_hosts if other_hosts or count_listeners() < len(alive) else set()


def _host_local_backend(config: Config) -> str:
    """Return "file" or "memory" if a lock level uses only such host-local backends, or ""."""
    is_shared = adds_database_lock(config) or (sqlite_file() and not config.lock_directory)
    local = (
        parts[0]
        for name, parts in config.levels.items()
        if set(parts) <= {"file", "memory"}
        and not (name == STANDARD and parts == ("file",) and is_shared)
    )
    return next(local, "")


def evaluate_nodes(alive: Sequence[Node], *, suspect: Sequence[str] = ()) -> list[Finding]:
    """Evaluate whether nodes are running and healthy."""
    current = [node for node in alive if not node.retired_at]
    if not current:
        return [
            Finding.problem(
                "nodes.alive",
                _("no nodes are running"),
                consequence=_("No jobs can run."),
                # If ``alive`` is not empty, a hot restart has retired all of its nodes. Their
                # parent process is already trying to start a new one, so point to the log instead.
                fix=_("Check the node's log.")
                if alive
                else _("Start a node: python manage.py runscheduler"),
            )
        ]
    text = _("%d alive") % len(current)
    findings = [Finding.ok("nodes.alive", text)]
    findings += [_late_heartbeat(name) for name in suspect]
    findings += [_alert(node) for node in alive if node.alert]
    return findings


def evaluate_clocks(offsets: Sequence[tuple[str, int]]) -> list[Finding]:
    """Evaluate clock skew, given each host's name and how many ms it is behind the database."""
    skewed = [_clock_skew(name, ms) for name, ms in offsets if abs(ms) > CLOCK_WARNING_MS]
    within = [abs(ms) for _name, ms in offsets if abs(ms) <= CLOCK_WARNING_MS]
    if not within:
        return skewed
    params = {"count": len(within), "ms": max(within)}
    message = ngettext(
        "%(count)d clock is within %(ms)d ms of the database's",
        "%(count)d clocks are within %(ms)d ms of the database's",
        len(within),
    )
    text = message % params
    return [Finding.ok("clocks.host", text), *skewed]


def evaluate_one_machine(
    hosts: set[str], *, vendor: str, lock_backend: str, is_file_local: bool = False
) -> list[Finding]:
    """Report multiple hosts if the database or the lock backend supports only one.

    If SQLite's file is on a local disk, the hosts are more likely containers than machines.
    """
    if len(hosts) < 2:
        return []
    findings = []
    text = _("nodes on several machines or in separate containers: %s") % ", ".join(sorted(hosts))
    for_containers = _(
        "For containers on one machine, put DISTCRON['LOCK_DIRECTORY'] on a volume that they share."
    )
    if vendor == "sqlite":
        fix = _("Use PostgreSQL or MariaDB, or run all nodes on one machine.")
        findings.append(
            Finding(
                code="nodes.one_machine",
                level=WARNING if is_file_local else PROBLEM,
                subject="SQLite",
                text=text,
                consequence=_(
                    "SQLite's file locking does not work across machines, so the database can "
                    "be corrupted."
                ),
                fix=f"{fix} {for_containers}",
            )
        )
    if lock_backend in ("file", "memory"):
        fix = _("Use Redis locks: set DISTCRON['REDIS_URL'] on every host.")
        findings.append(
            Finding.warning(
                "nodes.one_machine",
                text,
                subject=lock_backend,
                consequence=_(
                    "These locks only work within one machine. The database still prevents "
                    "duplicate runs, but lock() has no such fallback."
                ),
                fix=f"{fix} {for_containers}" if lock_backend == "file" else fix,
            )
        )
    return findings


def _late_heartbeat(name: str) -> Finding:
    return Finding.warning(
        "nodes.suspect",
        _("heartbeat is late"),
        subject=name,
        consequence=_("If its lease expires, other nodes will recover its runs."),
        fix=_("Check the node's load, log and database connection."),
    )


def _alert(node: Node) -> Finding:
    return Finding(
        code="nodes.alert",
        level=PROBLEM if node.is_unhealthy else WARNING,
        subject=node.name,
        text=node.alert,
        consequence=_("Failures may go unnoticed.")
        if node.cannot_alert
        else _("The node reported this in its last heartbeat."),
        fix=_("Check the node's log."),
    )


def _clock_skew(name: str, offset_ms: int) -> Finding:
    return Finding(
        code="clocks.host",
        level=PROBLEM if abs(offset_ms) > CLOCK_OFFSET_ALERT_MS else WARNING,
        subject=name,
        text=_("clock offset from the database: %+d ms") % -offset_ms,
        consequence=_(
            "Scheduling uses the database clock, so nothing runs twice, but timestamps in "
            "jobs and logs are wrong."
        ),
        fix=_("Run NTP on that host."),
    )


def take_growth_warnings(alive: Iterable[Node]) -> list[Finding]:
    """Return the nodes' memory growth reports as findings, and remove them from ``node.alert``.

    The reports are only advice, whereas the rest of an alert fails ``--strict``. The nodes are
    changed in memory only.
    """
    findings = []
    for node in alive:
        others, mark, text = node.alert.partition(GROWTH_MARK)
        if mark:
            node.alert = others.removesuffix("; ")
            findings.append(
                Finding.advice(
                    "nodes.worker_memory",
                    text,
                    subject=node.name,
                    consequence=_("The host may run out of memory."),
                    fix=_(
                        "Set DISTCRON['WORKER_MAX_MEMORY_MB'], or give the job's schedule "
                        "isolation='own'."
                    ),
                )
            )
    return findings


def check_shared_locks(config: Config, clock: Clock) -> Iterator[Finding]:
    """Warn about each lock backend that holds run locks with no active run in this database.

    Such locks suggest that the nodes of another database use the same backend and namespace. This
    may block for two seconds per backend.
    """
    backends: dict[str, LockBackend] = {}
    # Ignore a backend that is misconfigured or unavailable, because other checks report it.
    for level in level_names(config):
        with contextlib.suppress(ConfigurationError):
            backends |= part_backends(level, config=config)
    for part in sorted(backends.keys() - SESSION_BACKENDS):
        with contextlib.suppress(LockUnavailable):
            if found := _foreign_locks(backends[part], clock):
                yield _locks_finding(part, found, config)


def _foreign_locks(backend: LockBackend, clock: Clock) -> list[LockInfo]:
    suspects = without_run(info for info in backend.held() if is_run_lock(info.name))
    if not suspects:
        return []
    oldest_ms = max(info.age_ms or 0 for info in suspects.values())
    clock.wait(threading.Event(), max(0, CERTAIN_MS + 10 - oldest_ms) / 1000)
    return foreign_locks(backend, suspects)


def _locks_finding(part: str, found: list[LockInfo], config: Config) -> Finding:
    return Finding.warning(
        "nodes.shared_locks",
        _("locks are held without an active run in this database, by: %s")
        % ", ".join(sorted({info.note or "?" for info in found})),
        subject=files_directory(config) if part == "file" else part,
        consequence=_(
            "Either they have outlived their runs, as after a crash or failover, or another "
            "database uses the same locks, including those of lock() and locked. Runs at a strict "
            "lock level wait for them."
        ),
        fix=_("If this persists, give each database its own DISTCRON['NAMESPACE']."),
    )


def wait_for_nodes(seconds: float, clock: Clock, on_wait: Callable[[], None]) -> list[Finding]:
    """Block until the nodes are ready, or for ``seconds``.

    A process manager reports them as started while they load. ``on_wait`` is called once if they
    are not ready at first. Return a finding only for the problem that a wait can show: all live
    nodes are stopping, or belong to other environments. The other checks report everything else,
    including invalid settings and database errors.
    """
    if setting_errors():
        return []
    deadline = clock.monotonic() + seconds
    try:
        if _has_settled(members := read_membership()):
            return []
        on_wait()
        while (left := deadline - clock.monotonic()) > 0:
            clock.wait(threading.Event(), min(left, _POLL_SECONDS))
            if _has_settled(members := read_membership()):
                return []
    except DatabaseError, InterfaceError:
        return []
    if _has_node(members) or all(node.retired_at for node in members.alive):
        return []
    return [
        Finding.problem(
            "nodes.ready",
            _("no node of this environment has started within %g s") % seconds,
            consequence=_("No jobs can run."),
            fix=_("Check the node's log."),
        )
    ]


def _has_node(members: Membership) -> bool:
    active = (node for node in members.alive if node.takes_runs)
    return any(node.is_here for node in (*active, *members.waiting))


def _has_settled(members: Membership) -> bool:
    # Count the queues of paused nodes as served. A paused node has already started, so waiting
    # would not help.
    if not _has_node(members) or unserved_queues(members.assigned):
        return False
    if find_old_code(members):
        return False
    verdicts = classify_schedules(members)
    stalls = [verdicts.stalls[pk] for pk in verdicts.late_ids(Lateness.STALLED)]
    return members.maintenance is not None or all(stall.paused_nodes for stall in stalls)
