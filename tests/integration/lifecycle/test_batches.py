"""Claims, starts and finishes write a whole batch at once, with each row's own values."""

import contextlib
import json
import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.db import connection, models, transaction
from django.test.utils import CaptureQueriesContext

from distcron_app import lifecycle
from distcron_app.database.instants import Microseconds
from distcron_app.lifecycle import ClaimedRun, Failure
from distcron_app.locks.base import new_owner_token
from distcron_app.models import ChainLink, Node, Run, RunOutput, Schedule, ScopeLock
from distcron_app.models.scopes import SCOPE_BUCKETS
from distcron_app.scheduler.due.queries import ScheduleFilter, due_in_shard
from tests.factories import make_node, make_run
from tests.integration.lifecycle.fixtures import decide_portably, due_schedule, report
from tests.services import wait_for

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

TEXT = "100% %s 'a' \"b\" \\ \N{PARTY POPPER}"


@pytest.fixture
def node() -> Node:
    node = make_node()
    Node.objects.update(expires_at=node.expires_at + timedelta(hours=1))
    return node


def due_schedules(count: int, **values: Any) -> list[Schedule]:
    """Return schedules that differ in their scheduled time, arguments and fencing token."""
    first = due_schedule(**values)
    fields = {each.attname: getattr(first, each.attname) for each in first._meta.concrete_fields}
    differences = (
        {
            "id": None,
            "key": f"{first.key}-{number}",
            "arguments": {TEXT: number},
            "fencing_token": number,
            "next_run_at": first.next_run_at - timedelta(microseconds=number),
        }
        for number in range(count)
    )
    models.QuerySet(Schedule).bulk_create(Schedule(**fields | each) for each in differences)
    return list(Schedule.objects.filter(pk__gt=first.pk).order_by("pk"))


def claim_all(schedules: list[Schedule], node: Node) -> list[ClaimedRun]:
    runs = lifecycle.claim([decide_portably(each) for each in schedules], node.pk).runs
    return sorted(runs, key=lambda run: run.schedule.schedule_id)


def running(count: int, node: Node) -> list[ClaimedRun]:
    runs = claim_all(due_schedules(count, delivery="at_least_once"), node)
    lifecycle.start(runs, node.pk)
    return runs


def session_status(name: str) -> int:
    with connection.cursor() as cursor:
        cursor.execute("SHOW SESSION STATUS LIKE %s", [name])
        return int(cursor.fetchone()[1])


@contextlib.contextmanager
def counting(counts: list[int]) -> Iterator[None]:
    """Append the number of statements. MySQL counts them, since its driver may split a call."""
    if connection.vendor == "mysql":
        before = session_status("Questions")
        yield
        counts.append(session_status("Questions") - before)
    else:
        with CaptureQueriesContext(connection) as queries:
            yield
        counts.append(len(queries))


@pytest.mark.tier("ci")
@pytest.mark.parametrize("overlap", ["skip", "replace"])
def test_statement_count_does_not_depend_on_the_batch_size(node: Node, overlap: str) -> None:
    def count_statements(size: int) -> list[int]:
        schedules = due_schedules(size, delivery="at_most_once", overlap=overlap, max_attempts=2)
        counts: list[int] = []
        with counting(counts):
            runs = claim_all(schedules, node)
        with counting(counts):
            assert len(lifecycle.start(runs, node.pk)) == size
        failure = Failure(exceptions=("builtins.Exception",), retry_seconds=0)
        reports = [report(run, "failed", reason="error", failure=failure) for run in runs]
        with counting(counts):
            retried = lifecycle.finish(reports).retried
        Run.objects.update(due_at=schedules[0].next_run_at)
        with counting(counts):
            again = lifecycle.claim_queued({pk: new_owner_token() for pk in retried}, node.pk).runs
            lifecycle.start(again, node.pk)
        reports = [report(run, result=run.run_id, output="done") for run in again]
        with counting(counts):
            assert len(lifecycle.finish(reports).accepted) == size
        return counts

    count_statements(1)  # A new connection first inspects the server.
    assert count_statements(25) == count_statements(70)


@pytest.mark.databases("postgresql")
@pytest.mark.parametrize("has_keys", [False, True])
def test_chained_runs_take_a_fixed_number_of_statements(node: Node, has_keys: bool) -> None:
    def count_statements(size: int) -> list[int]:
        parents, followers = due_schedules(size), due_schedules(size)
        if has_keys:
            models.QuerySet(Schedule).filter(pk__gt=parents[-1].pk).update(
                concurrency_key=models.F("key")
            )
        ChainLink.objects.bulk_create(
            ChainLink(schedule=parent, follower=follower)
            for parent, follower in zip(parents, followers, strict=True)
        )
        runs = claim_all(parents, node)
        lifecycle.start(runs, node.pk)
        reports = [report(run, result={TEXT: run.run_id}) for run in runs]
        counts: list[int] = []
        with counting(counts):
            lifecycle.finish(reports)
        queued = Run.objects.filter(state="queued").order_by("pk")
        tokens = {run.pk: new_owner_token() for run in queued}
        with counting(counts):
            chained = lifecycle.claim_queued(tokens, node.pk).runs
        assert [
            (run.schedule.schedule_id, run.schedule.arguments, run.parent and run.parent.result)
            for run in chained
        ] == [
            (follower.pk, follower.arguments, {TEXT: parent.run_id})
            for follower, parent in zip(followers, runs, strict=True)
        ]
        return counts

    ScopeLock.objects.bulk_create(map(ScopeLock, range(SCOPE_BUCKETS)), ignore_conflicts=True)
    assert count_statements(25) == count_statements(210)


