"""Ask a node to drain."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any, Literal

from django.utils.translation import gettext as _

from distcron_app.errors import NodeGone
from distcron_app.lifecycle import audit, nodes
from distcron_app.models import Node
from distcron_app.operations.actor import Actor, audit_key, idempotent, require_reason

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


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


def drain_node(
    node: Node,
    *,
    reason: str,
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    idempotency_key: str | None = None,
) -> NodeDrain:
    """Ask a node to exit by the end of its drain period, as on SIGTERM. This cannot be undone.

    The node's claims are refused as soon as the request is committed. The node notices on the
    wake-up message or its next sweep, within 3 seconds. If it is declared dead before that, it
    continues under a new id and must be drained again. Restarting it is up to the process manager.

    Raise ValueError without a reason, and NodeGone if the node has stopped or is dead.
    """
    require_reason(reason)
    author = Actor(actor, user, via, reason)
    key = audit_key(f"drain_node:{node.pk}", 0, idempotency_key)
    return idempotent(key, _drain_from_audit, lambda: _drain(node, author, key))


def _drain(node: Node, author: Actor, key: str | None) -> NodeDrain:
    if not nodes.request_drain(node.pk):
        if Node.objects.alive().filter(pk=node.pk).exists():
            return NodeDrain(name=node.name, outcome="drains_already")
        raise NodeGone(node.name)
    result = NodeDrain(name=node.name, outcome="asked")
    author.record(
        "drain_node",
        node,
        after={"node": result.name, "outcome": result.outcome},
        idempotency_key=key,
    )
    return result


def _drain_from_audit(after: dict[str, Any]) -> NodeDrain:
    return NodeDrain(name=after["node"], outcome=after["outcome"])
