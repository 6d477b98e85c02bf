"""Find the chained runs that were dropped because their schedule was busy.

A run is dropped if it was skipped for overlap or a full queue, although its schedule's overlap
policy does not ask for that. Each has its own parent run, so a later run does not do its work. The
runs are recognized by their stored fields, whichever step skipped them.
"""

from collections.abc import Collection

from django.db.models import Exists, OuterRef, Q
from django.db.models.functions import Coalesce
from django.utils.translation import gettext_lazy

from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import DatabaseNow
from distcron_app.lifecycle.policies.overlap import BY_POLICY
from distcron_app.models import ChainLink, Run, Schedule
from distcron_app.models.runs import unindexed
from distcron_app.queries.history.reruns import TAKEN_STATES
from distcron_app.queries.history.statistics import RECENT_PERIOD

# A run counts as dropped if it was skipped for overlap (IS_OVERLAPPED_CHILD), and its schedule's
# overlap policy is not one that discards runs on purpose (WANTS_EVERY_CHILD). The schedule must be
# checked because the runs that early releases stored do not record the policy.
WANTS_EVERY_CHILD = ~Q(overlap__in=[Schedule.Overlap.QUEUE_ONE, Schedule.Overlap.REPLACE])
IS_OVERLAPPED_CHILD = Q(
    unindexed(Q(trigger=Run.Trigger.CHAIN, reason=Run.Reason.OVERLAP)),
    ~Q(details__has_key=BY_POLICY),
    state=Run.State.SKIPPED,
)
DROPPED_ADVICE = gettext_lazy(
    "Chained runs were dropped because the schedule was busy. To keep up with its parent, raise "
    "its max_active or max_queued."
)


def find_dropped(schedule_ids: Collection[int] | None = None) -> dict[int, int]:
    """Return the id of each schedule's latest dropped run that needs attention, in one query.

    A dropped run needs attention for a day, unless another run makes up for it or a pause of the
    schedule acknowledges it.
    """
    if schedule_ids is not None and not schedule_ids:
        return {}
    making_up = Run.objects.filter(
        unindexed(Q(state__in=TAKEN_STATES, parent=OuterRef("parent"))),
        schedule=OuterRef("schedule"),
        nominal_at=OuterRef("effective_at"),
    )
    since = DatabaseNow(-RECENT_PERIOD)
    dropped = Run.objects.own().filter(
        IS_OVERLAPPED_CHILD,
        ~Exists(making_up),
        schedule=OuterRef("pk"),
        finished_at__gt=since,
        finished_at__gte=Coalesce(OuterRef("state_at"), since),
    )
    followers = Schedule.objects.here().filter(
        WANTS_EVERY_CHILD, pk__in=ChainLink.objects.values("follower")
    )
    if schedule_ids is not None:
        followers = followers.filter(pk__in=inline_ids(schedule_ids))
    rows = followers.order_by().values_list("pk", dropped.last_finished("pk"))
    return {pk: run_id for pk, run_id in rows if run_id is not None}