def test_jittered_runs_are_decided_in_a_fixed_number_of_statements(node: Node) -> None:
    def count_statements(size: int) -> list[int]:
        schedules = due_schedules(3 * size, overlap="queue_one")
        paused, busy = schedules[:size], schedules[size : 2 * size]
        claim_all(busy, node)
        Schedule.objects.filter(pk__in=[each.pk for each in paused]).update(state="paused")
        runs = [
            make_run(each, state="queued", scheduled_at=at - timedelta(hours=1), due_at=at)
            for each in schedules
            if (at := each.next_run_at)
        ]
        counts: list[int] = []
        with counting(counts):
            lifecycle.claim_queued({run.pk: new_owner_token() for run in runs}, node.pk)
        stored = Run.objects.filter(pk__in=[run.pk for run in runs]).order_by("pk")
        assert [(run.state, run.reason, bool(run.details), run.is_final) for run in stored] == [
            *[("skipped", "paused", False, True)] * size,
            *[("queued", "overlap", True, False)] * size,
            *[("claimed", "", False, False)] * size,
        ]
        assert stored.filter(details__isnull=True, finished_at__isnull=False).count() == size
        return counts

    count_statements(1)  # A new connection first inspects the server.
    assert count_statements(2) == count_statements(5)


@pytest.fixture
def few_variables() -> Iterator[None]:
    """Apply the variable limit of SQLite before 3.32."""
    with contextlib.ExitStack() as stack:
        if connection.vendor == "sqlite":
            set_limit, name = connection.connection.setlimit, sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER
            stack.callback(set_limit, name, set_limit(name, 999))
        yield


@pytest.mark.tier("ci")
@pytest.mark.databases("mysql", "sqlite")
@pytest.mark.usefixtures("few_variables")
def test_each_row_of_a_large_batch_gets_its_own_values(node: Node) -> None:
    schedules = due_schedules(1_010, delivery="at_most_once")
    outcomes: list[dict[str, Any]] = [
        {"state": "succeeded", "result": None, "error": ""},
        {"state": "succeeded", "result": 1, "error": ""},
        {"state": "succeeded", "result": {TEXT: [True]}, "error": ""},
        {"state": "succeeded", "result": "null", "error": ""},
        {"state": "failed", "result": None, "error": TEXT},
    ] * 202

    runs = claim_all(schedules, node)
    lifecycle.start(runs, node.pk)
    lifecycle.finish([report(run, **each) for run, each in zip(runs, outcomes, strict=True)])

    stored = Run.objects.order_by("schedule_id")
    assert list(stored.values("state", "result", "error")) == outcomes
    assert stored.filter(result__isnull=True).count() == 404
    assert list(stored.values_list("pk", "scheduled_at", "fencing_token", "arguments")) == [
        (run.run_id, each.next_run_at, each.fencing_token + 1, each.arguments)
        for run, each in zip(runs, schedules, strict=True)
    ]
    assert list(stored.values_list("schedule__next_run_at", "schedule__fencing_token")) == [
        (each.next_run_at + timedelta(minutes=1), each.fencing_token + 1) for each in schedules
    ]


def test_stale_tokens_reject_only_their_own_outcome(node: Node) -> None:
    first, second, third = running(3, node)
    result = lifecycle.finish(
        [report(first, fencing_token=99), report(second), report(third, owner_token="other")]
    )
    assert (result.accepted, result.rejected) == ({second.run_id}, {first.run_id, third.run_id})
    assert Run.objects.get(state="succeeded").pk == second.run_id


def nested(depth: int) -> Any:
    return json.loads("[" * depth + "1" + "]" * depth)


@pytest.mark.parametrize(
    "finish",
    [
        lifecycle.finish,
        lambda reports: [lifecycle.finish([each]) for each in reports],
        lambda reports: [lifecycle.finish_in_transaction(each) for each in reports],
    ],
    ids=["batch", "alone", "transactional"],
)
def test_a_result_that_the_database_refuses_is_stored_as_its_repr(node, finish) -> None:
    results = [nested(31), nested(32), nested(100), nested(101), 10**400]
    refused = {"MariaDB": {1, 2, 3}, "MySQL": {3, 4}}.get(connection.display_name, set())
    runs = running(len(results), node)

    finish([report(run, result=each) for run, each in zip(runs, results, strict=True)])

    for index, run in enumerate(Run.objects.order_by("schedule_id")):
        assert run.state == "succeeded"
        assert list(run.result) == ["repr"] if index in refused else run.result == results[index]
        if finish is lifecycle.finish:
            assert run.details == ({"caveats": ["result_cut"]} if index in refused else None)


