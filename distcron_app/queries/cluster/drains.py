"""Describe what draining a node would do to its jobs."""

from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.conf.defaults import CANCEL_GRACE_SECONDS, LONG_DRAIN_SECONDS, SHORT_DRAIN_SECONDS
from distcron_app.models import Node, Run

_MAX_NAMED = 10


def describe_drain_limit(node: Node) -> str:
    """Return a sentence on when a draining node stops and kills its jobs.

    A stored row from before 0.7.0 has no drain period, so this process's setting is used instead.
    """
    seconds = get_config().long_drain_seconds if node.drain_seconds is None else node.drain_seconds
    if seconds == LONG_DRAIN_SECONDS:
        return _(
            "The node waits up to %(minutes)g minutes for its jobs, and then stops them. Runs that "
            "may be repeated are stopped after %(seconds)g s, and queued again."
        ) % {"minutes": seconds / 60, "seconds": SHORT_DRAIN_SECONDS}
    return _(
        "Jobs that are still running after %(seconds)g s are asked to stop, and are killed "
        "%(grace)g s later."
    ) % {"seconds": seconds, "grace": CANCEL_GRACE_SECONDS}


def describe_predecessors(node: Node) -> str:
    """Return a warning that a drain does not stop the node's retired predecessors, or "".

    Those are the older nodes of the same service, which a hot restart has left to finish their
    jobs.
    """
    retired = Node.objects.leased().filter(parent_id=node.parent_id, retired_at__isnull=False)
    if not (node.parent_id and retired.exists()):
        return ""
    return _(
        "Retired nodes of the same service are still running jobs, which the drain does not stop. "
        "The service keeps running, and starts a new node unless it uses --with."
    )


def running_on(node: Node) -> tuple[list[Run], int]:
    """Return the node's oldest running runs, up to ``_MAX_NAMED``, and how many more it has."""
    runs = Run.objects.filter(node=node, state=Run.State.RUNNING).order_by("started_at", "pk")
    named = list(runs.only("schedule_name", "started_at")[:_MAX_NAMED])
    return named, max(0, runs.count() - _MAX_NAMED)
