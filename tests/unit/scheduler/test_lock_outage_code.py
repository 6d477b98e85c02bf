"""A node's lock error fails the health checks only while the outage lasts."""

from types import SimpleNamespace

import pytest

from distcron_app.clock import Clock
from distcron_app.models import Node
from distcron_app.scheduler.liveness.health import NodeHealth


@pytest.mark.parametrize("breaker", ["open", "closed"])
def test_the_last_error_is_an_outage_while_the_breaker_is_open(breaker):
    level = SimpleNamespace(is_strict=True, backend=SimpleNamespace(state=breaker))
    health = NodeHealth(lambda _: level, lambda *_, **__: None, clock=Clock(), stall_seconds=15)
    health.update_locks({"critical": "ReadOnlyError"})

    alert = health.alert(clock_offset_ms=0, broker_error="")

    assert "ReadOnlyError" in alert
    assert Node(alert=alert).has_lock_outage is (breaker == "open")
    assert not Node(alert=alert, environment="staging").has_lock_outage
