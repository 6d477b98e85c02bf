"""Ask for a node to be replaced with one that has loaded the present code."""

from __future__ import annotations

from typing import TYPE_CHECKING

from django.utils.translation import gettext as _

from distcron_app.db import atomic
from distcron_app.lifecycle import audit, node_controls
from distcron_app.models import Node, NodeRestart
from distcron_app.models.wakeups import wake_nodes_on_commit
from distcron_app.operations.actor import Actor, InvalidInput

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


def restart_node(
    node: Node,
    *,
    drain_seconds: float | None = None,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
) -> NodeRestart:
    """Store a request for a hot restart of the node, and return it.

    Raise InvalidInput if the node runs without ``--hot-restart``.
    """
    if node.parent_id is None:
        raise InvalidInput("node", _("It runs without --hot-restart."))
    author = Actor(actor, user, via, reason)
    with atomic():
        request = node_controls.request_restart(node.parent_id, drain_seconds)
        limit = {} if drain_seconds is None else {"drain_seconds": drain_seconds}
        author.record("restart_node", node, after={"node": node.name, **limit})
        wake_nodes_on_commit()
    return request


def restart_starting_nodes(
    *,
    drain_seconds: float | None = None,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
) -> None:
    """Request a hot restart of this environment's nodes that have not registered yet."""
    author = Actor(actor, user, via, reason)
    with atomic():
        node_controls.request_for_all(drain_seconds)
        limit = {} if drain_seconds is None else {"drain_seconds": drain_seconds}
        author.record("restart_node", Node, after={"state": "starting", **limit})
