"""Publishing runs to Celery and consuming them."""

import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import pytest
from celery import Celery
from celery.exceptions import Retry
from django.contrib.auth.models import Group
from django.core.exceptions import ValidationError
from django.db import OperationalError, connection
from django.test import Client

from distcron_app import job, lifecycle, tasks
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.errors import BrokerAway, NotYet
from distcron_app.lifecycle import celery_dispatch
from distcron_app.lifecycle.celery_dispatch import start_if_ready
from distcron_app.lifecycle.nodes import SINGLE_SHARD
from distcron_app.lifecycle.repairs.recovery import cancel_orphans
from distcron_app.locks.base import schedule_lock_name
from distcron_app.locks.levels import get_level
from distcron_app.models import Node, Run, RunOutput, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.scheduler.celery.broker import TASK_NAME, Broker, Sender
from distcron_app.scheduler.celery.consumer import Consumer, Delivery
from distcron_app.scheduler.celery.publisher import CeleryPublisher
from distcron_app.workers.output import capture
from tests.capture import uninstall_capture
from tests.celery_apps import forget_celery_apps
from tests.factories import make_node, make_run, make_schedule
from tests.services import wait_for
from tests.services.redis import valkey_server

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("own_registry")]

QUEUE = "reports"
SECONDS = 60.0


class RecordingLog:
    """Records the names of logged events."""

    def __init__(self) -> None:
        self.events: list[str] = []

    def __call__(self, event: str, **fields: Any) -> None:
        self.events.append(event)

    def each(self, event: str, items: Any, fields: Callable[[Any], dict[str, Any]]) -> None:
        self.events += [event for _item in items]


@pytest.fixture(autouse=True)
def _settings(settings: Any, tmp_path: Path) -> None:
    settings.DISTCRON = {
        "CELERY_QUEUES": [QUEUE],
        "LOCK_BACKEND": "file",
        "LOCK_DIRECTORY": str(tmp_path),
        "NODE_NAME": "web-1",
        "HEARTBEAT_SECONDS": 0.2,
        "POLL_SECONDS": 0.1,
        "NODE_LEASE_SECONDS": 120,
        "LOCK_TTL_SECONDS": 120,
    }


@pytest.fixture
def consumer(monkeypatch: pytest.MonkeyPatch) -> Iterator[Consumer]:
    for interval in ("_POLL_SECONDS", "_CANCELLATION_POLL_SECONDS"):
        monkeypatch.setattr(f"distcron_app.scheduler.celery.consumer.{interval}", 0.05)
    member = Consumer(log=RecordingLog())
    member.start()
    yield member
    member.stop()
    uninstall_capture()


def dispatched(**values: Any) -> Run:
    """Return a run that a node has claimed and dispatched."""
    schedule = make_schedule(queue=QUEUE, **values)
    return make_run(
        schedule=schedule, state="claimed", queue=QUEUE, claimed_at=database_now(), fencing_token=3
    )


def execute(consumer: Consumer, run: Run) -> str:
    return consumer.execute(run.pk, run.owner_token)


def test_a_ticket_lets_a_process_of_celery_execute_the_run_once(consumer: Consumer) -> None:
    capture.install()  # again, as pytest has changed the streams since
    run = dispatched(job="tests.echo", arguments={"text": "hello"})
    assert execute(consumer, run) == "succeeded"
    run.refresh_from_db()
    assert (run.state, run.result, run.attempt) == ("succeeded", "hello", 1)
    assert run.node is not None
    assert (run.node.is_celery, run.node.name, run.node.queues) == (True, "web-1/celery", [QUEUE])
    assert RunOutput.objects.get(run=run).output == "hello\n"
    assert execute(consumer, run) == ""
    assert Run.objects.get(pk=run.pk).attempt == 1


@pytest.mark.parametrize("is_recovered", [False, True])
def test_a_job_does_not_begin_if_the_process_was_declared_dead_during_its_start(
    consumer: Consumer, monkeypatch: pytest.MonkeyPatch, is_recovered: bool
) -> None:
    def start(delivery, node_id, levels, real=Delivery.start):
        started = real(delivery, node_id, levels)
        Node.objects.filter(pk=node_id).update(state=Node.State.DEAD)
        if is_recovered:
            lifecycle.recover()
        wait_for(lambda: consumer._session.node_id != node_id, SECONDS)
        return started

    monkeypatch.setattr(Delivery, "start", start)
    run = dispatched(job="tests.echo", arguments={"text": "hello"})
    assert execute(consumer, run) == ""
    run.refresh_from_db()
    assert (run.state, run.attempt, run.result) == ("queued", 0, None)


