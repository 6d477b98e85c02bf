"""Read the held locks, match them to their schedules, runs and nodes, and assess their health.

Each backend is queried once, without scanning keys.
"""

import dataclasses
import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Protocol, runtime_checkable

from django.db.models import Q, QuerySet
from django.utils.translation import gettext as _

from distcron_app.conf import STANDARD
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.lifecycle.nodes import ALIVE, computed_state
from distcron_app.locks.base import (
    LockBackend,
    LockInfo,
    is_liveness_lock,
    is_run_lock,
    is_scope_lock,
    schedule_id_of,
    schedule_lock_name,
    scope_lock_name,
)
from distcron_app.locks.breaker import CircuitBreaker
from distcron_app.locks.levels import level_names, part_backends
from distcron_app.locks.named import attempt_suffix
from distcron_app.models import Node, Run, Schedule
from distcron_app.models.runs import unindexed
from distcron_app.queries.locks.foreign import is_in_use
from distcron_app.queries.locks.types import (
    EXPIRES,
    HEALTHY,
    NAMED_LOCK_PREFIX,
    SESSION_BACKENDS,
    STUCK,
    BackendSnapshot,
    HeldLock,
    LevelState,
    LockReport,
    QuorumMember,
)

_MAX_IDS = 5_000  # below the query parameter limit of every supported database


@runtime_checkable
class _QuorumBackend(Protocol):
    def members(self) -> Sequence[QuorumMember]: ...


def held_locks(now: datetime, *, level: str = "") -> LockReport:
    """Return the locks at all usable levels. ``now`` is the database time.

    An unavailable level is omitted if no schedule uses it, unless it is ``level``. It does not
    affect the other levels. Blocks for one or two calls to each backend. Raise ConfigurationError
    if the settings are invalid.
    """
    active = _active_runs(Run.objects.all())
    levels, parts = _read_backends(active)
    return _build_report(_relevant_levels(levels, parts, level), parts, active, now)


def possibly_stuck_locks(active: Sequence[Run], now: datetime) -> LockReport:
    """Like ``held_locks()``, but return only the locks that have no TTL and so never expire.

    ``active`` is all active runs, with schedule and node loaded. There are usually no such locks,
    and then no database query is needed.
    """
    levels, parts = _read_backends(active)
    names = {
        name
        for snapshot in parts.values()
        for name, info in snapshot.locks.items()
        if info.ttl_ms is None
    }
    without_ttl = {
        part: dataclasses.replace(
            snapshot, locks={name: snapshot.locks[name] for name in names & {*snapshot.locks}}
        )
        for part, snapshot in parts.items()
    }
    return _build_report(_relevant_levels(levels, parts, ""), without_ttl, active, now)


def _read_backends(
    active: Sequence[Run],
) -> tuple[list[_LevelBackends], dict[str, BackendSnapshot]]:
    """Return all lock levels, and the locks and status of each backend by its name."""
    levels = [_level_backends(name) for name in level_names()]
    parts: dict[str, BackendSnapshot] = {}
    for part, backend in _distinct_backends(levels):
        names = set(_expected_locks(part, levels, active))
        if part in SESSION_BACKENDS:
            # The database stores only a hash of each lock name, and can map it back only after that
            # name was inspected. So also inspect the names that the other backends have listed.
            names.update(*(snapshot.locks for snapshot in parts.values()))
        parts[part] = _snapshot(backend, sorted(names), with_others=True)
    return levels, parts


def lock_by_name(name: str, now: datetime) -> LockReport:
    """Report on one lock, given its full name.

    Blocks for two calls to each backend. Raise ConfigurationError if the settings are invalid.
    """
    if is_scope_lock(name):
        active = [run for run in _active_runs(_keyed_runs()) if _lock_name_for_run(run) == name]
        return _report_at_levels(level_names(), name, active, now)
    schedule = Schedule.objects.filter(pk=schedule_id_of(name) or 0).first()
    if schedule is not None:
        return _schedule_report(schedule, schedule_lock_name(schedule.pk), now)
    return _report_at_levels(level_names(), name, _active_runs(Run.objects.all()), now)


