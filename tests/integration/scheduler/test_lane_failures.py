"""A lane whose poll fails is paused and reported, and the other lanes go on."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from django.db import OperationalError, ProgrammingError

from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.models import Node, Run, Schedule
from distcron_app.workers.events import Broken
from tests import sample_tasks
from tests.factories import make_schedule
from tests.integration.scheduler.loops import Loop, Pool

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]


class Cancelled(Exception):
    diag = SimpleNamespace(sqlstate="57014")


def timeout():
    error = OperationalError("canceling statement due to statement timeout")
    error.__cause__ = Cancelled()
    return error


def task_claimer(loop: Any) -> Any:
    return next(each for each in loop.scheduler._claimers if each.workload is TASKS)


def break_lane(loop, patch, claimer, error, seconds=0):
    polls = []

    def claim():
        polls.append(1)
        loop.clock.ahead += seconds
        raise error

    patch.setattr(claimer, "claim", claim)
    return polls


def alert(loop, monkeypatch):
    stats = {}
    monkeypatch.setattr(loop.scheduler._heartbeat, "update_stats", lambda **new: stats.update(new))
    loop.scheduler._publish_status()
    return stats["alert"]


@pytest.mark.parametrize("error", [timeout(), ProgrammingError("a bad statement")], ids=str)
def test_a_schedule_starts_while_the_lane_for_tasks_fails(monkeypatch, caplog, error):
    loop = Loop(4, Pool(4))
    sample_tasks.add.enqueue(1)
    due = database_now() - timedelta(seconds=1)
    Schedule.objects.filter(pk=make_schedule().pk).update(next_run_at=due)
    with monkeypatch.context() as patch:
        polls = break_lane(loop, patch, task_claimer(loop), error, seconds=10)
        for _ in range(4):
            loop.scheduler._claim()
            loop.clock.ahead += 1
    assert Run.objects.of(SCHEDULES).get().node_id == loop.node_id
    # After its second failure, a slow lane leaves the time to the others.
    assert len(polls) == 2
    assert str(error) in alert(loop, monkeypatch)
    assert caplog.text.count("poll_failed") == 1

    loop.clock.ahead += 60
    loop.scheduler._claim()
    assert Run.objects.of(TASKS).get().node_id == loop.node_id
    assert str(error) not in alert(loop, monkeypatch)


def test_a_failed_start_reaches_the_loop_and_its_run_keeps_its_lane(monkeypatch):
    loop = Loop(4, Pool(4))
    sample_tasks.add.enqueue(1)
    with monkeypatch.context() as patch:
        patch.setattr("distcron_app.lifecycle.finish_and_start", Mock(side_effect=timeout()))
        patch.setattr("distcron_app.scheduler.contention.BlockedRows.write", write_at_once)
        with pytest.raises(OperationalError):
            loop.scheduler._claim()
    supervisor = loop.scheduler._supervisor
    supervisor.reconcile_starts()
    assert [run.run_id for run in supervisor.slots_by_workload[TASKS].waiting] == [
        Run.objects.get().pk
    ]


def write_at_once(_blocked, items, write, **_options):
    write(items)
    return []


def test_an_outage_reaches_the_loop(monkeypatch):
    loop = Loop(4, Pool(4))
    break_lane(loop, monkeypatch, task_claimer(loop), OperationalError("no connection"))
    with pytest.raises(OperationalError):
        loop.scheduler._claim()


def test_a_failure_of_every_lane_reaches_the_loop_and_pauses_none(monkeypatch):
    loop = Loop(4, Pool(4))
    for claimer in loop.scheduler._claimers:
        break_lane(loop, monkeypatch, claimer, timeout(), seconds=10)
    with pytest.raises(OperationalError):
        loop.scheduler._claim()
    assert [each.failures.pause_seconds for each in loop.scheduler._claimers] == [0, 0]


def test_a_lasting_fault_of_a_worker_reaches_the_notifier(monkeypatch):
    loop = Loop(4, Pool(4))
    loop.pool.faults = [Broken(7, "worker_blocked", ("parse",))]
    start = Mock()
    monkeypatch.setattr(loop.scheduler._sweeper.notifier._fault, "start", start)
    assert Node.WORKER_FAILED not in alert(loop, monkeypatch)
    loop.clock.ahead += 60
    assert Node.WORKER_FAILED in alert(loop, monkeypatch)
    start.assert_called_once()
