"""Find the node to pause or resume, and describe the effects of pauses."""

from django.db.models import QuerySet
from django.utils.translation import gettext as _

from distcron_app.conf import current_environment
from distcron_app.models import Node, Run, Schedule
from distcron_app.models.node_controls import NodePause
from distcron_app.models.nodes import merge_queues
from distcron_app.queries.cluster.nodes import Membership

# A node's label shows this many characters of its id. A shorter prefix is not accepted, because it
# could be a mistyped name, such as "db".
_MIN_ID_LENGTH = 8


def find_named(text: str) -> Node | None:
    """Return the latest node with this name in this environment, or with this id prefix in any.

    Stopped nodes count, because a pause also applies to the next node of that name.
    """
    nodes = Node.objects.scheduling().order_by("-expires_at")
    named = nodes.here().filter(name=text).first()
    if named is None and len(text) >= _MIN_ID_LENGTH:
        return nodes.filter(id__istartswith=text).first()
    return named


def find_pause(text: str) -> NodePause | None:
    """Return the pause for a node name or id, or None if there is no such node or pause.

    If the node exists but is not paused, return an unsaved pause.
    """
    pauses = NodePause.objects.all()
    if pause := pauses.filter(name=text, environment=current_environment().stamp).first():
        return pause
    if node := find_named(text):
        own = pauses.filter(name=node.name, environment=node.environment_stamp)
        return own.first() or NodePause(name=node.name)
    return None


def describe_unknown(text: str) -> str:
    return _("No node in this environment is named “%s”. Check the name, or use its ID.") % text


def queues_left_unserved(node: Node, members: Membership) -> list[str]:
    """Return the queues whose work would be left without a node if this node's name were paused."""
    peers = [each for each in members.claiming if each.environment_stamp == node.environment_stamp]
    served = merge_queues([each.queues for each in peers if each.name != node.name])
    if served is None:
        return []
    own = [node, *(each for each in peers if each.name == node.name)]
    schedules = Schedule.objects.unserved(served).order_by().values_list("queue")
    runs = Run.objects.here().filter(state=Run.State.QUEUED).exclude(queue__in=served)
    queues = schedules.union(runs.order_by().values_list("queue")).order_by()
    return sorted(queue for (queue,) in queues if any(each.serves(queue) for each in own))


def describe_unserved(queues: list[str]) -> str:
    message = _("No other node serves these queues, so their runs will not start: %s.")
    return message % ", ".join(queues) if queues else ""


def active_runs(node: Node) -> QuerySet[Run]:
    """Return the active runs of every node with this node's name, including retired ones."""
    nodes = Node.objects.scheduling().filter(name=node.name, environment=node.environment)
    return Run.objects.filter(state__in=Run.ACTIVE_STATES, node__in=nodes)
