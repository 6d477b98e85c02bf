"""``lock(hold_at_least=...)`` on every backend."""

import copy
import math
import threading
from datetime import timedelta

import pytest

from distcron_app.clock import Clock
from distcron_app.errors import LockNotAcquired
from distcron_app.locks import lock
from distcron_app.locks.file import FileLockBackend
from distcron_app.locks.levels import get_level
from project.service_urls import cache_settings
from tests.quorum import with_long_timeouts
from tests.services import wait_for

HOUR = 3600
NAME = "name:report"
BUNDLED = ("memory", "file", "redis")


def in_ci(*levels):
    """Redlock needs libfaketime, and database locks need PostgreSQL."""
    return [pytest.param(level, marks=pytest.mark.tier("ci")) for level in levels]


EXPIRING = [*BUNDLED, *in_ci("redlock", "redis+database", "redlock+database")]
SESSION_BOUND = in_ci("database", "file+database")


@pytest.fixture
def backend(request, settings, use_database, tmp_path, django_db_blocker, redis_timeouts):
    """The backend of the level "tested", built from the backends in the parameter."""
    parts = request.param.split("+")
    config = {"LOCK_DIRECTORY": str(tmp_path / "locks"), "LOCK_LEVELS": {"tested": parts}}
    if "redis" in parts:
        settings.CACHES = cache_settings(request.getfixturevalue("own_redis").url)
    if "redlock" in parts:
        request.getfixturevalue("farm")
    if "database" in parts:
        config["LOCK_DATABASE"] = use_database(request.getfixturevalue("shared_postgres").url)
    settings.CACHES = with_long_timeouts(copy.deepcopy(settings.CACHES))
    settings.DISTCRON = {**settings.DISTCRON, "NAMESPACE": "test", "LOCK_TTL_SECONDS": 60, **config}
    with django_db_blocker.unblock():
        yield get_level("tested").backend


def is_free():
    try:
        with lock("report", level="tested", program="another"):
            return True
    except LockNotAcquired:
        return False


@pytest.mark.parametrize("backend", EXPIRING, indirect=True)
def test_hold_outlasts_a_failed_block_until_an_operator_releases_it(backend):
    with pytest.raises(KeyError), lock("report", level="tested", hold_at_least=HOUR) as held:
        raise KeyError
    assert not held.lost
    assert not is_free()
    (info,) = backend.held()
    assert HOUR / 2 < info.ttl_ms / 1000 <= HOUR
    assert backend.force_release(NAME)
    assert is_free()


@pytest.mark.parametrize("backend", EXPIRING + SESSION_BOUND, indirect=True)
def test_lock_is_free_when_the_hold_ends_and_not_before(backend):
    earliest = Clock().monotonic() + 0.2
    with lock("report", ttl=60, level="tested", hold_at_least=0.2):
        pass
    wait_for(is_free, what="the minimum hold to end")
    assert Clock().monotonic() >= earliest
    wait_for(lambda: "distcron-lock-hold" not in [each.name for each in threading.enumerate()])


@pytest.mark.parametrize("backend", SESSION_BOUND, indirect=True)
@pytest.mark.parametrize("asked", [0, HOUR])
def test_only_a_hold_that_was_asked_for_delays_the_exit(backend, monkeypatch, asked):
    monkeypatch.setattr("distcron_app.locks.named.may_have_left_statement", lambda: True)
    with lock("report", level="tested", hold_at_least=asked):
        pass
    (timer,) = [each for each in threading.enumerate() if each.name == "distcron-lock-hold"]
    timer.cancel()
    timer.join()
    was_free = is_free()
    timer.function()
    assert (was_free, timer.daemon) == (False, not asked)


@pytest.mark.parametrize("backend", EXPIRING + SESSION_BOUND, indirect=True)
def test_block_that_outlasts_the_hold_releases_at_its_end(backend):
    with lock("report", level="tested", hold_at_least=0.01):
        over_at = Clock().monotonic() + 0.05
        wait_for(lambda: Clock().monotonic() > over_at)
        assert not is_free()
    assert is_free()


@pytest.mark.parametrize("backend", ["redis", *in_ci("redlock")], indirect=True)
def test_renewal_does_not_shorten_the_hold(backend, stopped_clock):
    def info():
        return backend.inspect([NAME])[NAME]

    with lock("report", ttl=60, level="tested", hold_at_least=HOUR):
        stopped_clock.advance(20)
        wait_for(lambda: info().renewals > 1, what="a renewal")
        wait_for(lambda: info().ttl_ms > 60_000, what="the minimum hold to extend the TTL")
    assert not is_free()


@pytest.mark.parametrize("backend", ["redis"], indirect=True)
def test_decorated_function_runs_once_per_hold(backend):
    @lock("report", level="tested", busy="skip", hold_at_least=HOUR)
    def report():
        return "sent"

    assert [report(), report()] == ["sent", None]


def test_hold_in_a_file_ends_after_a_reboot(tmp_path):
    class Rebooted(Clock):
        def monotonic(self):
            return 1.0

        def now(self):
            return super().now() + timedelta(hours=2)

    before = FileLockBackend(str(tmp_path))
    before.release_after(before.acquire({NAME: "a"}, 60_000)[NAME], HOUR * 1000)
    assert len(before.held()) == 1
    assert FileLockBackend(str(tmp_path), clock=Rebooted()).held() == []


@pytest.mark.parametrize("value", [-1, math.nan, math.inf, 10**9, "60", True, None])
def test_invalid_hold_is_rejected(value):
    with pytest.raises((TypeError, ValueError), match="hold_at_least"):
        lock("report", hold_at_least=value)
