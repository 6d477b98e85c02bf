"""Requests to drain a node."""

from datetime import timedelta
from typing import Any

import pytest

from distcron_app.database.instants import database_now
from distcron_app.errors import NodeGone
from distcron_app.models import AuditEntry, Node
from distcron_app.operations.nodes import drain_node
from tests.factories import make_node, make_user

pytestmark = pytest.mark.django_db

WHO: dict[str, Any] = {"actor": "siti", "via": "dashboard", "reason": "new kernel"}


def test_a_node_that_is_asked_to_drain_claims_nothing_more() -> None:
    node, other = make_node(name="web-1"), make_node(name="web-2")
    user = make_user("distcron.drain_node")

    done = drain_node(node, user=user, **WHO)

    assert done.outcome == "asked"
    assert "web-1" in done.in_words()
    assert Node.objects.get(pk=node.pk).state == "draining"
    assert Node.objects.get(pk=other.pk).state == "active"
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.object_id, entry.reason, entry.user_id) == (
        "drain_node",
        str(node.pk),
        "new kernel",
        user.pk,
    )


def test_a_form_that_is_sent_twice_asks_once() -> None:
    node = make_node()
    first = drain_node(node, idempotency_key="k", **WHO)
    assert drain_node(node, idempotency_key="k", **WHO) == first
    assert drain_node(node, idempotency_key="other", **WHO).outcome == "drains_already"
    assert AuditEntry.objects.count() == 1


@pytest.mark.parametrize("state", ["left", "dead", "active"])
def test_a_node_that_is_gone_is_not_asked(state: str) -> None:
    node = make_node(state=state, expires_at=database_now() - timedelta(seconds=1))
    with pytest.raises(NodeGone):
        drain_node(node, **WHO)
    assert Node.objects.get(pk=node.pk).state == state
    assert not AuditEntry.objects.exists()


def test_a_drain_needs_a_reason() -> None:
    with pytest.raises(ValueError, match="reason"):
        drain_node(make_node(), **WHO | {"reason": " "})
