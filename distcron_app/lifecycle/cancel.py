"""Cancel runs, and find the running jobs that a node has to stop."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection

from django.db import transaction

from distcron_app.database.bulk import batches, update_rows
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.types import ClaimedRun
from distcron_app.models import Run


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class CancelResult:
    """The ids of the runs that were cancelled and that were asked to stop."""

    cancelled: tuple[int, ...] = ()
    asked: tuple[int, ...] = ()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class StopRequests:
    """Runs to stop: ``gone`` are no longer owned by the node; ``asked`` maps ids to causes."""

    gone: frozenset[int]
    asked: dict[int, str]


def request_cancel(run_ids: Collection[int], *, cause: str) -> CancelResult:
    """Cancel runs, ignoring finished ones. ``cause`` is text such as "by siti: wrong data".

    An unstarted run is cancelled immediately, so its node can no longer start it. A running job is
    only asked to stop, and may still succeed.
    """
    cancelled: list[int] = []
    asked: list[int] = []
    locked = Run.objects.open().select_for_update().order_by("pk")
    with transaction.atomic():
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


def stop_requests(runs: Collection[ClaimedRun]) -> StopRequests:
    """Return which of a node's runs have to stop, using at most one query.

    A run is gone if it was recovered, released or cancelled before it started. A lost run still
    belongs to its node: no other node starts it, and a late outcome is accepted.
    """
    if not runs:
        return StopRequests(gone=frozenset(), asked={})
    tokens = {run.run_id: run.owner_token for run in runs}
    states = [*Run.ACTIVE_STATES, Run.State.LOST]
    rows = Run.objects.filter(pk_in(tokens), state__in=states).order_by()
    owned = {
        pk: (at, cause)
        for pk, token, at, cause in rows.values_list(
            "pk", "owner_token", "cancel_requested_at", "cancel_cause"
        )
        if tokens[pk] == token
    }
    return StopRequests(
        gone=frozenset(tokens.keys() - owned.keys()),
        asked={pk: cause for pk, (at, cause) in owned.items() if at is not None},
    )
