"""Wait in maintenance mode until no job is running."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from django.utils.translation import gettext as _

from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import polls
from distcron_app.models import Maintenance, Node, Run, RunQuerySet

# Every node notices maintenance mode within this time. A node keeps claiming runs until its next
# sweep (its periodic check of the database). That is due within 3 s, and claiming can delay it by
# another 2 s.
NOTICE_SECONDS = 6.0
_POLL_SECONDS = 0.5
_NAMED_RUNS = 5


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class WaitResult:
    """The state at the end of a wait. ``runs`` has the ID and the job of each active run."""

    is_on: bool
    is_idle: bool
    runs: Sequence[tuple[int, str]]


def wait_until_idle(console: Console, timeout_seconds: float | None) -> WaitResult:
    """Block until no run is active or can start, the mode ends, or the timeout passes."""
    # Only nodes that are active now need time to notice. A node that starts or wakes later reads
    # the mode before its first claim.
    may_claim = Node.objects.scheduling().filter(state=Node.State.ACTIVE).exists()
    notice_seconds = NOTICE_SECONDS if may_claim else 0.0
    shown: Sequence[tuple[int, str]] = ()
    for elapsed in polls(_POLL_SECONDS, timeout_seconds):
        runs = _list_active(_executing())
        # Read the mode after the runs, so that it is known to have been on when they were read.
        is_on = Maintenance.objects.on().exists()
        is_noticed = elapsed >= notice_seconds
        is_idle = is_on and is_noticed and not runs
        if is_idle or not is_on:
            break
        if is_noticed and runs != shown:
            shown = runs
            console.info(_("Waiting for these runs: %s") % name_runs(runs))
    _warn_of_dead_nodes(console)
    return WaitResult(is_on=is_on, is_idle=is_idle, runs=runs)


def name_runs(runs: Sequence[tuple[int, str]]) -> str:
    names = ", ".join(f"#{run_id} {job}" for run_id, job in runs[:_NAMED_RUNS])
    return names if len(runs) <= _NAMED_RUNS else f"{names} (+{len(runs) - _NAMED_RUNS})"


def _executing() -> RunQuerySet:
    """Select the runs of live nodes, and those that this environment has sent to a task queue.

    Maintenance mode applies to every environment, so all nodes count. Runs that another environment
    sent to a task queue do not: if this database is a copy of that environment's, they never end
    here.
    """
    on_nodes = Run.objects.filter(node__in=Node.objects.leased())
    return on_nodes | Run.objects.here().filter(node=None)


def _warn_of_dead_nodes(console: Console) -> None:
    # The wait leaves out the runs of nodes without a lease. If no live node is left, nothing would
    # ever recover them, and the wait would never end.
    if runs := _list_active(Run.objects.exclude(node=None).exclude(node__in=Node.objects.leased())):
        message = _("Did not wait for these runs, because their nodes do not respond: %s")
        console.info(message % name_runs(runs), "yellow")


def _list_active(runs: RunQuerySet) -> list[tuple[int, str]]:
    return sorted(runs.filter(state__in=Run.ACTIVE_STATES).order_by().values_list("pk", "job"))