def lock_for_schedule(schedule: Schedule, now: datetime) -> LockReport:
    """Report on the lock of a schedule or its concurrency key, at the schedule's level.

    While a run is active, the lock is included even if it was not found, unless runs may overlap.
    Blocks and raises like ``lock_by_name()``.
    """
    key = schedule.scope()
    return _schedule_report(
        schedule, scope_lock_name(key) if key else schedule_lock_name(schedule.pk), now
    )


def lock_for_run(run: Run, now: datetime) -> LockReport:
    """Report on the lock of an active run, whose schedule must exist.

    The lock is included even if it was not found. Blocks and raises like ``lock_by_name()``.
    """
    assert run.schedule is not None  # noqa: S101 - as the docstring says
    name = _lock_name_for_run(run)
    report = _report_at_levels([run.schedule.lock_level], name, [run], now)
    return dataclasses.replace(report, locks=report.locks or (_missing_lock(name, run, now),))


def _schedule_report(schedule: Schedule, name: str, now: datetime) -> LockReport:
    own = Run.objects.filter(unindexed(Q(schedule=schedule)))
    runs = _keyed_runs() if is_scope_lock(name) else own
    active = [run for run in _active_runs(runs) if _lock_name_for_run(run) == name]
    report = _report_at_levels([schedule.lock_level], name, active, now)
    if report.locks or not active or schedule.active_limit != 1:
        return report
    return dataclasses.replace(report, locks=(_missing_lock(name, active[-1], now),))


def _keyed_runs() -> QuerySet[Run]:
    return Run.objects.exclude(concurrency_key="")


def matching_locks(held: LockReport, wanted: str, level: str = "") -> list[HeldLock]:
    """Return the locks in ``held`` that the user's input ``wanted`` names, optionally at ``level``.

    A full lock name takes precedence over a schedule key or a ``lock()`` name.
    """
    at_level = [lock for lock in held.locks if level in ("", lock.level)]
    exact = [lock for lock in at_level if lock.name == wanted]
    return exact or [
        lock
        for lock in at_level
        if wanted == lock.handle or (lock.schedule is None and wanted == lock.label)
    ]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _LevelBackends:
    """A level with its backends, or the configuration error that makes it unusable."""

    name: str
    backends: Mapping[str, LockBackend] = dataclasses.field(default_factory=dict)
    problem: str = ""


def _report_at_levels(
    names: Collection[str], lock: str, active: Sequence[Run], now: datetime
) -> LockReport:
    levels = [_level_backends(name) for name in names]
    parts = {part: _snapshot(backend, [lock]) for part, backend in _distinct_backends(levels)}
    return _build_report(levels, parts, active, now)


def _level_backends(name: str) -> _LevelBackends:
    try:
        return _LevelBackends(name=name, backends=part_backends(name))
    except ConfigurationError as error:
        return _LevelBackends(name=name, problem=error.problem)


def _distinct_backends(levels: Iterable[_LevelBackends]) -> Iterable[tuple[str, LockBackend]]:
    """Return each backend once, with the backends that cannot list all lock names last."""
    backends = {part: backend for level in levels for part, backend in level.backends.items()}
    return sorted(backends.items(), key=lambda item: item[0] in SESSION_BACKENDS)


def _expected_locks(
    part: str, levels: Iterable[_LevelBackends], active: Iterable[Run]
) -> Iterable[str]:
    """Return the names of the locks that active runs hold at levels with the backend ``part``."""
    names = {level.name for level in levels if part in level.backends}
    return [
        _lock_name_for_run(run)
        for run in active
        if run.schedule is not None and run.schedule.lock_level in names
    ]


def _relevant_levels(
    levels: Sequence[_LevelBackends], parts: Mapping[str, BackendSnapshot], requested: str
) -> list[_LevelBackends]:
    """Omit unavailable levels that no schedule uses and that were not requested."""
    unavailable = {level.name for level in levels if not _level_state(level, parts).answers}
    kept = {STANDARD, requested}
    if not unavailable <= kept:
        kept.update(Schedule.objects.order_by().values_list("lock_level", flat=True).distinct())
    return [level for level in levels if level.name not in unavailable or level.name in kept]


