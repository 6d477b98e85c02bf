"""Store the pauses of nodes, and the requests for hot restarts with their results.

The database refuses a paused node's claims as soon as the pause is committed. At its next sweep,
the node stops polling and returns the runs that it has not started. Its stored state does not
change.
"""

import os
import sys
from datetime import datetime, timedelta
from uuid import NAMESPACE_OID, UUID, uuid5

from django.conf import settings
from django.db.models import QuerySet

from distcron_app.conf import current_environment
from distcron_app.database.compiled import compiled
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.database.rejections import escaped, rejection
from distcron_app.models import Node, NodeRestart
from distcron_app.models.node_controls import NodePause

_KEPT = timedelta(days=7)
_DIRECTORY_LENGTH = 500
_ERROR_LENGTH = 2000


def request_restart(parent_id: UUID, drain_seconds: float | None) -> NodeRestart:
    old = NodeRestart.objects.filter(requested_at__lt=DatabaseNow(-_KEPT))
    # Delete by primary key. A range condition would make MySQL lock the gap into which another
    # request is inserted.
    NodeRestart.objects.filter(pk__in=list(old.values_list("pk", flat=True)[:100])).delete()
    return NodeRestart.objects.create(
        parent_id=parent_id, drain_seconds=drain_seconds, requested_at=DatabaseNow()
    )


def request_for_all(drain_seconds: float | None) -> None:
    """Request a restart of all parent processes in this environment.

    The request is meant for parents that have no registered node at the moment.
    """
    request_restart(_all_parents(), drain_seconds)


def take_missed_request(parent_id: UUID, *, age_seconds: float) -> None:
    """Create a request for this parent if it has missed a request for all parents.

    Only a request that is newer than the parent's own last request, and than its start
    ``age_seconds`` ago, counts.
    """
    since = DatabaseNow(timedelta(seconds=-age_seconds))
    requests = NodeRestart.objects.filter(parent_id__in=[parent_id, _all_parents()])
    last = requests.filter(requested_at__gt=since).last()
    if last and last.parent_id != parent_id:
        request_restart(parent_id, last.drain_seconds)


def _all_parents() -> UUID:
    return uuid5(NAMESPACE_OID, current_environment().stamp)


def pending_restarts(parent_id: UUID) -> list[NodeRestart]:
    """Return the parent process's unfinished restart requests, oldest first.

    In a node's sweep, this adds no round trip to the database.
    """
    pending = _pending(parent_id)
    return list(pending.queryset.order_by("pk")) if pending.exists() else []


@compiled
def _pending(parent_id: UUID) -> QuerySet[NodeRestart]:
    return NodeRestart.objects.filter(parent_id=parent_id, ended_at=None)


def end_restarts(parent_id: UUID, last_id: int, *, error: str = "") -> None:
    """Store the result of a restart in the pending requests up to ``last_id``.

    The new code began to load after that request, so the result also answers all earlier ones.
    """
    answered = _pending(parent_id).queryset.filter(pk__lte=last_id)
    if rejection(lambda: answered.update(ended_at=DatabaseNow(), error=error[:_ERROR_LENGTH])):
        answered.update(ended_at=DatabaseNow(), error=escaped(error)[:_ERROR_LENGTH])


def last_error(parent_id: UUID) -> str:
    """Return why the parent's last restart failed, or ""."""
    last = NodeRestart.objects.filter(parent_id=parent_id, ended_at__isnull=False).last()
    return last.error if last else ""


def project_directory() -> str:
    """Return the real path of the settings module's directory, for ``Node.directory``."""
    path = getattr(sys.modules.get(settings.SETTINGS_MODULE or ""), "__file__", None)
    return escaped(os.path.realpath(os.path.dirname(path)))[:_DIRECTORY_LENGTH] if path else ""


def begin(node: Node, *, until: datetime | None, reason: str, by: str) -> NodePause:
    """Pause all nodes with this node's name and environment, replacing any earlier pause."""
    values = {"until": until, "reason": reason, "by": by, "at": database_now()}
    pause, _created = NodePause.objects.update_or_create(
        name=node.name, environment=node.environment_stamp, defaults=values
    )
    return pause


def end(pause: NodePause) -> bool:
    """End the pause. Return False if it was already over."""
    count, _by_model = NodePause.objects.on().filter(pk=pause.pk).delete()
    return count > 0


def is_paused(node_id: UUID) -> bool:
    return _paused(node_id).exists()


@compiled
def _paused(node_id: UUID) -> QuerySet[Node]:
    return Node.objects.paused().filter(pk=node_id)
