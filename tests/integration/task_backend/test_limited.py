"""The calls of a limited task are claimed ahead, and each starts in the place of one that ends."""

import html
import re

import pytest
from django.db import OperationalError
from django.urls import reverse

from distcron_app import lifecycle, schedules
from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import TASKS
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Run
from distcron_app.queries.cluster.nodes import running_tasks
from distcron_app.queries.monitoring.tasks import read_task_loads
from distcron_app.scheduler.claiming.succession import WAIT_SECONDS
from distcron_app.scheduler.due import queue
from distcron_app.workers.attempts.runner import Outcome
from distcron_app.workers.events import Died, Ended
from tests import sample_tasks as tasks
from tests.clock import ManualClock
from tests.factories import make_node, make_schedule
from tests.integration.scheduler.loops import Loop
from tests.integration.scheduler.members import Member
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


class Node(Loop):
    """A node with eight slots, on which each call takes a millisecond."""

    def __init__(self):
        super().__init__(8, clock=ManualClock())
        self.supervisor = self.scheduler._supervisor
        (self.claimer,) = (each for each in self.scheduler._claimers if each.workload is TASKS)
        self.locks = self.scheduler._gate.level("standard").backend

    def poll(self):
        self.scheduler._session.flush(force=True)
        self.supervisor.requeue_stranded()
        self.claimer.claim()
        self.supervisor.start_ready()

    def finish(self, run_id=None, state="succeeded"):
        self.clock.seconds += 0.001
        self.pool.runs.remove(run_id := run_id or self.pool.runs[0])
        self.supervisor.handle_events([Ended(Outcome(run_id, 0, state, seconds=0.001))])
        self.supervisor.start_ready()

    @property
    def running(self):
        return [Run.objects.get(pk=pk).arguments["a"] for pk in self.pool.runs]

    @property
    def lock_count(self):
        return len(self.locks.held())


@pytest.fixture
def busy(use_tasks):
    """Return a node that knows that ``add`` is short, and has claimed from ``calls``."""

    def start(policy, calls=range(1, 11)):
        use_tasks({"*.add": policy, "*.add_later": policy})
        node = Node()
        tasks.add.enqueue(0)
        node.poll()
        node.finish()
        for call in calls:
            call() if callable(call) else tasks.add.enqueue(call)
        node.poll()
        return node

    return start


def count(state):
    return Run.objects.filter(state=state).count()


@pytest.mark.every_database
@pytest.mark.parametrize("limit", [1, 3])
@pytest.mark.parametrize("size", [10, 60], ids=["short", "long"])
def test_a_backlog_runs_in_order_and_within_its_limit_after_one_claim(busy, limit, size):
    node = busy({"max_active": limit}, range(1, size + 1))

    for first in range(1, size + 1):
        assert node.running == list(range(first, min(first + limit, size + 1)))
        assert count("running") <= limit
        node.finish(state="failed" if first == 2 else "succeeded")
    node.poll()
    assert (count("succeeded"), count("failed"), node.lock_count) == (size, 1, 0)


