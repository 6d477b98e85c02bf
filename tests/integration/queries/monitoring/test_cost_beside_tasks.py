"""The schedules' pages and the check for stalls do not read the runs of tasks."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from benchmarks.rows import analyze, copy_rows, earlier
from distcron_app.models import Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership, running_tasks
from distcron_app.queries.documents.schedules import read_schedule_statuses
from distcron_app.queries.history.runs import newest_runs
from distcron_app.queries.monitoring.backlog import backlog
from distcron_app.queries.waiting.excuses import awaiting_turn, moving_calls
from distcron_app.testing import frozen_clock
from tests import sample_tasks
from tests.factories import make_node, make_run, make_schedule
from tests.integration.queries.sample_history import counting_reads
from tests.integration.scheduler.members import CONFIG

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.tier("ci"),
    pytest.mark.databases("postgresql", "mysql"),
]

NOW = datetime(2090, 3, 5, 12, tzinfo=UTC)
COUNT = 2_000


@pytest.fixture
def call(use_tasks):
    """A queryset of one task's run, which has waited for 100 seconds."""
    with frozen_clock(NOW):
        sample_tasks.add.enqueue(1, 2)
        Run.objects.update(due_at=ago(100))
        yield Run.objects.filter(pk=Run.objects.get().pk)


def ago(seconds):
    return NOW - timedelta(seconds=seconds)


def add_finished(call, count):
    times = dict.fromkeys(("due_at", "started_at", "finished_at"), earlier("r.due_at", "1000"))
    copy_rows(call, range(count), {"state": "'succeeded'", "attempt": "1", **times})


def rows_read(action):
    analyze()
    with counting_reads() as count:
        before = count()
        action()
        return count() - before


def test_a_moving_queue_is_recognized_without_reading_the_tasks(call):
    node, waiting = make_node(), make_run(state="queued", due_at=ago(100))
    make_run(node=node, attempt=1, due_at=ago(110), started_at=ago(6), finished_at=ago(5))

    def check():
        in_turn = awaiting_turn([], [waiting.pk], read_membership(), CONFIG)
        assert in_turn == {(waiting.schedule_id, waiting.pk)}

    add_finished(call, 10 * COUNT)
    copy_rows(call, range(10 * COUNT), {})
    assert rows_read(check) < COUNT


@pytest.mark.parametrize("has_other_retry", [False, True])
def test_a_stalled_task_is_recognized_without_reading_the_history_or_the_backlog(
    call, has_other_retry
):
    if has_other_retry:
        make_run(state="queued", trigger="task", attempt=1, started_at=ago(5))
    add_finished(call, 10 * COUNT)
    copy_rows(call, range(5 * COUNT), {})
    pk = call.get().pk

    def check():
        assert moving_calls([pk], [], ago(60)) == set()

    assert rows_read(check) < COUNT


@pytest.mark.databases("postgresql")
def test_the_oldest_waiting_runs_are_found_without_reading_the_history(call):
    add_finished(call, 40 * COUNT)
    copy_rows(call, range(5 * COUNT), {"due_at": earlier("r.due_at", "-1")})

    def check():
        assert backlog(NOW).oldest[0] == call.get()

    assert rows_read(check) < 40 * COUNT


def test_running_tasks_are_counted_without_reading_the_history_or_the_backlog(call):
    add_finished(call, 5 * COUNT)
    copy_rows(call, range(5 * COUNT), {})
    node = make_node()
    make_run(call.get().schedule, "running", node=node, trigger="task")

    def check():
        assert running_tasks() == {node.pk: 1}

    assert rows_read(check) < COUNT


@pytest.mark.databases("postgresql")
def test_postgresql_expects_few_runs_for_a_schedule_list(call):
    """For many rows, it would start parallel workers and its JIT compiler."""
    run = make_run(make_schedule())
    copy_rows(Run.objects.filter(pk=run.pk), range(COUNT), {})
    add_finished(call, 10 * COUNT)
    analyze()
    with CaptureQueriesContext(connection) as queries:
        assert len(newest_runs([run.schedule_id])[run.schedule_id]) == 40
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN (FORMAT JSON) {queries[-1]['sql']}")
        (plan,) = cursor.fetchone()
    assert (json.loads(plan) if isinstance(plan, str) else plan)[0]["Plan"]["Plan Rows"] < 100


@pytest.mark.databases("postgresql", "mysql", "sqlite")
@pytest.mark.parametrize("schedule_count", [1, 30])
def test_schedules_with_short_histories_are_listed_without_reading_the_tasks(call, schedule_count):
    ids = [make_run(make_schedule(f"short-{n}")).schedule_id for n in range(schedule_count)]
    add_finished(call, 10 * COUNT)
    copy_rows(call, range(10 * COUNT), {})

    def check():
        statuses = read_schedule_statuses(Schedule.objects.filter(pk__in=ids))
        assert [len(each.newest) for each in statuses] == [1] * schedule_count

    assert rows_read(check) < COUNT
