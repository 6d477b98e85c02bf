"""The timing of liveness locks, with the default lease of 15 seconds."""

from types import SimpleNamespace

import pytest

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.errors import LockUnavailable
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.scheduler.liveness import partition_guard

RUN = SimpleNamespace(run_id=7, fencing_token=3, owner_token="a" * 32)


class Scenario(Clock):
    """A node whose last heartbeat was at second 0, and another node that watches its run."""

    def __init__(self, **settings):
        self.second, self.stops = 0, []
        self.backend = MemoryLockBackend(clock=self)
        self.gate = partition_guard.RecoveryGate(Config(), self)
        self.guard = partition_guard.PartitionGuard(
            config=Config(**settings),
            clock=self,
            acknowledged_at=lambda: 0,
            executing=lambda: [RUN],
            stop_jobs=lambda causes, kill: self.stops.append((self.second, kill)),
        )

    def monotonic(self):
        return self.second

    def run_until(self, end):
        while self.second < end:
            self.second += 1
            self.guard.stop_unprotected()
            self.guard.renew_locks()

    def lose_backend(self):
        def refuse(*_):
            raise LockUnavailable("redis", "connection refused")

        self.backend = SimpleNamespace(acquire=refuse, renew=refuse, inspect=refuse)

    def is_spared(self):
        return self.gate.still_executing({7: 3}) == {7}


@pytest.fixture
def scenario(monkeypatch):
    scenario = Scenario()
    monkeypatch.setattr(partition_guard, "witness", lambda config: scenario.backend)
    return scenario


def test_healthy_node_takes_no_lock(scenario):
    scenario.run_until(5)
    assert scenario.backend.held() == []
    assert not scenario.is_spared()


def test_job_is_cancelled_and_then_killed_within_the_lease(scenario):
    scenario.lose_backend()
    scenario.run_until(30)
    assert scenario.stops == [(13, False), (14, True)]


def test_job_is_killed_before_recovery_if_the_backend_fails_later(scenario):
    scenario.run_until(100)
    scenario.lose_backend()
    assert scenario.is_spared()
    scenario.run_until(114)
    assert scenario.is_spared()
    assert scenario.stops == [(113, False), (114, True)]
    scenario.run_until(115)
    assert not scenario.is_spared()


def test_lock_that_was_seen_survives_a_flush(scenario):
    scenario.run_until(20)
    assert scenario.is_spared()
    scenario.backend.force_release("running:7:3")
    assert scenario.is_spared()
    scenario.run_until(60)
    assert (scenario.is_spared(), scenario.stops) == (True, [])


def test_resumed_node_has_time_to_acquire_its_lock(scenario):
    scenario.second = 100
    scenario.run_until(130)
    assert scenario.stops == []


def test_guard_sleeps_until_the_heartbeat_is_late_and_keeps_its_times(scenario):
    scenario.lose_backend()
    checks = []

    def wait(_event, seconds):
        scenario.second += seconds
        checks.append(scenario.second)
        return scenario.second > 30

    scenario.wait = wait
    scenario.guard._repeat(scenario.guard.stop_unprotected)
    assert checks[:3] == [6, 6.25, 6.5]
    assert scenario.stops == [(12.75, False), (14, True)]


@pytest.mark.parametrize(("heartbeat", "lease"), [(5, 15), (5, 10), (1, 20)])
def test_a_suspension_until_late_in_the_lease_stops_no_job(heartbeat, lease):
    scenario = Scenario(heartbeat_seconds=heartbeat, node_lease_seconds=lease)
    scenario.second = 0.86 * lease
    scenario.guard.stop_unprotected()
    assert scenario.stops == []


def test_the_guards_own_sleep_is_no_suspension():
    scenario = Scenario()
    scenario.second = scenario.guard._seconds_until_check()
    scenario.guard.stop_unprotected()
    assert scenario.guard._grace_until == 0
