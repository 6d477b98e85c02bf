"""What a stopping node waits for, and for how long."""

from unittest.mock import Mock

import pytest
from django.db import OperationalError

from distcron_app.lifecycle import nodes
from distcron_app.models import Node, Run, Schedule
from distcron_app.queries.cluster.drains import describe_drain_limit
from distcron_app.scheduler.shutdown import Shutdown
from distcron_app.workers.attempts.placement import Placement
from tests.integration.scheduler.loops import Loop, Pool

pytestmark = pytest.mark.django_db(transaction=True)


class Workers(Pool):
    """``pids`` has the worker of each run."""

    def __init__(self, kind):
        super().__init__(slots=4)
        self.kind, self.pids, self.killed = kind, {}, set()

    def cancel(self, causes, *, reason, within=None):
        super().cancel(causes, reason=reason)

    def placement(self, run_id):
        return Placement(self.kind, self.pids.get(run_id, 1))

    def force_stop(self, run_id, cause, *, reason):
        self.killed.add(run_id)

    def kill_runs(self, causes, *, reason):
        self.killed.update(causes)


class Stopping(Loop):
    def __init__(self, *deliveries, kind="thread", **settings):
        super().__init__(4, Workers(kind), **settings)
        self.runs = self.accept(*[0] * len(deliveries))
        for run_id, delivery in zip(self.runs, deliveries, strict=True):
            Run.objects.filter(pk=run_id).update(delivery=delivery)
            run = self.scheduler._session.runs[run_id]
            run.claim = run.claim._replace(schedule=run.claim.schedule._replace(delivery=delivery))
        self.shutdown = self.scheduler._shutdown

    def is_cut_off_after(self, seconds):
        self.clock.ahead += seconds
        return self.shutdown.finish_drain() is not None


@pytest.fixture(autouse=True)
def _no_workers_to_kill(monkeypatch):
    monkeypatch.setattr(Shutdown, "_interrupt_jobs", lambda _self: 3)


@pytest.mark.parametrize("kind", ["thread", "loop"])
def test_only_repeatable_runs_are_handed_over_and_their_neighbours_are_spared(kind):
    node = Stopping("at_most_once", "at_least_once", "at_least_once", kind=kind)
    _once, neighbour, apart = node.runs
    node.pool.pids[apart] = 2
    node.shutdown.begin_drain()

    assert not node.is_cut_off_after(10)
    assert not node.pool.cancelled
    assert not node.is_cut_off_after(15)
    assert (set(node.pool.cancelled), node.pool.killed) == ({neighbour, apart}, set())
    assert not node.is_cut_off_after(3400)
    assert (set(node.pool.cancelled), node.pool.killed) == ({neighbour, apart}, {apart})
    assert Run.objects.filter(state="running").count() == 3
    assert node.is_cut_off_after(115)


@pytest.mark.parametrize(("max_recoveries", "is_cut_off"), [(1, True), (0, False)])
def test_the_wait_ends_if_only_repeatable_runs_are_left(max_recoveries, is_cut_off):
    node = Stopping("at_least_once", "transactional")
    Schedule.objects.update(max_recoveries=max_recoveries)
    node.shutdown.begin_drain()
    assert node.is_cut_off_after(25) is is_cut_off


def test_a_run_is_handed_over_after_it_has_used_its_recoveries():
    node = Stopping("at_least_once")
    Schedule.objects.update(max_recoveries=1)
    Run.objects.update(recoveries=1)
    node.shutdown.begin_drain()
    assert node.is_cut_off_after(25)


@pytest.mark.parametrize("delivery", ["at_most_once", "at_least_once"])
def test_an_explicit_drain_period_applies_to_every_run(delivery):
    node = Stopping(delivery, drain_seconds=600)
    node.shutdown.begin_drain()
    assert not (node.is_cut_off_after(500) or node.pool.cancelled)
    assert node.is_cut_off_after(100)
    assert "600 s" in describe_drain_limit(Node.objects.get())


def test_the_row_has_the_default_deadline():
    Stopping("at_most_once").shutdown.begin_drain()
    row = Node.objects.get()
    assert round((row.drain_until - row.heartbeat_at).total_seconds() / 600) == 6
    assert "59 minutes" in describe_drain_limit(row)


def test_a_drain_that_began_in_an_outage_is_recorded_after_it(monkeypatch):
    node = Stopping("at_most_once")
    with monkeypatch.context() as outage:
        outage.setattr(nodes, "drain", Mock(side_effect=OperationalError("connection refused")))
        node.shutdown.begin_drain()
    node.scheduler._health.database_succeeded(has_swept=True, rejected_count=0)
    assert not node.is_cut_off_after(1)
    assert Node.objects.get().state == "draining"


def test_a_draining_node_does_not_ping_the_monitor(monkeypatch):
    node, pings = Stopping("at_most_once"), []
    sweeper = node.scheduler._sweeper
    monkeypatch.setattr(sweeper.notifier, "poll", lambda *, check_stalls, ping: pings.append(ping))
    sweeper.sweep(node.node_id, node.runs, 600)
    node.shutdown.begin_drain()
    sweeper.sweep(node.node_id, node.runs, 600)
    assert pings == [True, False]


def test_a_retired_node_hands_over_nothing_until_it_is_stopped():
    node = Stopping("at_least_once")
    node.shutdown.retire(within_seconds=None)
    assert not (node.is_cut_off_after(7200) or node.pool.cancelled)
    node.shutdown.begin_drain()
    assert node.is_cut_off_after(25)


def test_a_stalled_node_does_not_delay_its_restart():
    node = Stopping("at_most_once")
    node.scheduler._health.is_stalled = True
    node.shutdown.begin_drain()
    assert node.is_cut_off_after(25)


def test_an_outcome_that_cannot_be_written_delays_the_exit_only_briefly():
    node = Stopping("at_most_once")
    node.shutdown.begin_drain()
    assert not node.is_cut_off_after(1000)
    node.end(*node.runs)
    assert not node.is_cut_off_after(10)
    assert node.is_cut_off_after(15)