def test_a_ticket_of_an_earlier_claim_counts_no_more(consumer: Consumer) -> None:
    run = dispatched()
    assert consumer.execute(run.pk, "another") == ""
    assert Run.objects.get(pk=run.pk).state == "claimed"


@pytest.mark.every_database
def test_one_query_reads_a_dispatched_run_as_a_node_would(django_assert_num_queries: Any) -> None:
    run = dispatched(job="tests.echo", arguments={"text": "hello"}, run_timeout_seconds=7)
    node = make_node()
    Run.objects.filter(pk=run.pk).update(
        node=node, trigger="manual", scheduled_at=None, nominal_at=run.due_at - timedelta(days=1)
    )
    with django_assert_num_queries(1):
        claim, _row = celery_dispatch.read_dispatched(run.pk, run.owner_token)
    assert [claim] == lifecycle.committed_claims([run.owner_token], node.pk)


@pytest.mark.every_database
def test_starting_a_dispatched_run_replaces_its_token() -> None:
    run, node = dispatched(), make_node()
    claim, _row = celery_dispatch.read_dispatched(run.pk, run.owner_token)
    assert claim is not None
    assert lifecycle.start([claim], node.pk, new_token="first")
    assert not lifecycle.start([claim], node.pk, new_token="second")
    run.refresh_from_db()
    assert (run.state, run.attempt, run.owner_token) == ("running", 1, "first")


def on_database_thread(consumer: Consumer, wrapper: Callable[..., Any]) -> None:
    consumer._retry_on_db_error(lambda: connection.execute_wrappers.append(wrapper))


@pytest.mark.databases("postgresql")
@pytest.mark.parametrize("environments", ["", "*", "production"])
def test_a_run_takes_two_statements_and_no_transaction(
    consumer: Consumer, settings: Any, environments: str
) -> None:
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "production"}
    job(name="test.quiet")(lambda: {"rows": 3})
    execute(consumer, dispatched(job="test.quiet"))  # prepares them
    run, statements = dispatched(job="test.quiet", environments=environments), []

    def record(execute, sql, *arguments):
        statements.append((sql.split("; ")[-1].split()[0], connection.in_atomic_block))
        return execute(sql, *arguments)

    on_database_thread(consumer, record)
    assert execute(consumer, run) == "succeeded"
    assert statements == [("EXECUTE", False)] * 2
    assert Run.objects.get(pk=run.pk).result == {"rows": 3}


@pytest.mark.databases("postgresql")
def test_one_statement_starts_a_run_as_the_read_and_the_start_would() -> None:
    run, node = dispatched(job="tests.echo", arguments={"text": "hello"}), make_node()
    message = run.pk, run.owner_token
    claim, _row = start_if_ready(*message, node.pk, "new", ["tests.echo"], ["standard"])
    assert [claim] == lifecycle.committed_claims(["new"], node.pk)
    assert (claim.state, claim.attempt_number) == ("running", 1)
    assert start_if_ready(*message, node.pk, "other", ["tests.echo"], ["standard"]) is None


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.parametrize(
    ("environments", "requested_in", "state"),
    [
        ("staging production", None, "succeeded"),
        ("staging", "production", "succeeded"),
        ("staging", None, ""),
        ("", "staging", ""),
        ("*", "", ""),
    ],
)
def test_a_run_starts_only_in_its_environment(
    consumer: Consumer, settings: Any, environments: str, requested_in: str | None, state: str
) -> None:
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "production"}
    run = dispatched(environments=environments)
    Run.objects.update(requested_in=requested_in)
    assert execute(consumer, run) == state
    assert Run.objects.get().state == (state or "claimed")


@pytest.mark.every_database
def test_a_job_that_this_worker_lacks_does_not_start(consumer: Consumer) -> None:
    run = dispatched()
    Run.objects.update(job="tests")
    with pytest.raises(NotYet, match="'tests' is not registered"):
        execute(consumer, run)
    assert Run.objects.get().state == "claimed"


