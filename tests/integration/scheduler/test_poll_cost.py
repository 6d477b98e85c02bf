"""A poll reads as many rows beside a long backlog of tasks as beside a short one."""

from collections import Counter
from dataclasses import replace
from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from benchmarks.rows import analyze, copy_rows, earlier
from distcron_app import lifecycle, schedules
from distcron_app.clock import Clock
from distcron_app.jobs.workloads import TASKS
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Run, Schedule
from distcron_app.queries.monitoring.queue_lines import LONG_LINE, Line
from distcron_app.scheduler.due.lanes import Lane
from distcron_app.scheduler.due.queue import KeySearch
from distcron_app.scheduler.once import pending_work
from tests import sample_tasks as tasks
from tests.integration.queries.sample_history import counting_reads
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.tier("ci"),
    pytest.mark.every_database,
]

SHORT, LONG = 2_000, 20_000
BY_KEY = {"concurrency_key": "c-{a}"}
SLOTS = 16
DAY = 86_400


def key(number):
    return f"CONCAT('c-', {number})" if connection.vendor == "mysql" else f"'c-' || ({number})"


def modulo(count):
    return f"n - {count} * {quotient(count)}"


def quotient(count):
    return f"(n {'DIV' if connection.vendor == 'mysql' else '/'} {count})"


def backlog(use_tasks, policy, count, values):
    """Queue ``count`` calls of one task, and then one call of another, whose id is returned."""
    use_tasks({"tests.sample_tasks.add": policy})
    tasks.add.enqueue(0)
    first = Run.objects.filter(pk=Run.objects.latest("pk").pk)
    copy_rows(first, range(count), {"due_at": earlier("r.due_at", "10"), **values})
    first.delete()
    tasks.identity.enqueue(1)
    return Run.objects.latest("pk").pk


def node(**settings):
    return Member(MemoryLockBackend(), replace(CONFIG, **settings), lane=Lane(workload=TASKS))


def poll(member):
    return member.dispatcher.claim_queued(member.row.pk, SLOTS).runs


def rows_read(action):
    with counting_reads() as count:
        before = count()
        action()
        return count() - before


def pause():
    schedules.pause(Schedule.objects.get(name="tests.sample_tasks.add").key, reason="mail is down")


