"""Cancel runs, and find the running jobs that a node has to stop."""

import dataclasses
from collections.abc import Collection
from typing import Any

from distcron_app.database.bulk import batches, update_rows
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.attempts.execution import EXECUTION, FORCED_STOP, Limits
from distcron_app.lifecycle.types import ClaimedRun
from distcron_app.models import Run

_STOP_COLUMNS = (
    *("pk", "owner_token", "state", "details"),
    *("cancel_requested_at", "cancel_cause", "over_limit_at"),
)
_LIMIT_COLUMNS = tuple(f"schedule__{name}" for name in Limits._fields)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class CancelResult:
    """The ids of the runs that were cancelled and that were asked to stop."""

    cancelled: tuple[int, ...] = ()
    asked: tuple[int, ...] = ()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StopRequests:
    """The runs that a node has to stop.

    ``gone`` has the ids of those that it no longer owns. ``asked`` maps the ids of those whose
    cancellation was requested to the cause.
    """

    gone: frozenset[int]
    asked: dict[int, str]
    # The runs in ``asked`` for which a user has requested a forced stop.
    forced: frozenset[int] = frozenset()
    # The running runs whose limits and executing process the node should store in their details:
    # those that are asked to stop, are over a limit, or whose schedule's limits were edited. Maps
    # each id to the value stored so far, or None.
    watched: dict[int, Any] = dataclasses.field(default_factory=dict, compare=False)


def request_cancel(run_ids: Collection[int], *, cause: str) -> CancelResult:
    """Cancel runs, ignoring finished ones. ``cause`` is text such as "by siti: wrong data".

    An unstarted run is cancelled immediately, so its node can no longer start it. A running job is
    only asked to stop, and may still succeed.
    """
    cancelled: list[int] = []
    asked: list[int] = []
    locked = Run.objects.open().select_for_update().order_by("pk")
    with atomic():
        for batch in batches(sorted(set(run_ids))):
            rows = locked.filter(pk__in=batch).values_list("pk", "state", "cancel_requested_at")
            unstarted = [pk for pk, state, _at in rows if state != Run.State.RUNNING]
            running = [pk for pk, state, at in rows if state == Run.State.RUNNING and not at]
            now = database_now()
            ended = (Run.State.CANCELLED, Run.Reason.CANCELLED, cause[:500], "", now)
            names = ("state", "reason", "error", "owner_token", "finished_at")
            update_rows(Run, names, dict.fromkeys(unstarted, ended))
            names_asked = ("cancel_requested_at", "cancel_cause")
            update_rows(Run, names_asked, dict.fromkeys(running, (now, cause[:200])))
            cancelled += unstarted
            asked += running
    return CancelResult(cancelled=tuple(cancelled), asked=tuple(asked))


def request_forced_stop(run: Run) -> None:
    """Ask the node to kill a cancelled job's process. The caller must have locked the run."""
    run.details = (run.details or {}) | {FORCED_STOP: True}
    run.save(update_fields=["details"])


def stop_requests(runs: Collection[ClaimedRun]) -> StopRequests:
    """Return which of a node's runs have to stop, using at most one query.

    A run is gone if it was recovered, released or cancelled before it started. A lost run still
    belongs to its node: no other node starts it, and a late outcome is accepted.
    """
    if not runs:
        return StopRequests(gone=frozenset(), asked={})
    claims = {run.run_id: run for run in runs}
    states = [*Run.ACTIVE_STATES, Run.State.LOST]
    rows = Run.objects.filter(pk_in(claims), state__in=states).order_by()
    gone, forced, asked, watched = set(claims), set(), {}, {}
    for row in rows.values_list(*_STOP_COLUMNS, *_LIMIT_COLUMNS, named=True):
        claim, details = claims[row.pk], row.details or {}
        if row.owner_token != claim.owner_token:
            continue
        gone.remove(row.pk)
        if row.cancel_requested_at is not None:
            asked[row.pk] = row.cancel_cause
            if FORCED_STOP in details:
                forced.add(row.pk)
        is_edited = row[len(_STOP_COLUMNS) :] != Limits.of(claim.schedule)
        if row.state == Run.State.RUNNING and (is_edited or row.pk in asked or row.over_limit_at):
            watched[row.pk] = details.get(EXECUTION)
    return StopRequests(
        gone=frozenset(gone), asked=asked, forced=frozenset(forced), watched=watched
    )