@pytest.mark.every_database
def test_a_run_whose_new_arguments_this_worker_refuses_waits_for_a_while(
    consumer: Consumer,
) -> None:
    run, new = dispatched(), {"limit": 50}
    Run.objects.update(arguments=new)
    Schedule.objects.all()._write(arguments=new, defined_in="shop.jobs:1")
    with pytest.raises(NotYet, match="refuses the arguments"):
        execute(consumer, run)

    Schedule.objects.all()._write(updated_at=database_now() - timedelta(minutes=6))
    execute(consumer, run)
    assert Run.objects.get().reason == "invalid_arguments"


@pytest.mark.databases("postgresql")
@pytest.mark.parametrize("lost_reply", [1, 2, 3, 4])
def test_a_run_is_executed_once_if_a_reply_is_lost(consumer: Consumer, lost_reply: int) -> None:
    calls, replies = [], itertools.count(1)
    job(name="test.count")(lambda: calls.append(1))
    run = dispatched(job="test.count")

    def lose(execute, *arguments):
        result = execute(*arguments)
        if next(replies) == lost_reply:
            raise OperationalError("server closed the connection unexpectedly")
        return result

    on_database_thread(consumer, lose)
    assert execute(consumer, run) == "succeeded"
    run.refresh_from_db()
    assert (run.state, run.attempt, calls) == ("succeeded", 1, [1])
    assert get_level().backend.inspect([schedule_lock_name(run.schedule_id)]) == {}


@pytest.mark.databases("postgresql")
def test_a_start_that_commits_after_its_connection_broke_is_noticed(consumer: Consumer) -> None:
    run, prepared, unanswered = dispatched(), [], []
    blocked = "SELECT 1 FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))"

    def break_first(execute, sql, params, *arguments):
        if unanswered:
            return execute(sql, params, *arguments)
        if sql.startswith("PREPARE"):
            return prepared.append(sql)
        other = connection.get_new_connection(connection.get_connection_params())
        other.cursor().execute(prepared.pop())
        other.cursor().execute(sql, params)
        unanswered.append(other)
        raise OperationalError("server closed the connection unexpectedly")

    on_database_thread(consumer, break_first)
    with ThreadPoolExecutor(1) as pool:
        state = pool.submit(execute, consumer, run)
        wait_for(lambda: unanswered, SECONDS, "the first start")
        with unanswered[0] as other:
            wait_for(lambda: other.execute(blocked).fetchone(), SECONDS, "the second start")
        assert state.result(SECONDS) == "succeeded"
        pool.submit(lambda: connection.close())
    assert Run.objects.get().attempt == 1


@pytest.mark.every_database
def test_a_run_without_a_schedule_does_not_start(consumer: Consumer) -> None:
    run = dispatched()
    Schedule.objects.filter(pk=run.schedule_id).delete()
    with pytest.raises(NotYet, match="schedule was deleted"):
        execute(consumer, run)


def test_a_failure_is_queued_again_by_the_policy_of_its_schedule(consumer: Consumer) -> None:
    run = dispatched(job="tests.fail", max_attempts=2)
    assert execute(consumer, run) == "failed"
    run.refresh_from_db()
    assert (run.state, run.reason, run.owner_token) == ("queued", "retry", "")


def test_a_user_stops_a_job(consumer: Consumer) -> None:
    run = dispatched(job="tests.cooperative")
    thread = _execute_in_thread(consumer, run)
    lifecycle.request_cancel([run.pk], cause="by siti: wrong data")
    thread.join(SECONDS)
    run.refresh_from_db()
    assert (run.state, run.reason) == ("cancelled", "cancelled")
    assert "by siti: wrong data" in run.error


@pytest.mark.tier("ci")
def test_a_limit_stops_a_job(consumer: Consumer) -> None:
    run = dispatched(job="tests.cooperative", run_timeout_seconds=1)
    assert execute(consumer, run) == "failed"
    run.refresh_from_db()
    assert run.reason == "timeout"
    assert run.over_limit_at is not None


def _execute_in_thread(consumer: Consumer, run: Run) -> threading.Thread:
    """Execute the run in a thread; return it once the database has the job's progress."""

    def work() -> None:
        execute(consumer, run)
        connection.close()

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    with_progress = Run.objects.filter(pk=run.pk, progress_percent=1)
    wait_for(with_progress.exists, SECONDS, "the progress of the job")
    return thread