# By name: the task's policy, and a function of the backlog's length that gives its columns.
CASES = {
    "no limit": ({}, lambda count: {}),
    "max_active": ({"max_active": 2}, lambda count: {}),
    "one key": (BY_KEY, lambda count: {}),
    "ten keys": (BY_KEY, lambda count: {"concurrency_key": key(quotient(count // 10))}),
    "ten keys in turn": (BY_KEY, lambda count: {"concurrency_key": key(modulo(10))}),
    "many keys": (BY_KEY, lambda count: {"concurrency_key": key(quotient(50))}),
    "a key each": (BY_KEY, lambda count: {"concurrency_key": key("n")}),
    "retries": ({"max_active": 2}, lambda count: {"attempt": modulo(30)}),
    "retries with keys": (
        BY_KEY,
        lambda count: {"attempt": modulo(3), "concurrency_key": key(quotient(count // 10))},
    ),
    "deferred": ({}, lambda count: {"due_at": earlier("r.due_at", -DAY), "priority": modulo(3)}),
    "paused": (BY_KEY, lambda count: {}),
    "unknown": (BY_KEY, lambda count: {"job": "'task:new'"}),
    "another queue": ({}, lambda count: {"queue": "'other'"}),
}


@pytest.mark.parametrize("has_statistics", [True, False], ids=["fresh", "stale"])
@pytest.mark.parametrize(
    "case",
    [
        name if name == "ten keys" else pytest.param(name, marks=pytest.mark.tier("matrix"))
        for name in CASES
    ],
)
def test_a_poll_costs_the_same_at_any_backlog(use_tasks, case, has_statistics):
    policy, columns = CASES[case]

    def cost(count):
        Run.objects.all()._raw_delete(connection.alias)
        use_tasks({"tests.sample_tasks.add": policy})
        tasks.echo.enqueue()
        Run.objects.update(state="succeeded", finished_at=timezone.now())
        copy_rows(Run.objects.all(), range(SHORT), {})
        analyze()
        other = backlog(use_tasks, policy, count, columns(count))
        if case == "paused":
            pause()
        if has_statistics:
            analyze()
        member = node(queues=("default",))
        costs = []
        with counting_reads() as rows:
            for _ in range(3):
                before = rows()
                poll(member)
                costs.append(rows() - before)
            assert Run.objects.get(pk=other).state == "claimed"
        # The first poll finds the long lines one by one, each at a fixed cost.
        return max(costs[1:] if case == "retries" else costs)

    short, long = cost(SHORT), cost(LONG)
    assert long <= 2 * short


@pytest.mark.parametrize("limit", [1, 3])
def test_each_of_ten_keys_runs_its_oldest_calls_up_to_its_limit(use_tasks, limit):
    columns = {"concurrency_key": key(quotient(200))}
    other = backlog(use_tasks, BY_KEY | {"max_active": limit}, SHORT, columns)
    ids = list(Run.objects.exclude(pk=other).order_by("pk").values_list("pk", flat=True))
    member = node()
    runs = {run.run_id: run for _ in range(3) for run in poll(member)}
    assert runs.keys() == {other, *(pk for place, pk in enumerate(ids) if place % 200 < limit)}

    member.finish(runs[ids[1_000]])
    assert [run.run_id for run in poll(member)] == [ids[1_000 + limit]]


def test_every_key_gets_its_turn_if_one_poll_cannot_visit_them_all(use_tasks):
    backlog(use_tasks, BY_KEY, SHORT, {"concurrency_key": key(quotient(50))})
    member = node()
    assert len([run for _ in range(8) for run in poll(member)]) == 41


def test_deferred_calls_hide_no_due_call_of_their_key_or_of_another(use_tasks):
    backlog(use_tasks, BY_KEY, 100, {})
    later = tasks.add.using(run_after=timezone.now() + timedelta(days=1), priority=-1)
    for number in [1] * 20 + list(range(2, 40)):
        later.enqueue(number)
    tasks.add.using(priority=-2).enqueue(1)
    tasks.add.using(priority=-2).enqueue(99)
    poll(node())
    keys = Run.objects.filter(state="claimed").values_list("concurrency_key", flat=True)
    assert sorted(keys) == ["", "c-0", "c-1", "c-99"]


def test_a_call_behind_the_backlog_of_another_queue_starts_and_so_does_the_next(use_tasks):
    backlog(use_tasks, {}, 2_500, {"queue": "'other'"})
    tasks.add.enqueue(1)
    member = node(queues=("default",))
    assert len([run for _ in range(4) for run in poll(member)]) == 2

    tasks.add.enqueue(2)
    assert len(poll(member)) == 1


def test_the_check_for_pending_work_is_not_quadratic(use_tasks):
    backlog(use_tasks, BY_KEY, SHORT, {"concurrency_key": key(quotient(200))})
    poll(node())
    analyze()
    assert Run.objects.queued_due().startable().count() == 0
    assert rows_read(lambda: pending_work(CONFIG)) < 100 * SHORT


def test_the_sweep_for_runs_of_dead_nodes_does_not_read_the_backlog(use_tasks):
    tasks.echo.enqueue()
    copy_rows(Run.objects.all(), range(SHORT), {"state": "'cancelled'"})
    analyze()
    backlog(use_tasks, {}, LONG, {})
    assert rows_read(lifecycle.recover) < SHORT


def test_keys_that_differ_only_in_case_or_accents_each_run_in_order(use_tasks):
    use_tasks({"tests.sample_tasks.add": BY_KEY})
    keys = ["a", "A", "a ", "é", "e", "z"]
    for name in keys:
        for _ in range(60):
            tasks.add.enqueue(name)
    ids = list(Run.objects.order_by("pk").values_list("pk", flat=True))
    member = node()
    for place in range(2):
        member.clock.ahead += 60
        runs = [run for _ in range(8) for run in poll(member)]
        assert sorted(run.run_id for run in runs) == ids[place::60]
        for run in runs:
            member.finish(run)


def test_a_key_that_a_page_cuts_off_fills_its_limit(use_tasks):
    use_tasks({"tests.sample_tasks.add": BY_KEY | {"max_active": 3}})
    for name, count in [("z", 200), ("a", LONG_LINE - 1), ("b", 3)]:
        for _ in range(count):
            tasks.add.enqueue(name)
    search = KeySearch(Line(0, Run.Trigger.TASK, Run.objects.latest("pk").schedule_id), Clock())
    found = Run.objects.filter(pk__in=search.next_ids(1, 3, SLOTS))
    assert Counter(run.concurrency_key for run in found) == {"c-a": 3, "c-b": 3, "c-z": 3}


def test_a_similar_key_is_reached_behind_a_backlog_of_short_calls(use_tasks):
    backlog(use_tasks, BY_KEY, 2_500, {"concurrency_key": "'c-a'"})
    tasks.add.enqueue("A")
    member = node()
    for _ in range(6):
        for run in poll(member):
            member.finish(run)
    assert Run.objects.latest("pk").state == "succeeded"