def _snapshot(
    backend: LockBackend, names: Collection[str], *, with_others: bool = False
) -> BackendSnapshot:
    """Read the locks with these names, which a backend may be unable to list."""
    try:
        infos = [*(backend.inspect(names).values() if names else ())]
        infos += backend.held() if with_others else ()
        return BackendSnapshot(
            backend=backend.name,
            locks={info.name: info for info in infos},
            ping_ms=backend.ping() * 1000,
            members=_members(backend),
        )
    except LockUnavailable as error:
        return BackendSnapshot(backend=backend.name, problem=error.cause, members=_members(backend))
    finally:
        backend.disconnect_if_idle()


def _members(backend: LockBackend) -> tuple[QuorumMember, ...]:
    guarded = backend.guarded if isinstance(backend, CircuitBreaker) else backend
    return tuple(guarded.members()) if isinstance(guarded, _QuorumBackend) else ()


def _build_report(
    levels: Sequence[_LevelBackends],
    parts: Mapping[str, BackendSnapshot],
    active: Sequence[Run],
    now: datetime,
) -> LockReport:
    names = sorted({name for part in parts.values() for name in part.locks})
    owners = _LockOwners.read(names, parts, active, now)
    locks = []
    for name in names:
        infos = {part: each.locks[name] for part, each in parts.items() if name in each.locks}
        own_level = schedule.lock_level if (schedule := owners.schedules.get(name)) else ""
        for level, level_infos in _assign_levels(infos, levels, own_level):
            locks.append(owners.describe(name, level, level_infos))
    order = (STUCK, EXPIRES, HEALTHY)
    return LockReport(
        levels=tuple(_level_state(level, parts) for level in levels),
        locks=tuple(sorted(locks, key=lambda lock: order.index(lock.verdict))),
    )


def _assign_levels(
    infos: Mapping[str, LockInfo], levels: Sequence[_LevelBackends], own_level: str
) -> Iterator[tuple[str, dict[str, LockInfo]]]:
    """Yield each level at which a lock is held, with its details from that level's backends.

    Levels can share backends, so the level has to be inferred. ``infos`` has the details from each
    backend in which the lock was found, and each backend is assigned to one level. The schedule's
    own level comes first. Next are the levels whose backends all hold the lock, starting with the
    one that has the most backends, and then any that hold it in only some.
    """
    unassigned = dict(infos)
    largest_first = sorted(levels, key=lambda level: -len(level.backends))
    for is_complete in (True, False):
        for level in sorted(largest_first, key=lambda level: level.name != own_level):
            level_infos = {part: unassigned[part] for part in level.backends if part in unassigned}
            has_every_backend = len(level_infos) == len(level.backends) or level.name == own_level
            if level_infos and (has_every_backend or not is_complete):
                yield level.name, level_infos
                unassigned = {
                    part: info for part, info in unassigned.items() if part not in level_infos
                }


def _level_state(level: _LevelBackends, parts: Mapping[str, BackendSnapshot]) -> LevelState:
    snapshots = [parts[part] for part in level.backends]
    problem = level.problem or next((part.problem for part in snapshots if part.problem), "")
    return LevelState(
        name=level.name,
        backend="+".join(part.backend for part in snapshots),
        ping_ms=None if problem else sum(part.ping_ms or 0.0 for part in snapshots),
        problem=problem,
        members=next((part.members for part in snapshots if part.members), ()),
    )


def _active_runs(runs: QuerySet[Run]) -> list[Run]:
    """Return the active runs with schedule and node in one query, oldest first."""
    active = runs.filter(state__in=Run.ACTIVE_STATES).select_related("schedule", "node")
    # A run waiting for a Celery worker acquires its lock only when it starts.
    active = active.exclude(state=Run.State.CLAIMED, node=None)
    # A run that waits for a task's outcome holds no lock either.
    active = active.exclude(node=None, result__isnull=False)
    return sorted(active.defer("checkpoint").order_by(), key=lambda run: run.pk)


def _missing_lock(name: str, run: Run, now: datetime) -> HeldLock:
    return HeldLock(
        name=name,
        level=run.schedule.lock_level if run.schedule else STANDARD,
        schedule=run.schedule,
        concurrency_key=run.concurrency_key,
        run=run,
        node=run.node,
        node_state=computed_state(run.node, now) if run.node else "",
    )


