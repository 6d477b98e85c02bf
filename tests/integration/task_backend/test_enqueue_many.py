"""``enqueue_many()``, and the prepared statement of a connection that enqueues often."""

from datetime import UTC, datetime

import pytest
from django.db import DatabaseError, connection
from django.tasks import signals

from distcron_app.database.bulk import MAX_ROWS
from distcron_app.database.connection import atomic
from distcron_app.jobs.task_calls import CALL
from distcron_app.models import Run
from distcron_app.task_backend import Backend, enqueue_many
from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.factories import make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
LATER = datetime(2090, 1, 1, tzinfo=UTC)


class Doubling(Backend):
    def enqueue(self, task, args, kwargs):
        return super().enqueue(task, [2 * each for each in args], kwargs)


def stored_rows():
    """Return the distinct rows of the runs, without the values that differ between equal calls."""
    rows = []
    for row in Run.objects.values():
        del row["id"], row["effective_at"], row["arguments"][CALL]["id"]
        row["due_at"] = row["due_at"] == LATER
        if row not in rows:
            rows.append(row)
    return rows


@pytest.mark.every_database
def test_calls_run_in_order_and_have_their_own_results():
    results = enqueue_many(tasks.add, iter([(1,), [2, 3], {"a": "100% \\ \0", "b": "'\"ж"}]))

    assert [run.arguments[CALL]["id"] for run in run_due()] == [each.id for each in results]
    values = [tasks.add.get_result(each.id).return_value for each in results]
    assert values == [2, 5, "100% \\ \0'\"ж"]


@pytest.mark.every_database
@pytest.mark.parametrize("run_after", [None, LATER])
def test_runs_equal_those_of_enqueue(use_tasks, settings, run_after):
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "staging"}
    make_schedule(environments="production")
    use_tasks({"*.add": {"unique": True, "delivery": "at_least_once"}})
    task = tasks.add.using(priority=5, queue_name="mail", run_after=run_after)
    enqueue_many(task, [(7,), (7,)])
    task.enqueue(7)

    (row,) = stored_rows()
    assert (row["requested_in"], row["due_at"]) == ("staging", bool(run_after))


@pytest.mark.parametrize(
    ("calls", "text"),
    [
        ("ab", "calls is of type str"),
        ({"a": 1}, "calls is of type dict"),
        (7, "calls is of type int"),
        ([(1,), "ab"], r"calls\[1\] is of type str"),
        ([7], r"calls\[0\] is of type int"),
        ([{1: 2}], "dictionary of argument names"),
        ([(1,), (object(),)], "'a' must be JSON"),
    ],
)
def test_bad_input_is_refused_without_a_query(django_assert_num_queries, calls, text):
    with django_assert_num_queries(0), pytest.raises(TypeError, match=text):
        enqueue_many(tasks.add, calls)


def test_function_is_not_a_task():
    with pytest.raises(TypeError, match="needs a task"):
        enqueue_many(tasks.add.func, [(1,)])


def test_no_calls_make_no_query(django_assert_num_queries):
    with django_assert_num_queries(0):
        assert enqueue_many(tasks.add, []) == []


@pytest.mark.every_database
def test_failure_of_a_later_statement_stores_no_call():
    tasks.add.enqueue(0)
    inserts = []

    def fail_second_insert(execute, sql, *arguments):
        if sql.startswith("INSERT"):
            inserts.append(sql)
            if len(inserts) == 2:
                raise DatabaseError("The disk is full.")
        return execute(sql, *arguments)

    with connection.execute_wrapper(fail_second_insert), pytest.raises(DatabaseError):
        enqueue_many(tasks.add, zip(range(MAX_ROWS + 1)))
    assert Run.objects.count() == 1


@pytest.mark.databases("mysql")
def test_calls_may_exceed_the_limit_of_a_statement():
    enqueue_many(tasks.identity, [("ж" * 490_000,)] * 3)
    assert Run.objects.count() == 3


def test_failing_receiver_gets_every_call_and_loses_none():
    seen = []

    def receive(task_result, **_arguments):
        seen.append(task_result.args)
        raise ZeroDivisionError

    signals.task_enqueued.connect(receive)
    try:
        with pytest.raises(ZeroDivisionError):
            enqueue_many(tasks.add, [(1,), (2,)])
    finally:
        signals.task_enqueued.disconnect(receive)
    assert (seen, Run.objects.count()) == ([[1], [2]], 2)


@pytest.mark.parametrize(
    ("backend", "args"),
    [("distcron_app.testing.DummyBackend", [[1], [2]]), (f"{__name__}.Doubling", [[2], [4]])],
)
def test_another_enqueue_method_is_called_in_a_loop(use_tasks, backend, args):
    use_tasks(BACKEND=backend)
    assert [each.args for each in enqueue_many(tasks.add, [(1,), (2,)])] == args


def query(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None


@pytest.mark.databases("postgresql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("run_after", [None, LATER])
def test_frequent_enqueue_is_prepared_until_a_reset(settings, request, run_after):
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "staging"}
    make_schedule(environments="production")
    task = tasks.identity.using(run_after=run_after)
    task.enqueue("100% '$1'")
    connection.close()
    request.addfinalizer(connection.close)

    def prepared_after(count):
        for _ in range(count):
            task.enqueue("100% '$1'")
        return len(query("SELECT name FROM pg_prepared_statements"))

    assert (prepared_after(5), prepared_after(7)) == (0, 1)
    query("DEALLOCATE ALL")
    with atomic():
        assert prepared_after(1) == 0
    assert prepared_after(7) == 0
    assert (Run.objects.count(), len(stored_rows())) == (21, 1)
