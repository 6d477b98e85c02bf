"""A stall of the database that delays every heartbeat gets no healthy node declared dead."""

import pytest

from distcron_app.models import Node
from tests.clock import ManualClock
from tests.factories import make_node
from tests.integration.scheduler.loops import Loop

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("frozen_clock")]


@pytest.mark.parametrize(
    ("silent_seconds", "overdue_seconds", "state"),
    [(4, 2, "dead"), (12, 2, "active"), (12, 60, "dead")],
    ids=["no stall", "stalled too", "dead before the stall"],
)
def test_a_node_allows_others_the_delay_of_its_own_heartbeat(
    silent_seconds, overdue_seconds, state
):
    loop, other = (
        Loop(1, clock=ManualClock()),
        make_node(heartbeat_age_seconds=60 + overdue_seconds),
    )
    heartbeat, now = loop.scheduler._heartbeat, loop.clock.monotonic()
    heartbeat._up_since, heartbeat._acknowledged_at = now - 600, now - silent_seconds

    loop.scheduler._sweep()

    assert Node.objects.get(pk=other.pk).state == state
