"""Tasks are read in a lane of their own, at a cost that does not depend on the backlog."""

from datetime import timedelta

import pytest
from django.utils import timezone

from distcron_app import schedules
from distcron_app.clock import Clock
from distcron_app.queries.monitoring.queue_lines import LONG_LINE
from distcron_app.scheduler.due import DueReader
from distcron_app.scheduler.due.lanes import TASKS, Lane
from distcron_app.scheduler.due.queue import QueueReader
from distcron_app.scheduler.due.reader import TaskReader
from tests import sample_tasks as tasks
from tests.factories import make_schedule
from tests.integration.scheduler.members import CONFIG

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]


@pytest.fixture
def no_search(monkeypatch):
    monkeypatch.setattr(QueueReader, "_search", lambda *_: pytest.fail("searched a whole line"))


def triggers(reader):
    return [row.trigger for row in reader.queued(8, 0, without=())]


@pytest.mark.parametrize("count", [2, 5 * LONG_LINE], ids=["short", "long"])
def test_each_lane_reads_only_its_own_runs(no_search, count):
    for number in range(count):
        tasks.add.enqueue(number)
    schedules.run_now(make_schedule().key)

    assert triggers(DueReader(CONFIG, Clock(), lane=Lane(tasks=False))) == ["manual"]
    assert set(triggers(TaskReader(CONFIG, Clock(), lane=TASKS))) == {"task"}


@pytest.mark.every_database
@pytest.mark.parametrize("priority", [-1, 0, 1])
def test_deferred_tasks_hide_no_due_one(no_search, priority):
    later = tasks.add.using(run_after=timezone.now() + timedelta(days=1))
    for number in range(5 * LONG_LINE):
        later.enqueue(number)
    reader = TaskReader(CONFIG, Clock(), lane=TASKS)
    assert triggers(reader) == []

    tasks.add.using(priority=priority).enqueue(1)
    assert triggers(reader) == ["task"]
