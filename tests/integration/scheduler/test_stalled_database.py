"""A stall of the database that delays every heartbeat gets no healthy node declared dead."""

from unittest.mock import Mock

import pytest
from django.db import OperationalError

from distcron_app.database.limits import RESPONSE_SECONDS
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


@pytest.mark.django_db(transaction=True)
def test_a_loop_that_keeps_trying_the_database_is_not_logged_as_hung(monkeypatch, caplog):
    loop = Loop(1, clock=ManualClock())
    scheduler = loop.scheduler
    scheduler._heartbeat.mark_loop_alive()

    def wait_and_beat(timeout):
        loop.clock.seconds += 10
        scheduler._heartbeat._send_heartbeat()

    outage = [OperationalError("connection refused")] * 12
    monkeypatch.setattr(scheduler, "_wait_for_events", wait_and_beat)
    monkeypatch.setattr(scheduler, "_run_once", Mock(side_effect=[*outage, SystemExit]))
    with pytest.raises(SystemExit):
        scheduler._loop(Mock(stop_signals=0))
    assert "loop_hangs" not in caplog.text

    wait_and_beat(0)
    wait_and_beat(0)
    assert "loop_hangs" in caplog.text


def test_a_loop_that_waits_for_one_reply_is_not_logged_as_hung(caplog):
    loop = Loop(1, clock=ManualClock())
    heartbeat = loop.scheduler._heartbeat
    heartbeat.mark_loop_alive()

    loop.clock.seconds += RESPONSE_SECONDS + 2
    assert not heartbeat._send_heartbeat()
    assert "loop_hangs" not in caplog.text
