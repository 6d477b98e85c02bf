"""Pause and resume the nodes of one name."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING

from distcron_app.lifecycle import audit, node_controls
from distcron_app.models import Node
from distcron_app.models.node_controls import NodePause
from distcron_app.operations.actor import Actor, audit_key, check_until, idempotent, require_reason

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


def pause_node(
    node: Node,
    *,
    reason: str,
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    until: datetime | None = None,
    idempotency_key: str | None = None,
) -> bool:
    """Stop all nodes with this node's name and environment from claiming new runs.

    Their running jobs finish. If they are already paused, the pause gets the new ``reason`` and
    ``until``. Return False if the idempotency key was already used. Raise ValueError if ``reason``
    is empty or ``until`` has passed.
    """
    require_reason(reason)
    check_until(until)
    author = Actor(actor, user, via, reason)
    key = audit_key(f"pause_node:{node.name}", 0, idempotency_key)

    def begin() -> bool:
        pause = node_controls.begin(node, until=until, reason=author.reason, by=author.name)
        after = {"environment": pause.environment, "until": audit.json_value(until)}
        author.record("pause_node", pause, after=after, idempotency_key=key)
        return True

    return idempotent(key, lambda _after: False, begin)


def resume_node(
    pause: NodePause,
    *,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    idempotency_key: str | None = None,
) -> bool:
    """End a pause. Return False if it was already over."""
    author = Actor(actor, user, via, reason)
    key = audit_key(f"resume_node:{pause.name}", 0, idempotency_key)

    def end() -> bool:
        if has_ended := node_controls.end(pause):
            after = {"environment": pause.environment}
            author.record("resume_node", pause, after=after, idempotency_key=key)
        return has_ended

    return idempotent(key, lambda _after: False, end)