@pytest.mark.databases("postgresql", "mysql")
def test_without_its_lock_a_strict_schedule_waits(consumer: Consumer) -> None:
    run = dispatched(lock_level="critical")
    backend = get_level("critical").backend
    name = schedule_lock_name(run.schedule_id or 0)
    held = backend.acquire({name: "another"}, 60_000)
    with pytest.raises(NotYet, match="holds lock"):
        execute(consumer, run)
    assert Run.objects.get(pk=run.pk).state == "claimed"
    backend.release(held.values())
    assert execute(consumer, run) == "succeeded"
    assert backend.inspect([name]) == {}


def test_a_transactional_run_commits_its_writes_with_its_outcome(consumer: Consumer) -> None:
    @job(name="test.write")
    def write() -> None:
        Group.objects.create(name="the effect")

    run = dispatched(job="test.write", delivery="transactional")
    assert execute(consumer, run) == "succeeded"
    assert Group.objects.filter(name="the effect").count() == 1


def test_a_process_that_was_declared_dead_continues_under_another_id(
    consumer: Consumer, monkeypatch: pytest.MonkeyPatch
) -> None:
    (first,) = Node.objects.filter(is_celery=True)
    run = dispatched()

    def start(*args, real=Delivery.start):
        # Any earlier, and the process could notice and rejoin before it starts the run.
        Node.objects.filter(pk=first.pk).update(state="dead")
        return real(*args)

    with monkeypatch.context() as patch, pytest.raises(NotYet, match="declared dead"):
        patch.setattr(Delivery, "start", start)
        execute(consumer, run)
    wait_for(
        Node.objects.alive().filter(is_celery=True).exists,
        SECONDS,
        "the Celery worker to register again",
    )
    assert execute(consumer, run) == "succeeded"


def test_base_exception_fails_the_run(consumer: Consumer) -> None:
    @job(name="test.interrupted")
    def interrupted() -> None:
        raise KeyboardInterrupt

    run = dispatched(job="test.interrupted")
    assert execute(consumer, run) == "failed"
    run.refresh_from_db()
    assert (run.state, run.error) == ("failed", "KeyboardInterrupt")


def test_a_process_that_ends_leaves() -> None:
    member = Consumer(log=RecordingLog())
    member.start()
    member.stop()
    uninstall_capture()
    assert [node.state for node in Node.objects.filter(is_celery=True)] == ["left"]


# Publishing


@pytest.fixture
def app(monkeypatch: pytest.MonkeyPatch) -> Iterator[Celery]:
    forget_celery_apps(monkeypatch)
    # Celery's own in-memory broker.
    made = Celery("tests", broker="memory://")
    yield made
    with made.connection_for_write() as broker:
        broker.default_channel.queue_purge(QUEUE)


@pytest.fixture
def publisher(app: Celery) -> Iterator[CeleryPublisher]:
    heartbeat: Any = SimpleNamespace(node_id=make_node().pk, may_claim=True, shard=SINGLE_SHARD)
    made = CeleryPublisher(
        config=get_config(),
        clock=Clock(),
        find_level=get_level,
        heartbeat=heartbeat,
        log=RecordingLog(),
    )
    yield made
    made.stop()


def due(**values: Any) -> Schedule:
    schedule = make_schedule(queue=QUEUE, **values)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=database_now())
    return schedule


def message(app: Celery) -> list[Any]:
    """Return the arguments of the next message, waiting for it."""
    with app.connection_for_read(transport_options={"polling_interval": 0.01}) as broker:
        return list(broker.SimpleQueue(QUEUE).get(timeout=SECONDS).payload[0])


@pytest.mark.parametrize("delivery", ["at_most_once", "at_least_once"])
def test_due_runs_are_claimed_and_sent_without_a_node(
    publisher: CeleryPublisher, app: Celery, delivery: str
) -> None:
    schedule = due(delivery=delivery)
    publisher.start()
    run_id, owner_token = message(app)
    without_node = Run.objects.filter(pk=run_id, node=None)
    wait_for(without_node.exists, SECONDS, "the run to have no node")
    run = without_node.get()
    assert (run.schedule_id, run.state, run.attempt) == (schedule.pk, "claimed", 0)
    assert run.owner_token == owner_token
    assert get_level("standard").backend.inspect([schedule_lock_name(schedule.pk)]) == {}


