"""Tasks are read in a lane of their own, at a cost that does not depend on the backlog."""

from datetime import timedelta

import pytest
from django.utils import timezone

from distcron_app import lifecycle, schedules
from distcron_app.clock import Clock
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle.repairs import unknown_jobs
from distcron_app.locks.levels import Level
from distcron_app.models import Run, Schedule
from distcron_app.queries.monitoring import queue_lines
from distcron_app.queries.monitoring.queue_lines import LONG_LINE
from distcron_app.scheduler.due import queue, reader
from distcron_app.scheduler.due.lanes import Lane
from distcron_app.scheduler.due.queue import QueueReader
from distcron_app.scheduler.due.reader import DueReader
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests import sample_tasks as tasks
from tests.clock import OffsetClock
from tests.factories import make_node, make_run, make_schedule
from tests.integration.manual_retries import queue_retry
from tests.integration.scheduler.members import CONFIG, CountingBackend, Member

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]


@pytest.fixture
def no_search(monkeypatch):
    monkeypatch.setattr(QueueReader, "_search", lambda *_: pytest.fail("searched a whole line"))


def triggers(due):
    return [row.trigger for row in due.queued(8, 0, without=())]


@pytest.mark.parametrize("count", [2, 5 * LONG_LINE], ids=["short", "long"])
def test_each_lane_reads_only_its_own_runs(no_search, count):
    for number in range(count):
        tasks.add.enqueue(number)
    schedules.run_now(make_schedule().key)

    assert triggers(DueReader(CONFIG, Clock(), lane=Lane(workload=SCHEDULES))) == ["manual"]
    assert set(triggers(DueReader(CONFIG, Clock(), lane=Lane(workload=TASKS)))) == {"task"}


@pytest.mark.every_database
@pytest.mark.parametrize("priority", [-1, 0, 1])
def test_deferred_tasks_hide_no_due_one(no_search, priority):
    later = tasks.add.using(run_after=timezone.now() + timedelta(days=1))
    for number in range(5 * LONG_LINE):
        later.enqueue(number)
    due = DueReader(CONFIG, Clock(), lane=Lane(workload=TASKS))
    assert triggers(due) == []

    tasks.add.using(priority=priority).enqueue(1)
    assert triggers(due) == ["task"]


@pytest.mark.every_database
def test_paused_backlog_is_not_searched_but_a_retry_in_it_starts(monkeypatch):
    for number in range(5 * LONG_LINE):
        tasks.add.enqueue(number)
    last = Run.objects.latest("pk")
    schedules.pause(last.schedule.key, reason="the mail server is down")
    lifecycle.request_cancel([last.pk], cause="by siti: a mistake")
    for module, name in ((queue, "behind_head"), (reader, "first_queued")):
        monkeypatch.setattr(module, name, lambda *_: pytest.fail("read the whole backlog"))

    due = DueReader(CONFIG, Clock(), lane=Lane(workload=TASKS))
    assert (triggers(due), due.may_have_work(without=())) == ([], True)
    queue_retry(last.pk)
    assert triggers(DueReader(CONFIG, Clock(), lane=Lane(workload=TASKS))) == ["task"]


def test_each_task_may_have_a_long_line(monkeypatch):
    monkeypatch.setattr(queue_lines, "MAX_LONG_LINES", 1)
    monkeypatch.setattr(QueueReader, "_read_others", lambda *_: pytest.fail("sorted a backlog"))
    for number in range(queue_lines.SAMPLE_SIZE):
        tasks.add.enqueue(number)
        tasks.echo.enqueue(number)
    rows = DueReader(CONFIG, Clock(), lane=Lane(workload=TASKS)).queued(8, 0, without=())
    assert [row.pk for row in rows[:8]] == sorted(Run.objects.values_list("pk", flat=True))[:8]


@pytest.mark.parametrize("is_requested", [False, True])
def test_sweep_cancels_the_waiting_runs_of_a_deleted_task(is_requested):
    tasks.add.using(run_after=timezone.now() + timedelta(days=1)).enqueue(1)
    clock = OffsetClock()
    sweeper, node = Sweeper(config=CONFIG, clock=clock), make_node()
    sweeper.sweep(node.pk, (), 0)
    Schedule.objects.all().delete()
    sweeper.sweep(node.pk, (), 0)
    assert Run.objects.get().state == "queued"

    if is_requested:
        sweeper.request_sweep()
    else:
        clock.ahead += 61
    sweeper.sweep(node.pk, (), 0)
    assert Run.objects.get().state == "cancelled"


def test_sweep_that_skips_the_search_for_unknown_jobs_does_not_postpone_it():
    tasks.add.enqueue(1)
    clock = OffsetClock()
    sweeper, node = Sweeper(config=CONFIG, clock=clock), make_node(jobs=[])
    sweeper.sweep(node.pk, (), 0)
    run = make_run(state="queued", job="renamed.job")
    sweeper.request_sweep()
    sweeper.sweep(node.pk, (), 0)
    assert Run.objects.get(pk=run.pk).state == "queued"

    clock.ahead += unknown_jobs.CHECK_SECONDS
    sweeper.sweep(node.pk, (), 0)
    assert Run.objects.get(pk=run.pk).reason == "job_not_found"


def test_start_deadlines_apply_beside_tasks():
    schedules.run_now(make_schedule(start_deadline_seconds=60).key)
    Run.objects.update(due_at=timezone.now() - timedelta(hours=1))
    assert lifecycle.expire() == 1


@pytest.mark.parametrize(("max_active", "calls"), [(None, set()), (2, {"acquire", "renew"})])
def test_only_a_call_with_a_limit_takes_a_lock(use_tasks, max_active, calls):
    use_tasks({"*": {"max_active": max_active}} if max_active else {})
    tasks.add.enqueue(1)
    backend = CountingBackend()
    first, second = Member(backend), Member(backend)

    assert len(first.dispatcher.claim_queued(first.row.pk, 8).runs) == 1
    assert second.dispatcher.claim_queued(second.row.pk, 8).runs == ()
    assert (first.leases.renew(), set(backend.calls)) == ({}, calls)


def test_every_call_takes_a_lock_at_a_strict_level(monkeypatch):
    monkeypatch.setattr(Level, "is_strict", True)
    tasks.add.enqueue(1)
    backend = CountingBackend()
    backend.is_unavailable = True
    member = Member(backend)
    assert member.dispatcher.claim_queued(member.row.pk, 8).runs == ()
