"""Store the pauses of nodes.

The database refuses a paused node's claims as soon as the pause is committed. At its next sweep,
the node stops polling and returns the runs that it has not started. Its stored state does not
change.
"""

from __future__ import annotations

from datetime import datetime
from uuid import UUID

from django.db.models import QuerySet

from distcron_app.database.compiled import compiled
from distcron_app.database.instants import database_now
from distcron_app.models import Node
from distcron_app.models.node_pauses import NodePause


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