def _lock_name_for_run(run: Run) -> str:
    """Return a run's lock name, assuming that its schedule does not allow overlap."""
    if run.concurrency_key:
        return scope_lock_name(run.concurrency_key)
    return schedule_lock_name(run.schedule_id or 0)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _LockOwners:
    """The schedules, active runs and nodes behind a set of locks, in a fixed number of queries."""

    schedules: Mapping[str, Schedule]
    runs: Mapping[str, Sequence[Run]]
    # The concurrency key for each lock name, or "" if it has none.
    keys: Mapping[str, str]
    nodes: Mapping[str, Node]
    # The active runs by their owner tokens.
    tokens: Mapping[str, Run]
    # The active runs by the end of the owner tokens of their jobs' ``lock()`` calls.
    attempts: Mapping[str, Run]
    now: datetime

    @classmethod
    def read(
        cls,
        names: Sequence[str],
        parts: Mapping[str, BackendSnapshot],
        active: Sequence[Run],
        now: datetime,
    ) -> _LockOwners:
        runs: dict[str, list[Run]] = {}
        for run in active:
            runs.setdefault(_lock_name_for_run(run), []).append(run)
        schedules = {
            name: holders[-1].schedule for name, holders in runs.items() if holders[-1].schedule
        }
        missing = [schedule_id_of(name) for name in names if name not in schedules]
        ids = [pk for pk in missing if pk is not None][:_MAX_IDS]
        for schedule in Schedule.objects.filter(pk__in=ids) if ids else ():
            schedules[schedule_lock_name(schedule.pk)] = schedule
        keys = {name: holders[-1].concurrency_key for name, holders in runs.items()}
        unknown = {name for name in names if is_scope_lock(name)} - keys.keys()
        if unknown:
            # A lock name contains only a hash of the concurrency key, so find the key by computing
            # the lock name of every schedule that has one.
            for schedule in Schedule.objects.exclude(concurrency_key="")[:_MAX_IDS]:
                name = scope_lock_name(schedule.scope())
                if name in unknown:
                    keys[name] = schedule.scope()
                    schedules.setdefault(name, schedule)
        notes = {
            info.note
            for part in parts.values()
            for name, info in part.locks.items()
            # Look up a node by name only if no active run holds the lock. A run already identifies
            # its node.
            if not any(_is_held_by(run, info) for run in runs.get(name, ()))
        }
        return cls(
            schedules=schedules,
            runs=runs,
            keys=keys,
            nodes=_newest_nodes(notes, now),
            tokens={run.owner_token: run for run in active},
            attempts={attempt_suffix(run.pk, run.fencing_token): run for run in active},
            now=now,
        )

    def describe(self, name: str, level: str, infos: Mapping[str, LockInfo]) -> HeldLock:
        """Return the lock with its holder and health.

        ``infos`` has the lock's details from each backend that holds it.
        """
        info = _merge_infos(infos)
        run = self._run(name, info)
        node = run.node if run and _is_held_by(run, info) else self.nodes.get(info.note)
        lock = HeldLock(
            name=name,
            level=level,
            info=info,
            schedule=self.schedules.get(name),
            concurrency_key=self.keys.get(name, ""),
            run=run,
            node=node,
            node_state=computed_state(node, self.now) if node else "",
            in_session=not SESSION_BACKENDS.isdisjoint(infos),
        )
        # A run's lock belongs to the nodes of another database if no active run here has its owner
        # token. Require that it has been renewed too: this report reads the runs only once, before
        # the locks, so a newer lock may belong to a run that started in between.
        is_foreign = (
            is_run_lock(name)
            and bool(info.renewals)
            and is_in_use(info)
            and info.owner_token not in self.tokens
        )
        verdict, why = _verdict(lock, info, infos, is_foreign=is_foreign)
        return dataclasses.replace(lock, verdict=verdict, why=why)

    def _run(self, name: str, info: LockInfo) -> Run | None:
        """Return the run that holds the lock, or else the schedule's latest active run."""
        if name.startswith(NAMED_LOCK_PREFIX):
            return self.attempts.get(":" + (info.owner_token or "").partition(":")[2])
        runs = self.runs.get(name, ())
        # A run that may overlap holds a lock of its own, which only its token identifies.
        newest = runs[-1] if runs else self.tokens.get(info.owner_token or "")
        # The claimed successors of a running call have its token too.
        holders = [run for run in runs if run.owner_token == info.owner_token]
        return min(holders, key=lambda run: run.state != Run.State.RUNNING, default=newest)


