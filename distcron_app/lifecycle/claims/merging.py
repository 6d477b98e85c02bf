"""Merge the waiting calls of a unique task into an equal call that is being claimed.

Only committed calls are visible to the claim, and the claimed call starts after it. Every merged
call therefore has a start after its caller's commit, although ``enqueue()`` takes no lock.

A claim clears its run's ``call_digest``, so a run that serves others is never merged itself.
"""

from collections.abc import Mapping
from datetime import datetime

from django.db.models import Q

from distcron_app.database.bulk import update_rows
from distcron_app.database.rowlocks import lock_available
from distcron_app.models import Run
from distcron_app.models.runs import unindexed

# The most calls that one claim merges, so that it does not delay the node's other work.
MAX_MERGED = 5000
_FIELDS = ("state", "reason", "error", "served_by_id", "finished_at")


def merge_equal_calls(servers: Mapping[str, int], now: datetime) -> None:
    """End the due calls that have one of these digests, each mapped to the run that serves it.

    Call this in the transaction of the claim, after writing it. A call that a schedule's run waits
    for is left alone, because that run reports the outcome of the call's own row.
    """
    if not servers:
        return
    is_waiting = Q(state=Run.State.QUEUED, attempt=0, triggered_by="")
    equal = Run.objects.filter(call_digest__in=list(servers), served_by=None, due_at__lte=now)
    locked = lock_available(equal.filter(unindexed(is_waiting))).order_by()
    rows = {
        pk: (Run.State.SKIPPED.value, Run.Reason.MERGED.value, "", servers[digest or ""], now)
        for pk, digest in locked.values_list("pk", "call_digest")[:MAX_MERGED]
    }
    update_rows(Run, _FIELDS, rows)
