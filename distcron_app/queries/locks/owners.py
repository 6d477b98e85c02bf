"""Match locks to their schedules, runs and nodes, and assess their health."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from django.utils.translation import gettext as _

from distcron_app.lifecycle.nodes import ALIVE, computed_state
from distcron_app.locks.base import (
    LockInfo,
    is_liveness_lock,
    is_run_lock,
    is_scope_lock,
    schedule_id_of,
    schedule_lock_name,
    scope_lock_name,
)
from distcron_app.models import Node, Run, Schedule
from distcron_app.queries.locks.foreign import is_in_use
from distcron_app.queries.locks.types import (
    EXPIRES,
    HEALTHY,
    NAMED_LOCK_PREFIX,
    SESSION_BACKENDS,
    STUCK,
    BackendSnapshot,
    HeldLock,
)

_MAX_IDS = 5_000  # below the query parameter limit of every supported database


def lock_name_for_run(run: Run) -> str:
    """Return a run's lock name, assuming that its schedule does not allow overlap."""
    if run.concurrency_key:
        return scope_lock_name(run.concurrency_key)
    return schedule_lock_name(run.schedule_id or 0)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockOwners:
    """The schedules, active runs and nodes behind a set of locks, in a fixed number of queries."""

    schedules: Mapping[str, Schedule]
    runs: Mapping[str, Sequence[Run]]
    # The concurrency key for each lock name, or "" if it has none.
    keys: Mapping[str, str]
    nodes: Mapping[str, Node]
    # The owner tokens of the active runs.
    tokens: Collection[str]
    now: datetime

    @classmethod
    def read(
        cls,
        names: Sequence[str],
        parts: Mapping[str, BackendSnapshot],
        active: Sequence[Run],
        now: datetime,
    ) -> LockOwners:
        runs: dict[str, list[Run]] = {}
        for run in active:
            runs.setdefault(lock_name_for_run(run), []).append(run)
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
            tokens={run.owner_token for run in active},
            now=now,
        )

    def level_of(self, name: str) -> str:
        """Return the level of the lock's schedule, or "" if it has no schedule."""
        schedule = self.schedules.get(name)
        return schedule.lock_level if schedule else ""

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
        runs = self.runs.get(name, ())
        newest = runs[-1] if runs else None
        return next((run for run in runs if run.owner_token == info.owner_token), newest)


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
    return info.owner_token in (None, run.owner_token)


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
