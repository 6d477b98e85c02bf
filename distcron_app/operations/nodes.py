"""Drain, pause, resume and restart nodes."""

import dataclasses
from datetime import datetime
from typing import Literal, Unpack

from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic
from distcron_app.errors import NodeGone
from distcron_app.lifecycle import audit, node_controls, nodes
from distcron_app.models import Node, NodeRestart
from distcron_app.models.node_controls import NodePause
from distcron_app.models.wakeups import wake_nodes_on_commit
from distcron_app.operations.actor import (
    Authorship,
    InvalidInput,
    Request,
    check_until,
    idempotent,
    identify,
)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class NodeDrain:
    """The result of a drain request; ``drains_already`` means that nothing changed."""

    name: str
    outcome: Literal["asked", "drains_already"]

    def in_words(self) -> str:
        """Return a message for the user."""
        if self.outcome == "drains_already":
            return _("Node %s is already draining.") % self.name
        return (
            _("Node %s is draining. Jobs that outlast its drain period will be stopped.")
            % self.name
        )


def drain_node(node: Node, **by: Unpack[Request]) -> NodeDrain:
    """Ask a node to exit by the end of its drain period, as on SIGTERM. This cannot be undone.

    The node's claims are refused as soon as the request is committed. The node notices on the
    wake-up message or its next sweep, within 3 seconds. If it is declared dead before that, it
    continues under a new id and must be drained again. Restarting it is up to the process manager.

    Raise ValueError without a reason, and NodeGone if the node has stopped or is dead.
    """
    author = identify(**by, requires_reason=True)
    key = author.key(f"drain_node:{node.pk}")
    asked = NodeDrain(name=node.name, outcome="asked")

    def drain() -> NodeDrain:
        if not nodes.request_drain(node.pk):
            if Node.objects.alive().filter(pk=node.pk).exists():
                return NodeDrain(name=node.name, outcome="drains_already")
            raise NodeGone(node.name)
        after = {"node": node.name, "outcome": "asked"}
        author.record("drain_node", node, after=after, idempotency_key=key)
        return asked

    return idempotent(key, lambda _after: asked, drain)


def pause_node(node: Node, *, until: datetime | None = None, **by: Unpack[Request]) -> bool:
    """Stop all nodes with this node's name and environment from claiming new runs.

    Their running jobs finish. If they are already paused, the pause gets the new ``reason`` and
    ``until``. Return False if the idempotency key was already used. Raise ValueError if ``reason``
    is empty or ``until`` has passed.
    """
    author = identify(**by, requires_reason=True)
    check_until(until)
    key = author.key(f"pause_node:{node.name}")

    def begin() -> bool:
        pause = node_controls.begin(node, until=until, reason=author.reason, by=author.name)
        after = {"environment": pause.environment, "until": audit.json_value(until)}
        author.record("pause_node", pause, after=after, idempotency_key=key)
        return True

    return idempotent(key, lambda _after: False, begin)


def resume_node(pause: NodePause, **by: Unpack[Request]) -> bool:
    """End a pause. Return False if it was already over."""
    author = identify(**by)
    key = author.key(f"resume_node:{pause.name}")

    def end() -> bool:
        if has_ended := node_controls.end(pause):
            after = {"environment": pause.environment}
            author.record("resume_node", pause, after=after, idempotency_key=key)
        return has_ended

    return idempotent(key, lambda _after: False, end)


def restart_node(
    node: Node, *, drain_seconds: float | None = None, **by: Unpack[Authorship]
) -> NodeRestart:
    """Store a request for a hot restart of the node, and return it.

    Raise InvalidInput if the node runs without ``--hot-restart``.
    """
    if node.parent_id is None:
        raise InvalidInput("node", _("It runs without --hot-restart."))
    author = identify(**by)
    with atomic():
        request = node_controls.request_restart(node.parent_id, drain_seconds)
        limit = {} if drain_seconds is None else {"drain_seconds": drain_seconds}
        author.record("restart_node", node, after={"node": node.name, **limit})
        wake_nodes_on_commit()
    return request


def restart_starting_nodes(*, drain_seconds: float | None = None, **by: Unpack[Authorship]) -> None:
    """Request a hot restart of this environment's nodes that have not registered yet."""
    author = identify(**by)
    with atomic():
        node_controls.request_for_all(drain_seconds)
        limit = {} if drain_seconds is None else {"drain_seconds": drain_seconds}
        author.record("restart_node", Node, after={"state": "starting", **limit})
