"""Read the held locks from the backends. Each backend is queried once, without scanning keys."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Protocol, runtime_checkable

from django.db.models import Q, QuerySet

from distcron_app.conf import STANDARD
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.lifecycle.nodes import computed_state
from distcron_app.locks.base import (
    LockBackend,
    LockInfo,
    is_scope_lock,
    schedule_id_of,
    schedule_lock_name,
    scope_lock_name,
)
from distcron_app.locks.breaker import CircuitBreaker
from distcron_app.locks.levels import level_names, part_backends
from distcron_app.models import Run, Schedule
from distcron_app.models.runs import unindexed
from distcron_app.queries.locks.owners import LockOwners, lock_name_for_run
from distcron_app.queries.locks.types import (
    EXPIRES,
    HEALTHY,
    SESSION_BACKENDS,
    STUCK,
    BackendSnapshot,
    HeldLock,
    LevelState,
    LockReport,
    QuorumMember,
)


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
        parts[part] = _snapshot_all(backend, sorted(names))
    return levels, parts


def lock_by_name(name: str, now: datetime) -> LockReport:
    """Report on one lock, given its full name.

    Blocks for two calls to each backend. Raise ConfigurationError if the settings are invalid.
    """
    if is_scope_lock(name):
        active = [run for run in _active_runs(_keyed_runs()) if lock_name_for_run(run) == name]
        return _report_at_levels(level_names(), name, active, now)
    schedule = Schedule.objects.filter(pk=schedule_id_of(name) or 0).first()
    if schedule is not None:
        return _schedule_report(schedule, schedule_lock_name(schedule.pk), now)
    return _report_at_levels(level_names(), name, (), now)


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
    name = lock_name_for_run(run)
    report = _report_at_levels([run.schedule.lock_level], name, [run], now)
    return (
        report
        if report.locks
        else dataclasses.replace(report, locks=(_missing_lock(name, run, now),))
    )


def _schedule_report(schedule: Schedule, name: str, now: datetime) -> LockReport:
    runs = (
        _keyed_runs()
        if is_scope_lock(name)
        else Run.objects.filter(unindexed(Q(schedule=schedule)))
    )
    active = [run for run in _active_runs(runs) if lock_name_for_run(run) == name]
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
    parts = {part: _snapshot_of(backend, [lock]) for part, backend in _distinct_backends(levels)}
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
        lock_name_for_run(run)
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


def _snapshot_all(backend: LockBackend, expected: Collection[str]) -> BackendSnapshot:
    """Read all locks of a backend, looking up ``expected`` in case it cannot list them."""
    return _snapshot(backend, lambda: [*_inspect(backend, expected), *backend.held()])


def _snapshot_of(backend: LockBackend, names: Collection[str]) -> BackendSnapshot:
    return _snapshot(backend, lambda: _inspect(backend, names))


def _inspect(backend: LockBackend, names: Collection[str]) -> Iterable[LockInfo]:
    return backend.inspect(names).values() if names else ()


def _snapshot(backend: LockBackend, read: Callable[[], Iterable[LockInfo]]) -> BackendSnapshot:
    try:
        return BackendSnapshot(
            backend=backend.name,
            locks={info.name: info for info in read()},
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
    owners = LockOwners.read(names, parts, active, now)
    locks = [
        owners.describe(name, level, level_infos)
        for name in names
        for level, level_infos in _assign_levels(
            _infos_by_backend(name, parts), levels, owners.level_of(name)
        )
    ]
    order = (STUCK, EXPIRES, HEALTHY)
    return LockReport(
        levels=tuple(_level_state(level, parts) for level in levels),
        locks=tuple(sorted(locks, key=lambda lock: order.index(lock.verdict))),
    )


def _infos_by_backend(name: str, parts: Mapping[str, BackendSnapshot]) -> dict[str, LockInfo]:
    return {
        part: snapshot.locks[name] for part, snapshot in parts.items() if name in snapshot.locks
    }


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
