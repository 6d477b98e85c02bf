"""During a deploy, a call that does not fit a node's version of its task waits for another node."""

import functools
from dataclasses import replace
from datetime import timedelta

import pytest

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.jobs.task_calls import CALL
from distcron_app.jobs.workloads import TASKS
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Node, Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.queue_lines import LONG_LINE
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.scheduler.celery.consumer import Delivery
from distcron_app.scheduler.due.lanes import Lane
from distcron_app.task_backend import registration
from tests import sample_tasks
from tests.factories import make_node
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


@pytest.fixture
def deploy(use_tasks, monkeypatch):
    """Return a function that makes a function this process's version of the task ``add``."""

    def replace_task(function, **options):
        function.__module__, function.__name__ = sample_tasks.__name__, "add"
        function.__qualname__ = "add"
        task = sample_tasks.task(**options)(function)
        registration.late_paths.discard(task.module_path)
        registration._register(task)
        return task

    return replace_task


def node():
    return Member(MemoryLockBackend(), lane=Lane(workload=TASKS))


def claimed(member, polls=2):
    polled = (member.dispatcher.claim_queued(member.row.pk, 8) for _ in range(polls))
    return [run.run_id for each in polled for run in each.runs]


def newest():
    return Run.objects.latest("pk").pk


def passing(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def injecting(function):
    return functools.wraps(function)(lambda *args, **kwargs: function("db", *args, **kwargs))


async def old_coroutine(a):
    pass


@pytest.mark.parametrize(
    ("old", "new", "options", "args", "kwargs"),
    [
        (lambda a: 0, lambda a, b=1: 0, {}, [1], {"b": 2}),
        (lambda a: 0, lambda a, b=1: 0, {}, [1, 2], {}),
        (lambda a, b: 0, lambda a: 0, {}, [1], {}),
        (lambda a: 0, lambda é: 0, {}, [], {"é": 1}),
        (lambda a, /: 0, lambda a: 0, {}, [], {"a": 1}),
        (lambda context, a: 0, lambda context, a, b: 0, {"takes_context": True}, [1, 2], {}),
        (passing(lambda a: 0), passing(lambda a, b: 0), {}, [1], {"b": 2}),
        (old_coroutine, lambda a, b: 0, {}, [1, 2], {}),
    ],
    ids=["keyword", "positional", "removed", "renamed", "kind", "context", "decorated", "async"],
)
def test_a_call_waits_for_a_node_that_it_fits(deploy, old, new, options, args, kwargs):
    deploy(new, **options).enqueue(*args, **kwargs)
    deploy(old, **options)
    assert claimed(node(), polls=4) == []
    # It was claimed once, and not in every poll.
    assert list(Run.objects.values_list("state", "attempt", "fencing_token")) == [("queued", 0, 1)]

    deploy(new, **options)
    assert claimed(node()) == [newest()]


@pytest.mark.parametrize(
    ("function", "options"),
    [
        (injecting(lambda db, a: 0), {}),
        (passing(lambda a: 0), {}),
        (lambda context, a: 0, {"takes_context": True}),
        (lambda *args, **kwargs: 0, {}),
    ],
)
def test_a_call_of_unchanged_code_does_not_wait(deploy, function, options):
    deploy(function, **options).enqueue(1)
    assert claimed(node(), polls=1) == [newest()]


@pytest.mark.parametrize("policy", [{}, {"max_active": 1}, {"concurrency_key": "c-{a}"}], ids=str)
@pytest.mark.parametrize("count", [2, 10 * LONG_LINE], ids=["short", "long"])
def test_waiting_calls_do_not_hold_up_one_that_fits(use_tasks, policy, count):
    use_tasks({"tests.sample_tasks.add": policy})
    for _ in range(count):
        sample_tasks.add.enqueue(1, colour="red")
    sample_tasks.add.enqueue(1, b=2)
    member = node()
    assert claimed(member, polls=4) == [newest()]
    assert member.dispatcher.queued_wait_seconds == CONFIG.poll_seconds


def test_a_call_that_fits_no_node_starts_after_the_deploy_allowance(use_tasks, caplog):
    sample_tasks.add.enqueue(1, colour="red")
    member = node()
    assert claimed(member) == []
    assert caplog.text.count("call_awaits_deploy job=task:tests.sample_tasks.add") == 1

    Run.objects.update(due_at=database_now() - timedelta(seconds=CONFIG.deploy_allowance_seconds))
    assert claimed(member) == [newest()]


@pytest.mark.parametrize("arguments", [7, {}, {CALL: 7}, {CALL: {"positional": 1, "names": "["}}])
def test_a_damaged_call_is_left_to_the_worker_to_report(use_tasks, arguments):
    sample_tasks.add.enqueue(1)
    Run.objects.update(arguments=arguments)
    assert claimed(node()) == [newest()]


def test_a_fresh_node_takes_the_call_once_its_workers_load_other_code(use_tasks):
    sample_tasks.add.enqueue(1, colour="red")
    member = node()
    Node.objects.update(follows_code=True)
    assert claimed(member) == []

    Node.objects.update(code_changed_at=database_now())
    member.clock.ahead += 3
    assert claimed(member) == [newest()]


@pytest.mark.parametrize(
    ("kwargs", "late_seconds", "starts"),
    [({"b": 2}, 0, True), ({"colour": "red"}, 0, False), ({"colour": "red"}, 3600, True)],
)
def test_a_celery_worker_leaves_the_call_to_another(use_tasks, kwargs, late_seconds, starts):
    sample_tasks.add.enqueue(1, **kwargs)
    token, due_at = new_owner_token(), database_now() - timedelta(seconds=late_seconds)
    Run.objects.update(state="claimed", owner_token=token, due_at=due_at)
    delivery = Delivery(replace(CONFIG, celery_queues=("default",)), newest(), token, None)
    run = delivery.start(make_node().pk, ["standard"])
    assert (run is not None, "does not fit" in delivery.obstacle) == (starts, not starts)


def test_a_waiting_call_is_no_stall_during_the_deploy_allowance(use_tasks):
    def stalled_after(seconds):
        Run.objects.update(due_at=database_now() - timedelta(seconds=seconds))
        return bool(classify_schedules(read_membership()).stalls)

    sample_tasks.add.enqueue(1, colour="red")
    member = node()
    Schedule.objects.update(updated_at=database_now() - timedelta(days=1))
    assert stalled_after(100)
    assert claimed(member) == []
    assert not stalled_after(100)
    assert stalled_after(CONFIG.deploy_allowance_seconds + 1)


def test_a_call_that_was_returned_for_another_reason_is_a_stall(use_tasks):
    sample_tasks.add.enqueue(1)
    member = node()
    lifecycle.requeue_unstarted(member.dispatcher.claim_queued(member.row.pk, 8).runs)
    Schedule.objects.update(updated_at=database_now() - timedelta(days=1))
    Run.objects.update(due_at=database_now() - timedelta(seconds=100))
    assert classify_schedules(read_membership()).stalls


def test_a_waiting_call_says_why_but_its_result_has_no_error(use_tasks, admin_client):
    result = sample_tasks.add.enqueue(1, colour="red")
    assert claimed(node()) == []
    assert "Waiting for a deploy." in admin_client.get(Run.objects.get().get_absolute_url()).text
    result.refresh()
    assert (result.status, result.errors) == ("READY", [])
