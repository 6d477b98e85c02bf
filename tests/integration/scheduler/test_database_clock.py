"""A node's estimate of the database's time."""

from datetime import timedelta

import pytest
from django.db import connection

from distcron_app.scheduler.liveness.heartbeat import DatabaseClock
from tests.clock import FrozenClock

pytestmark = pytest.mark.django_db


def measure(estimate, host, server, *, request_seconds=0, reply_seconds=0):
    def execute(*statement):
        server.advance(request_seconds)
        result = server.execute(*statement)
        server.advance(reply_seconds)
        host.advance(request_seconds + reply_seconds)
        return result

    with connection.execute_wrapper(execute):
        estimate.measure()


@pytest.fixture
def clocks():
    host, server = FrozenClock(), FrozenClock()
    server.advance(300)
    estimate = DatabaseClock(host)
    measure(estimate, host, server)
    return estimate, host, server


@pytest.mark.parametrize("delay", ["request_seconds", "reply_seconds"])
def test_slow_query_does_not_shift_the_estimate(clocks, delay):
    estimate, _host, server = clocks

    measure(*clocks, **{delay: 8})

    assert (estimate.now(), estimate.take_steps()) == (server.now(), [])


@pytest.mark.parametrize("seconds", [60, -60])
def test_step_seen_by_a_slow_query_is_reported_once(clocks, seconds):
    estimate, _host, server = clocks
    server.advance(seconds)

    measure(*clocks, reply_seconds=8)
    assert abs(estimate.now() - server.now()) <= timedelta(seconds=8)
    measure(*clocks)

    assert estimate.now() == server.now()
    assert estimate.take_steps() == [pytest.approx(seconds, abs=4)]
