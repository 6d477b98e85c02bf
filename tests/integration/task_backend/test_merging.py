"""Equal calls of a unique task are merged when one of them is claimed, and share its outcome."""

import threading
from datetime import timedelta

import pytest
from django.db import connections
from django.tasks import signals
from django.utils import timezone

from distcron_app import lifecycle
from distcron_app.database.connection import atomic
from distcron_app.lifecycle.claims import merging
from distcron_app.lifecycle.history.pruning import prune
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Node, Run
from distcron_app.task_backend import interruptions
from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.clock import days_ago
from tests.factories import make_node
from tests.integration.manual_retries import queue_retry
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def unique(use_tasks):
    use_tasks({"*": {"unique": True}})


@pytest.fixture
def finished():
    """Return the results for which ``task_finished`` was sent."""
    results = []

    def receive(task_result, **_):
        results.append(task_result)

    signals.task_finished.connect(receive)
    yield results
    signals.task_finished.disconnect(receive)


def claim(node=None, **options):
    queued = Run.objects.filter(state="queued").in_queue_order().values_list("pk", flat=True)
    tokens = {pk: new_owner_token() for pk in queued}
    return lifecycle.claim_queued(tokens, (node or make_node()).pk, **options).runs


def read(results):
    return [result.task.get_result(result.id) for result in results]


def statuses(results):
    return [result.status for result in read(results)]


@pytest.mark.every_database
@pytest.mark.parametrize("limit", [{}, {"max_active": 1}, {"max_active": 5}])
def test_equal_calls_run_once_and_each_gets_the_return_value(use_tasks, limit):
    use_tasks({"*": {"unique": True, **limit}})
    results = [tasks.add.enqueue(number % 2, b=10) for number in range(20)]

    assert len(run_due()) == 2
    assert [each.return_value for each in read(results)] == [10, 11] * 10
    assert [each.id for each in read(results)] == [each.id for each in results]


def test_a_merged_result_keeps_its_own_call():
    tasks.add.using(priority=5).enqueue(1, 2)
    merged = tasks.add.enqueue(a=1, b=2)
    run_due()
    merged.refresh()

    (stored,) = read([merged])
    assert (stored.args, stored.kwargs, stored.task.priority) == ([], {"a": 1, "b": 2}, 0)
    assert stored.enqueued_at == Run.objects.get(reason="merged").effective_at
    assert stored.finished_at == Run.objects.get(state="succeeded").finished_at
    assert (merged.return_value, merged.attempts) == (3, 1)


def test_a_merged_result_follows_the_run_through_a_failure_and_a_retry():
    results, node = [tasks.fail.enqueue() for _ in range(2)], make_node()
    runs = claim(node)
    assert statuses(results) == ["READY"] * 2
    lifecycle.start(runs, node.pk)
    assert statuses(results) == ["RUNNING"] * 2
    lifecycle.requeue_unstarted([runs[0]._replace(state="running")])

    run_due()
    assert read(results)[1].errors[0].exception_class is tasks.Declined
    assert Run.objects.failures().count() == 1
    queue_retry(runs[0].run_id)
    assert statuses(results) == ["READY"] * 2


def test_a_call_that_comes_after_the_claim_runs_again():
    tasks.add.enqueue(1)
    (first,) = claim()
    tasks.add.enqueue(1)
    assert claim() == ()  # Equal calls do not overlap.

    lifecycle.request_cancel([first.run_id], cause="by siti: a mistake")
    assert [run.result for run in run_due()] == [2]


def test_a_retry_serves_no_new_call(use_tasks):
    use_tasks({"*": {"unique": True, "max_attempts": 2}})
    tasks.fail.enqueue()
    run_due()
    Run.objects.update(due_at=timezone.now() - timedelta(minutes=1))
    tasks.fail.enqueue()

    run_due()
    assert sorted(Run.objects.values_list("attempt", flat=True)) == [1, 2]


def test_a_requeued_run_that_serves_others_is_not_merged():
    results = [tasks.add.enqueue(1), tasks.add.enqueue(1)]
    lifecycle.requeue_unstarted(claim())
    results.append(tasks.add.using(priority=10).enqueue(1))

    assert len(run_due()) == 2
    assert statuses(results) == ["SUCCESSFUL"] * 3


def test_a_requeued_run_serves_later_calls():
    tasks.add.enqueue(1)
    lifecycle.requeue_unstarted(claim())
    tasks.add.enqueue(1)
    assert len(run_due()) == 1


@pytest.mark.every_database
def test_merged_calls_are_kept_for_as_long_as_their_failed_run():
    results = [tasks.fail.enqueue() for _ in range(3)]
    run_due()
    Run.objects.update(finished_at=days_ago(31))
    prune()
    assert statuses(results) == ["FAILED"] * 3

    Run.objects.update(finished_at=days_ago(91))
    assert [prune().count, prune().count] == [1, 2]


