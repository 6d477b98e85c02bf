"""The runs that retired and paused nodes are finishing."""

from collections.abc import Sequence
from typing import NamedTuple

from distcron_app.conf.defaults import SHORT_DRAIN_SECONDS
from distcron_app.locks.base import schedule_lock_name, scope_lock_name
from distcron_app.models import Node, Run

SHOWN_RUNS = 5


class FinishingRun(NamedTuple):
    id: int
    schedule: str


def finishing_runs(node: Node) -> list[FinishingRun]:
    """Return the active runs that a node retired by a hot restart is finishing, oldest first.

    For other nodes, return [] without a query.
    """
    if not (node.retired_at and node.is_registered):
        return []
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES, node=node.pk).order_by()
    rows = active.values_list("pk", "schedule__key", "schedule_name")
    return sorted(FinishingRun(pk, key or name) for pk, key, name in rows)


def finishing_locks() -> set[str]:
    """Return the names of the exclusive locks that retired, paused and draining nodes may hold.

    A drain counts only once it has lasted for ``SHORT_DRAIN_SECONDS``. Until then, a due run waits
    for it to end instead of being skipped.
    """
    live = Node.objects.leased().scheduling()
    draining = live.exclude(drain_until=None).defer("jobs")
    slow = [node.pk for node in draining if _has_drained_for_long(node)]
    nodes = live.exclude(retired_at=None) | live.paused() | live.filter(pk__in=slow)
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES, node__in=nodes).order_by()
    rows = active.values_list("schedule_id", "concurrency_key")
    return {scope_lock_name(key) if key else schedule_lock_name(pk or 0) for pk, key in rows}


def name_runs(runs: Sequence[FinishingRun]) -> str:
    names = [f"{run.schedule} #{run.id}" for run in runs[:SHOWN_RUNS]]
    if len(runs) > SHOWN_RUNS:
        names.append(f"+{len(runs) - SHOWN_RUNS}")
    return ", ".join(names)


def _has_drained_for_long(node: Node) -> bool:
    seconds_left: float = (node.drain_until - node.heartbeat_at).total_seconds()
    return (node.drain_seconds or 0) - seconds_left > SHORT_DRAIN_SECONDS