@pytest.mark.tier("ci")
@pytest.mark.databases("mysql")
def test_a_batch_may_exceed_max_allowed_packet(node: Node) -> None:
    """Once escaped, the results and the outputs are each larger than MariaDB's 16 MiB."""
    text = "'" * 65_000
    runs = running(140, node)
    result = lifecycle.finish([report(run, result=[run.run_id, text], output=text) for run in runs])
    assert len(result.accepted) == RunOutput.objects.count() == 140
    last = Run.objects.get(pk=runs[-1].run_id)
    assert (last.result, last.text.output) == ([last.pk, text], text)


@pytest.fixture(params=["READ COMMITTED", "REPEATABLE READ"])
def isolation_level(request: pytest.FixtureRequest) -> Iterator[None]:
    with connection.cursor() as cursor:
        cursor.execute(f"SET SESSION TRANSACTION ISOLATION LEVEL {request.param}")
        cursor.execute("SET SESSION innodb_lock_wait_timeout = 5")
    yield
    connection.close()


@contextlib.contextmanager
def locked_elsewhere(table: str, pk: int) -> Iterator[None]:
    with contextlib.closing(connection.copy()) as other, other.cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute(f"SELECT id FROM {table} WHERE id = %s FOR UPDATE", [pk])
        yield


@pytest.mark.databases("mysql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("isolation_level")
def test_a_batch_of_almost_all_rows_does_not_wait_for_a_locked_one(node: Node) -> None:
    schedules = due_schedules(40, delivery="at_most_once")
    with locked_elsewhere("distcron_schedule", schedules[20].pk):
        runs = claim_all(schedules, node)
    with locked_elsewhere("distcron_run", runs.pop(10).run_id):
        assert len(lifecycle.start(runs, node.pk)) == 38
        assert len(lifecycle.finish([report(run) for run in runs]).accepted) == 38


@pytest.mark.databases("mysql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("isolation_level")
def test_a_claim_sees_the_run_of_the_previous_lock_holder(node: Node) -> None:
    schedule = due_schedule()
    manual = lifecycle.queue_manual(schedule, by="ada")

    def claim_manual() -> None:
        with contextlib.closing(connection):
            lifecycle.claim_queued({manual.pk: new_owner_token()}, node.pk)

    def overtake(execute: Any, sql: str, *args: Any) -> Any:
        if "SKIP LOCKED" in sql:
            with ThreadPoolExecutor() as pool:
                pool.submit(claim_manual).result()
        return execute(sql, *args)

    with connection.execute_wrapper(overtake):
        assert lifecycle.claim([decide_portably(schedule)], node.pk).runs == ()
    states = dict(Run.objects.values_list("trigger", "state"))
    assert states == {Run.Trigger.MANUAL: "claimed", Run.Trigger.TIMETABLE: "queued"}


@pytest.mark.databases("mysql")
def test_a_poll_does_not_join_the_calendars() -> None:
    """With a hash join, MySQL sorts the whole backlog to return its first rows."""
    query = due_in_shard(ScheduleFilter((), (), (), 0.0), 0, 2).queryset.query
    assert "JOIN" not in str(query)


@pytest.mark.parametrize("microsecond", [0, 80, 999_999])
def test_scheduled_times_are_polled_to_the_microsecond(microsecond: int) -> None:
    due_schedule()
    Schedule.objects.update(next_run_at=datetime(2027, 1, 15, 8, 0, 0, microsecond, UTC))
    polled = Schedule.objects.values_list(Microseconds("next_run_at"), flat=True).get()
    assert polled == 1_800_000_000_000_000 + microsecond


@pytest.mark.django_db(transaction=True)
@pytest.mark.databases("postgresql")
def test_reading_back_a_success_waits_for_the_open_commit(node: Node) -> None:
    (run,) = running(1, node)

    def read_back() -> bool:
        with contextlib.closing(connection):
            return lifecycle.has_succeeded(run.run_id, run.fencing_token, run.owner_token)

    def is_waiting() -> int:
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))"
            )
            return cursor.rowcount

    with ThreadPoolExecutor(1) as executor, transaction.atomic():
        assert lifecycle.finish_in_transaction(report(run))
        answer = executor.submit(read_back)
        wait_for(lambda: answer.done() or is_waiting())
    assert answer.result()


def test_a_run_that_was_postponed_after_the_poll_is_not_claimed(node: Node) -> None:
    due, later = (
        make_run(state="queued", due_at=datetime.now(UTC) + timedelta(hours=hours))
        for hours in (-1, 1)
    )
    claimed = lifecycle.claim_queued({run.pk: new_owner_token() for run in (due, later)}, node.pk)
    assert [run.run_id for run in claimed.runs] == [due.pk]