@pytest.mark.every_database
@pytest.mark.parametrize("days", [30, 0])
def test_keep_succeeded_counts_runs_and_keeps_their_merged_calls(use_tasks, days):
    use_tasks({"*": {"unique": True, "keep_succeeded": 2, "keep_days": days}})
    results = [tasks.add.enqueue(number % 3) for number in range(11)]
    run_due()
    Run.objects.update(finished_at=days_ago(1))
    for _ in range(3):
        prune()
    assert statuses(results[1::3] + results[2::3]) == ["SUCCESSFUL"] * 7
    assert Run.objects.count() == 7


@pytest.mark.every_database
def test_a_deferred_call_is_not_served_early():
    later = tasks.add.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(1)
    results = [later, tasks.add.enqueue(1)]
    run_due()
    assert statuses(results) == ["READY", "SUCCESSFUL"]


def test_a_cancelled_call_stays_cancelled():
    results = [tasks.add.enqueue(1), tasks.add.enqueue(1)]
    lifecycle.request_cancel([Run.objects.latest("pk").pk], cause="by siti: a mistake")
    run_due()
    assert statuses(results) == ["SUCCESSFUL", "FAILED"]


@pytest.mark.databases("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_an_uncommitted_call_is_not_merged_and_delays_nothing():
    tasks.add.enqueue(1)
    enqueued, claimed = threading.Event(), threading.Event()

    def request():
        with atomic():
            tasks.add.enqueue(1)
            enqueued.set()
            claimed.wait(30)
        connections.close_all()

    thread = threading.Thread(target=request)
    thread.start()
    assert enqueued.wait(30)
    try:
        assert len(run_due()) == 1
    finally:
        claimed.set()
        thread.join()
    assert len(run_due()) == 1


def test_calls_beyond_the_limit_of_one_claim_get_a_later_run(monkeypatch):
    monkeypatch.setattr(merging, "MAX_MERGED", 3)
    results = [tasks.add.enqueue(1) for _ in range(8)]
    assert len(run_due()) == 2
    assert set(statuses(results)) == {"SUCCESSFUL"}


def test_equal_successors_are_merged_and_do_not_end_the_succession(use_tasks):
    use_tasks({"*": {"unique": True, "max_active": 1}})
    for number in (1, 1, 2, 2, 3):
        tasks.add.enqueue(number)
    behind = list(Run.objects.order_by("pk").values_list("pk", flat=True))[1:]

    assert [run.schedule.arguments["a"] for run in claim(successors=behind)] == [1, 2, 3]
    assert Run.objects.filter(reason="merged").count() == 2


def test_task_finished_is_sent_for_every_caller(finished):
    results = [tasks.add.enqueue(1) for _ in range(3)]
    run_due()
    assert [(each.id, each.return_value) for each in finished] == [(each.id, 2) for each in results]


@pytest.mark.django_db(transaction=True)
def test_task_finished_is_sent_for_every_caller_of_a_lost_run(finished):
    results, node = [tasks.add.enqueue(1) for _ in range(3)], make_node()
    lifecycle.start(claim(node), node.pk)
    Node.objects.update(state="dead")
    lifecycle.recover()
    interruptions.wait()
    assert [(each.id, each.status) for each in finished] == [(e.id, "FAILED") for e in results]


def test_the_digest_confirms_no_guessed_argument(settings):
    tasks.log_in.enqueue("siti", "secret")
    settings.SECRET_KEY = "a key that a reader does not have"
    tasks.log_in.enqueue("siti", "secret")
    assert Run.objects.values("concurrency_key", "call_digest").order_by().distinct().count() == 2


def test_the_tasks_page_shows_unique_instead_of_the_limit_that_it_implies(admin_client):
    tasks.add.enqueue(1)
    page = admin_client.get(Run.objects.get().schedule.get_absolute_url()).text
    assert "<code>unique=True</code>" in page
    shown = "\n".join(ctl("show", "tests.sample_tasks.add").lines)
    assert "unique=True" in shown
    assert "active runs" not in shown
    assert "successful runs to keep: unlimited" in shown


def test_every_page_counts_a_claimed_call_as_waiting(admin_client):
    node = make_node()
    for number in range(3):
        tasks.add.enqueue(number)
    lifecycle.start(claim(node)[:1], node.pk)

    overview = admin_client.get("/cron/").text
    assert "Queued runs: 2" in overview
    assert "Running now: 1" in overview
    assert (
        "Cancel waiting runs…"
        in admin_client.get(Run.objects.first().schedule.get_absolute_url()).text
    )


def test_the_pages_of_both_runs_say_so(admin_client):
    for _ in range(3):
        tasks.add.enqueue(1)
    (server,), merged = run_due(), Run.objects.latest("pk")

    page = admin_client.get(merged.get_absolute_url()).text
    assert f"Merged into run {server.pk}, an equal call." in page
    assert f'href="{server.get_absolute_url()}"' in page
    assert "2 equal calls were merged" in admin_client.get(server.get_absolute_url()).text
    assert f"Merged into run {server.pk}" in ctl("show", str(merged.pk)).out
    assert ctl("show", str(merged.pk), "--json").data["run"]["served_by"] == server.pk