def test_a_queued_run_is_sent_as_well_and_other_queues_are_left_alone(
    publisher: CeleryPublisher, app: Celery
) -> None:
    other = lifecycle.queue_manual(make_schedule(), by="siti")
    mine = lifecycle.queue_manual(make_schedule(queue=QUEUE), by="siti")
    publisher.start()
    assert message(app)[0] == mine.pk
    assert Run.objects.get(pk=other.pk).state == "queued"


def test_a_run_that_is_not_started_in_time_is_resent_with_its_token(
    publisher: CeleryPublisher, app: Celery
) -> None:
    run = dispatched()
    Run.objects.filter(pk=run.pk).update(claimed_at=database_now() - timedelta(hours=1))
    publisher.start()
    assert message(app) == [run.pk, run.owner_token]
    assert celery_dispatch.messages_to_resend(timedelta(minutes=15)) == []


@pytest.mark.tier("ci")
def test_a_failed_resend_is_repeated_once_the_broker_is_back(
    publisher: CeleryPublisher, app: Celery
) -> None:
    run = dispatched()
    Run.objects.filter(pk=run.pk).update(claimed_at=database_now() - timedelta(hours=1))
    with valkey_server() as server:
        app.conf.broker_write_url = server.url
        server.kill9()
        publisher._run_once()
        assert publisher._log.events == ["broker_away"]
        server.start()
        publisher._run_once()
        with server.client() as redis:
            assert redis.llen(QUEUE) == 1
    publisher._broker.close()
    app.conf.broker_write_url = None
    assert publisher._log.events == ["broker_away", "broker_back", "sent_again"]
    assert celery_dispatch.messages_to_resend(timedelta(minutes=15)) == []


def test_an_isolation_that_celery_has_not_is_refused() -> None:
    schedule = make_schedule(isolation="own")
    schedule.full_clean()
    schedule.queue = QUEUE
    with pytest.raises(ValidationError, match=r"isolation.*Celery"):
        schedule.full_clean()


def test_the_run_page_says_that_celery_has_it(admin_client: Client) -> None:
    run = dispatched()
    html = admin_client.get(run.get_absolute_url()).text
    assert f"worker -Q {QUEUE}" in html
    assert "missing, although" not in html


@pytest.mark.tier("ci")
def test_the_doctor_names_queues_in_which_runs_wait() -> None:
    run = dispatched()
    assert "schedules.celery" not in codes()
    Run.objects.filter(pk=run.pk).update(due_at=database_now() - timedelta(minutes=6))
    assert "schedules.celery" in codes()


def codes() -> set[str]:
    return {finding.code for finding in check_schedules(get_config())}


def test_a_run_in_celery_whose_schedule_is_deleted_is_cancelled(consumer: Consumer) -> None:
    run = dispatched()
    Schedule.objects.filter(pk=run.schedule_id).delete()
    assert len(cancel_orphans()) == 1
    assert execute(consumer, run) == ""
    run.refresh_from_db()
    assert (run.state, run.reason) == ("cancelled", "deleted")


def test_missing_transport_is_reported_as_a_broker_problem(monkeypatch: pytest.MonkeyPatch) -> None:
    forget_celery_apps(monkeypatch)
    missing = Celery("missing")
    missing.conf.broker_transport = "not_installed:Transport"
    with pytest.raises(BrokerAway, match="No module named 'not_installed'"):
        list(Broker().send([(1, "token", QUEUE)]))


# A queue that is shared with another deployment

ORIGINAL = {"database": "original", "identity": "original"}