def _newest_nodes(names: Collection[str], now: datetime) -> dict[str, Node]:
    """Return one node per name, preferring live nodes and then the newest."""
    node_names = [name for name in names if name][:_MAX_IDS]
    if not node_names:
        return {}
    candidates = Node.objects.filter(name__in=node_names).order_by("started_at")
    nodes = sorted(candidates, key=lambda node: computed_state(node, now) in ALIVE)
    return {node.name: node for node in nodes}


def _merge_infos(infos: Mapping[str, LockInfo]) -> LockInfo:
    """Return the first backend's lock details, with gaps filled from the others."""
    merged, *others = infos.values()
    for info in others:
        missing = {
            field.name: getattr(info, field.name)
            for field in dataclasses.fields(LockInfo)
            if getattr(merged, field.name) in (None, "")
        }
        merged = dataclasses.replace(merged, **missing)
    return merged


def _is_held_by(run: Run, info: LockInfo) -> bool:
    token, suffix = info.owner_token, attempt_suffix(run.pk, run.fencing_token)
    return token is None or token == run.owner_token or token.endswith(suffix)


def _verdict(
    lock: HeldLock, info: LockInfo, infos: Mapping[str, LockInfo], *, is_foreign: bool
) -> tuple[str, str]:
    expiring = [
        backend_info for part, backend_info in infos.items() if part not in SESSION_BACKENDS
    ]
    if any(backend_info.ttl_ms is None for backend_info in expiring):
        return STUCK, _("The lock has no TTL and will never expire. Release it.")
    params = {"node": lock.node.name if lock.node else "", "run": lock.run.pk if lock.run else 0}
    if lock.in_session and lock.holder_is_alive is False:
        text = _("Node %(node)s is dead, but its database session is still open. Release the lock.")
        return STUCK, text % params
    if lock.run and _is_held_by(lock.run, info) and lock.holder_is_alive:
        if lock.node_state == "suspect":
            return HEALTHY, _(
                "The run is active, but the heartbeat of node %(node)s is late."
            ) % params
        return HEALTHY, _("The run is active and its node is alive.")
    if lock.name.startswith("#") and lock.node is None:
        # The database knows only a hash of the name that another host has passed to lock().
        return HEALTHY, _expiry_text(info)
    if lock.name.startswith(NAMED_LOCK_PREFIX) and (lock.in_session or info.is_renewed):
        return HEALTHY, _("The holder is renewing the lock.")
    if is_liveness_lock(lock.name) and info.is_renewed:
        return HEALTHY, _("The job is still running on a node that cannot reach the database.")
    if is_foreign:
        return EXPIRES, _(
            "The lock has outlived its run or belongs to another database. If this persists, give "
            "each database its own NAMESPACE."
        )
    why = _expiry_reason(lock, info) % params
    return EXPIRES, f"{why} {_expiry_text(info)}"


def _expiry_reason(lock: HeldLock, info: LockInfo) -> str:
    if lock.run is not None and not _is_held_by(lock.run, info):
        return _("The lock is not held by the active run %(run)d, but by another owner.")
    if lock.holder_is_alive is False:
        return _("Node %(node)s is dead, so the lock is not being renewed.")
    if lock.concurrency_key:
        return _("No run with this concurrency key is active; one may just be starting or ending.")
    if lock.schedule is not None:
        return _("The schedule has no active run; one may just be starting or ending.")
    if lock.name.startswith(NAMED_LOCK_PREFIX):
        return _("The holder has not renewed the lock recently.")
    return _("The lock does not belong to any known schedule.")


def _expiry_text(info: LockInfo) -> str:
    if info.ttl_ms is None:
        return _("It is released when its database session ends.")
    return _("It expires in %d s.") % math.ceil(info.ttl_ms / 1000)
