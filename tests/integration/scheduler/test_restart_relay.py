"""A node's report of a failed restart must survive its next heartbeat."""

from types import SimpleNamespace

import pytest

from distcron_app.clock import Clock
from distcron_app.scheduler import hot_restart
from tests.factories import make_node


@pytest.mark.django_db
def test_the_loop_learns_of_a_failed_restart_before_it_is_stored(monkeypatch):
    node, seen = make_node(), []
    monkeypatch.setattr(hot_restart.node_controls, "last_error", lambda parent_id: "no such module")

    def publish_status():
        node.refresh_from_db()
        seen.append((relay.problem, node.alert))

    link = SimpleNamespace(parent_id=node.pk, restart_id=None, started_at=Clock().monotonic())
    session = SimpleNamespace(node_id=node.pk, clock=Clock())
    shutdown = SimpleNamespace(is_draining=False)
    relay = hot_restart.RestartRelay(link, session, shutdown, publish_status)
    relay.check_requests(lambda _tasks: True)

    node.refresh_from_db()
    assert node.alert == "the last restart failed: no such module"
    assert seen == [(node.alert, "")]
