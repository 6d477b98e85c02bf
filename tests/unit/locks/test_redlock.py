import pytest

from distcron_app.clock import Clock
from distcron_app.locks.redlock.backend import drift_ms, lease_end, quorum_size
from distcron_app.locks.redlock.voters import Voter


@pytest.mark.parametrize(("count", "quorum"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (7, 4)])
def test_quorum_is_more_than_half(count, quorum):
    assert quorum_size(count) == quorum


@pytest.mark.parametrize(
    ("ttl_ms", "drift"), [(1, 2.01), (1000, 12.0), (15_000, 152.0), (3_600_000, 36_002.0)]
)
def test_drift_is_one_percent_and_two_milliseconds(ttl_ms, drift):
    assert drift_ms(ttl_ms) == pytest.approx(drift)


@pytest.mark.parametrize(("ttl_ms", "end"), [(15_000, 114.848), (1000, 100.988), (2, 99.99998)])
def test_lease_ends_at_request_time_plus_ttl_minus_drift(ttl_ms, end):
    assert lease_end(100.0, ttl_ms) == pytest.approx(end)


def test_lagging_instance_gets_its_release_backlog_only_after_it_replies():
    old, reused, new = ("a", "1"), ("b", "2"), ("c", "3")
    voter = Voter("r1", 1000, Clock())
    voter.abandon([old, reused], is_sent=False)

    voter.is_lagging = True
    assert voter.take_abandoned([reused, new]) == [reused]
    assert voter.barred([old, reused, new]) == {reused}

    voter.is_lagging = False
    assert voter.take_abandoned([new]) == [old, reused]