@pytest.fixture
def deliver(app: Celery, consumer: Consumer, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Hand a message to the task. Return its result, or "returned" if it is in the queue again."""
    monkeypatch.setattr(tasks, "_get_consumer", lambda: consumer)
    task = app.tasks[TASK_NAME]

    def receive(run: Run, sender: Sender | None, retries: int = 0) -> str:
        arguments, headers = [run.pk, run.owner_token], sender and sender.headers()
        task.push_request(
            id="message",
            args=arguments,
            headers=headers,
            retries=retries,
            called_directly=False,
            delivery_info={"exchange": "", "routing_key": QUEUE},
        )
        try:
            return task.run(*arguments)
        except Retry:
            with app.connection_for_read() as broker:
                returned = broker.SimpleQueue(QUEUE).get(block=False)
                returned.ack()
            assert returned.payload[0] == arguments
            assert Sender.from_headers(returned.headers) == sender
            return "returned"
        finally:
            task.pop_request()

    return receive


@pytest.mark.every_database
def test_a_database_is_recognized_under_another_label_and_address() -> None:
    sender = Sender.of(uuid4())._replace(environment="web", database="a pooler")
    connection.close()
    assert Sender.from_headers(sender.headers()).is_in_this_environment()


def test_a_message_has_its_run_and_token_and_names_its_sender(
    publisher: CeleryPublisher, app: Celery
) -> None:
    due()
    publisher._run_once()
    with app.connection_for_read() as broker:
        sent = broker.SimpleQueue(QUEUE).get(block=False)
        sent.ack()
    run = Run.objects.get()
    assert sent.payload[:2] == [[run.pk, run.owner_token], {}]
    sender = Sender.from_headers(sent.headers)
    assert sender.is_in_this_environment()
    assert sender.is_in_this_database()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("name", "environments", "sent_from", "expected"),
    [
        ("production", "production", {}, "succeeded"),
        ("production", "production", {"database": "another host name"}, "succeeded"),
        ("", "", {"database": "another host name"}, "succeeded"),
        # The name is only a label.
        ("worker", "", {"environment": "web"}, "succeeded"),
        ("", "*", {"environment": "production"}, "succeeded"),
        ("", "", {"environment": "production", "database": "a pooler"}, "succeeded"),
        ("worker", "", {"environment": "web", "identity": "before a restart"}, "succeeded"),
        # Another environment on the same database.
        ("staging", "production", {"environment": "production"}, "returned"),
        ("staging", "*", {"environment": "production"}, "returned"),
        ("", "production", {"environment": "production"}, "returned"),
        # A restored copy that has the same claimed run.
        ("staging", "", {"environment": "production", **ORIGINAL}, "returned"),
        ("staging", "", {"environment": "", **ORIGINAL}, "returned"),
        ("", "", {"environment": "production", **ORIGINAL}, "returned"),
        ("", "", {"environment": "production", **ORIGINAL, "identity": ""}, "returned"),
    ],
)
def test_only_its_own_deployment_executes_a_message(
    deliver: Any, settings: Any, name: str, environments: str, sent_from: Any, expected: str
) -> None:
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": name}
    run = dispatched(environments=environments)
    sender = Sender.of(make_node().pk)._replace(**sent_from)
    assert deliver(run, sender) == expected
    assert Run.objects.get().attempt == (expected == "succeeded")
    assert deliver(run, sender) == ("" if expected == "succeeded" else "returned")


@pytest.mark.parametrize("neighbour", ["project", "copy"])
def test_a_message_of_another_database_returns_for_a_limited_time(
    deliver: Any, caplog: pytest.LogCaptureFixture, neighbour: str
) -> None:
    run = dispatched()
    run.owner_token = "of another run with this id"
    copied = make_node(expires_at=database_now() - timedelta(minutes=1))
    sender = Sender.of(copied.pk if neighbour == "copy" else uuid4())
    assert deliver(run, sender) == "returned"
    assert f"foreign_message run={run.pk} queue={QUEUE}" in caplog.text
    assert deliver(run, sender, retries=449) == "returned"
    assert deliver(run, sender, retries=450) == ""
    assert "unknown_message_dropped" in caplog.text


def test_a_message_without_a_sender_is_executed_or_briefly_returned(deliver: Any) -> None:
    run = dispatched()
    assert deliver(run, None) == "succeeded"
    assert deliver(run, None) == "returned"
    assert deliver(run, None, retries=20) == ""
    assert deliver(dispatched(environments="production"), None, retries=20) == "returned"


def test_the_alert_for_a_run_that_no_worker_starts_names_the_queue() -> None:
    run = dispatched()
    Run.objects.filter(pk=run.pk).update(due_at=database_now() - timedelta(hours=1))
    (stall,) = classify_schedules(read_membership()).stalls.values()
    assert f"Celery queue {QUEUE}." in stall.describe(run.schedule)