@pytest.mark.every_database
def test_each_key_passes_on_only_its_own_place(busy):
    calls = [lambda a=a: tasks.add.enqueue(a, b=a // 100) for a in (*range(100, 140), 200, 201)]
    node = busy({"concurrency_key": "b-{b}"}, calls)
    assert sorted(node.running) == [100, 200]

    node.finish(node.pool.runs[node.running.index(200)])
    assert sorted(node.running) == [100, 201]
    node.finish(node.pool.runs[node.running.index(201)])
    assert node.running == [100]


def test_successors_do_not_overtake_another_task_with_the_same_key(busy):
    node = busy({"concurrency_key": "all"}, [1, 2, lambda: tasks.add_later.enqueue(3, 0), 4, 5])
    order = []
    while node.running:
        order += node.running
        node.finish()
        node.poll()
    assert order == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("limit", [1, 3])
def test_another_node_takes_no_place_even_without_the_lock(busy, limit):
    node, other = busy({"max_active": limit}), Member(MemoryLockBackend())
    tasks.add.enqueue(11)
    node.finish()
    assert other.dispatcher.claim_queued(other.row.pk, 8).runs == ()


def test_the_lock_stays_with_the_successors(busy):
    node = busy({"max_active": 1})
    node.finish()
    node.finish()
    (lock,) = node.locks.held()
    assert lock.owner_token == Run.objects.get(state="running").owner_token
    assert node.scheduler._session.leases.renew() == {}


def test_a_successor_is_not_claimed_behind_a_run_that_stays_queued(use_tasks):
    use_tasks({"*.add": {"max_active": 2}})
    for number in range(4):
        tasks.add.enqueue(number)
    ids, node = list(Run.objects.order_by("pk").values_list("pk", flat=True)), Node()
    lifecycle.claim_queued({ids[0]: "other"}, node.node_id)

    claimed = lifecycle.claim_queued(dict.fromkeys(ids[1:], "t"), node.node_id, successors=ids[3:])
    assert [run.run_id for run in claimed.runs] == ids[1:2]


def test_successors_of_a_slow_call_return_to_the_queue(busy):
    node = busy({"max_active": 1})
    tasks.add.using(priority=10).enqueue(99)
    node.clock.seconds += WAIT_SECONDS + 0.1
    node.poll()
    assert (node.running, count("claimed"), node.lock_count) == ([1], 0, 1)

    node.finish()
    node.poll()
    assert node.running == [99]


def test_a_slow_task_gets_no_successors(busy):
    node = busy({"max_active": 1}, [1])
    node.clock.seconds += 60
    node.finish()
    for number in (2, 3):
        tasks.add.enqueue(number)
    node.poll()
    assert (node.running, count("claimed")) == ([2], 0)


def test_a_crash_fails_only_the_running_call(busy):
    node = busy({"max_active": 1})
    node.supervisor.handle_events([Died((node.pool.runs.pop(),), "killed")])
    node.poll()
    assert (node.running, count("failed")) == ([2], 1)


def test_a_call_that_was_stopped_passes_no_place_on(busy):
    node = busy({"max_active": 3})
    stopped = node.pool.runs[0]
    node.scheduler._heartbeat.add_lost({stopped: "the lock was lost"})
    node.scheduler._session.cancel_lost_leases()
    node.finish(stopped)
    assert node.running == [2, 3]


@pytest.mark.every_database
@pytest.mark.parametrize("state", ["succeeded", "lost"], ids=["stored by the worker", "recovered"])
def test_a_place_that_the_claim_has_given_away_is_not_passed_on(busy, state):
    node = busy({"max_active": 3}, [1, 2, 3])
    first, second, _third = node.pool.runs
    Run.objects.filter(pk=first).update(state=state)
    for number in range(4, 40):
        tasks.add.enqueue(number)
    node.poll()

    node.finish(first)
    assert node.running == [2, 3, 4]
    node.finish(second)
    assert node.running == [3, 4, 5]


@pytest.mark.every_database
def test_no_successors_are_claimed_while_a_schedule_waits_for_the_key(busy):
    def request_run():
        schedules.run_now(make_schedule(concurrency_key="all").key, queue_if_busy=True)

    node = busy({"concurrency_key": "all"}, [1, 2, 3, request_run])
    assert (node.running, count("claimed")) == ([1], 0)


def test_a_place_that_another_node_has_taken_over_is_not_passed_on(busy):
    node = busy({"max_active": 3}, [1, 2])
    Run.objects.filter(pk=node.pool.runs[0]).update(node=make_node(), owner_token="other")
    for number in range(3, 40):
        tasks.add.enqueue(number)
    node.poll()
    node.finish()
    assert node.running == [2, 3]


def test_a_place_that_becomes_free_during_the_claim_goes_to_a_successor(busy, monkeypatch):
    node, claim = busy({"max_active": 3}, [1, 2]), lifecycle.claim_queued
    for number in range(3, 40):
        tasks.add.enqueue(number)

    def store_outcome_and_claim(*args, **kwargs):
        Run.objects.filter(pk=node.pool.runs[0]).update(state="succeeded")
        return claim(*args, **kwargs)

    monkeypatch.setattr(lifecycle, "claim_queued", store_outcome_and_claim)
    node.poll()
    node.finish()
    assert node.running == [2, 3, 4]


@pytest.mark.every_database
def test_calls_that_are_requeued_during_another_nodes_poll_still_go_first(busy, monkeypatch):
    node, within_limits = busy({"max_active": 1}, range(1, 30)), queue._within_limits
    for number in range(30, 70):
        tasks.add.enqueue(number)

    def requeue_and_count(rows):
        if node.running:
            node.supervisor.requeue_waiting()
            node.finish()
            node.scheduler._session.flush(force=True)
        return within_limits(rows)

    monkeypatch.setattr(queue, "_within_limits", requeue_and_count)
    other = Node()
    other.poll()
    assert other.running == [2]


def test_cancelling_the_waiting_runs_includes_successors(busy, admin_client):
    busy({"max_active": 1})
    page = admin_client.get(reverse("distcron:tasks")).text
    link = html.unescape(re.search(r'href="([^"]+)">Cancel waiting runs', page)[1])
    assert "9 runs" in admin_client.get(link).text


def test_a_cancelled_successor_does_not_start(busy):
    node = busy({"max_active": 1})
    lifecycle.request_cancel([node.pool.runs[0] + 1], cause="by siti: a mistake")
    node.finish()
    node.poll()
    assert node.running == [3]


def test_a_stop_returns_the_successors(busy):
    node = busy({"max_active": 1})
    node.supervisor.requeue_waiting()
    node.finish()
    assert (node.running, count("queued")) == ([], 9)


def test_another_task_with_the_same_key_keeps_its_place(busy):
    calls = [lambda: tasks.add_later.enqueue(0, 0), *range(1, 11)]
    node = busy({"concurrency_key": "all", "max_active": 3}, calls)
    assert (node.running, count("claimed")) == ([0, 1, 2], 8)


@pytest.mark.parametrize("step", ["claim_queued", "finish_and_start"])
def test_a_lost_reply_starts_one_call(busy, monkeypatch, step):
    node, write = busy({"max_active": 1}, []), getattr(lifecycle, step)
    for number in range(1, 11):
        tasks.add.enqueue(number)

    def lose_reply(*args, **kwargs):
        write(*args, **kwargs)
        raise OperationalError("server closed the connection unexpectedly")

    with monkeypatch.context() as patch, pytest.raises(OperationalError):
        patch.setattr(lifecycle, step, lose_reply)
        node.poll()
    node.scheduler._reconcile()
    node.supervisor.start_ready()

    assert (node.running, count("claimed")) == ([1], 9)
    node.finish()
    assert node.running == [2]


def test_successors_count_as_waiting(busy):
    busy({"max_active": 1})
    (load,) = read_task_loads(database_now()).values()
    assert (load.running, load.waiting, running_tasks().total()) == (1, 9, 1)
    assert "1 running, 9 queued" in ctl("status").out
