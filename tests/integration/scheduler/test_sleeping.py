"""The steps of a ``--sleep`` node's loop, up to the handover of its pipe."""

import io
import select
import socket
import uuid
from datetime import timedelta

import pytest
from django.db.models import F

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.locks.levels import get_level
from distcron_app.locks.wakeup_pipes import read_pipes, wake_host
from distcron_app.models import Node
from distcron_app.operations.maintenance import begin_maintenance
from distcron_app.scheduler.logging.console import JsonConsole
from distcron_app.scheduler.sleeping import Handover, SleepingScheduler, next_wake
from tests.factories import make_node
from tests.integration.scheduler.loops import Pool
from tests.integration.sleepers import HOUR, held_pipe, make_sleeper
from tests.services import wait_for

pytestmark = pytest.mark.django_db

MINUTE = timedelta(minutes=1)


@pytest.fixture(autouse=True)
def own_lock_directory(settings, tmp_path):
    changes = {"LOCK_DIRECTORY": str(tmp_path / "locks"), "LOCK_BACKEND": "memory"}
    settings.DISTCRON = settings.DISTCRON | changes


@pytest.fixture
def sleeps():
    return []


@pytest.fixture
def scheduler(transactional_db, sleeps):
    node = SleepingScheduler(
        sleeper_id=None,
        on_sleep=sleeps.append,
        config=get_config(),
        pool=Pool(1),
        find_level=get_level,
        log=JsonConsole(io.StringIO()),
        clock=Clock(),
    )
    node._register()
    node._open_pipe()
    yield node
    node._publisher.stop()
    node._tasks.stop()
    node._last_pruner.stop()
    node._last_pruner.join()
    node._sweeper.notifier.wait(30)
    node._session.stop()
    node._pipe.close()


def run_until_asleep(scheduler):
    def step():
        scheduler._run_once()
        return scheduler._has_left

    wait_for(step, what="the node to sleep")


def watch(node, now):
    return Handover(JsonConsole(io.StringIO())).watch(node.pk, now)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("is_late", [False, True])
def test_the_parent_gets_a_wakeup_that_the_node_read_too_late(scheduler, sleeps, is_late):
    if is_late:
        run_until_asleep(scheduler)
    wake_host()
    assert scheduler._woken.wait(30)
    if not is_late:
        run_until_asleep(scheduler)

    scheduler._close_pipe()
    (sleep,) = sleeps
    poller = select.poll()
    poller.register(sleep.pipe, select.POLLIN)
    assert bool(poller.poll(0)) == is_late


@pytest.mark.tier("ci")
def test_the_pipe_follows_the_id_of_a_node_that_was_declared_dead(scheduler):
    assert read_pipes().held == {Node.objects.get().pk}
    Node.objects.update(state="dead")
    scheduler._session.reregister()
    run_until_asleep(scheduler)

    assert read_pipes().held == {Node.objects.alive().get().pk}
    wake_host()
    assert scheduler._woken.wait(30)


@pytest.mark.tier("ci")
def test_the_loop_replaces_another_containers_sleeper_and_stays_awake(scheduler):
    own = Node.objects.get()
    make_sleeper(started_at=database_now() - HOUR)
    scheduler._run_once()

    assert Node.objects.alive().get() == own
    wake = scheduler._next_wake()
    assert (wake.allows_sleep, wake.reason) == (False, "unreachable_node")


@pytest.mark.parametrize("duration", [None, HOUR])
def test_it_stays_awake_during_maintenance(duration):
    assert next_wake(get_config()).allows_sleep
    until = duration and database_now() + duration
    begin_maintenance(reason="deploy", actor="tests", via="cli", until=until)
    assert not next_wake(get_config()).allows_sleep


@pytest.mark.parametrize(("minutes", "sleep_minutes"), [(0, 0), (9, 0), (10, 5), (120, 60)])
def test_sleeps_grow_beside_a_stranger_that_stays(minutes, sleep_minutes):
    make_sleeper(started_at=database_now() - HOUR)
    own = make_node()
    now = own.started_at + minutes * MINUTE
    assert watch(own, now) == now + sleep_minutes * MINUTE
    assert Node.objects.alive().count() == (2 if sleep_minutes else 1)


def test_it_outlasts_the_last_requests_of_a_container_that_has_stopped():
    old, own, log = make_sleeper(), make_node(), io.StringIO()
    handover, now = Handover(JsonConsole(log)), database_now()
    for _ in range(2):
        assert handover.watch(own.pk, now) == now
    nodes.stop_sleeping(old.pk)

    assert handover.watch(own.pk, now + MINUTE / 2) == now + MINUTE / 2
    assert handover.watch(own.pk, now + MINUTE) is None
    assert log.getvalue().count("unreachable_node") == 1
    assert Node.objects.get(pk=old.pk).state == "left"


@pytest.mark.parametrize(
    "change",
    [{"state": "active", "wakes_at": None}, {"queues": ["a"]}, {"started_at": F("expires_at")}],
    ids=["awake", "fewer-queues", "newer"],
)
def test_a_stranger_that_is_not_a_sleeping_predecessor_is_only_watched(change):
    make_sleeper()
    Node.objects.update(**change)
    own = make_node()
    assert watch(own, own.started_at) == own.started_at
    assert Node.objects.alive().count() == 2


def test_local_nodes_and_those_of_other_queues_are_not_strangers():
    named = make_sleeper()
    make_sleeper(host=socket.gethostname())
    make_sleeper(queues=["reports"])
    own = make_node(queues=["default"])
    with held_pipe(named.pk), held_pipe():
        assert watch(own, database_now()) is None


def test_a_woken_node_can_still_be_restarted(scheduler, monkeypatch):
    session = scheduler._session
    assert nodes.fall_asleep(get_config(), session.node_id, until=database_now() + HOUR)
    scheduler._sleeper_id, session.parent_id = session.node_id, uuid.uuid4()
    monkeypatch.setattr(session, "start", lambda continued_id: None)  # Its threads are running.
    scheduler._register()
    assert Node.objects.get(state="active").parent_id == session.parent_id
