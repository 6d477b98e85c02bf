"""Sending, tracking and importing Celery tasks, with Celery's in-memory broker and backend."""

import inspect
import re
import threading
import uuid
from dataclasses import replace
from datetime import datetime, timedelta

import pytest
from celery import Celery, _state
from celery.app import trace
from celery.app.task import Context
from celery.schedules import crontab
from celery.worker import strategy
from celery.worker.request import Request
from kombu.message import Message

from distcron_app import lifecycle
from distcron_app.clock import utc_now
from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry
from distcron_app.jobs.context import EarlierAttempt
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.jobs.sending.sent_tasks import SentTask
from distcron_app.models import Node, Run, Schedule
from distcron_app.scheduler import sent_tasks
from distcron_app.scheduler.runs.assignments import build_assignment
from distcron_app.scheduler.sent_tasks import TaskTracker
from distcron_app.workers.attempts.failure_log import FailureRecord
from distcron_app.workers.attempts.runner import execute
from tests.docs import code_blocks, schedulerctl_calls
from tests.integration.import_builders import outcomes, report, run_import
from tests.integration.scheduler.running_job import RunningJob
from tests.integration.schedulerctl import ctl
from tests.services import HOST, free_port

pytestmark = pytest.mark.django_db
PAGE = "docs/how-to/celery.md"


@pytest.fixture(autouse=True)
def app(settings, monkeypatch):
    app = Celery(
        "shop", broker="memory://", backend="cache+memory://", set_as_current=False, fixups=[]
    )
    monkeypatch.setattr(_state._tls, "current_app", app)
    app.conf.task_routes = {"shop.*": {"queue": "reports"}}

    @app.task(name="shop.total", shared=False)
    def total(first=0, second=0, password=""):
        return first + second

    scope = {}
    exec(code_blocks(PAGE, "python", "# settings.py")[0], scope)
    settings.DISTCRON = settings.DISTCRON | scope["DISTCRON"] | {"NAMESPACE": uuid.uuid4().hex}
    yield app
    messages(app)
    app.close()


def messages(app):
    with app.connection_for_read() as connection:
        channel = connection.default_channel
        return list(iter(lambda: channel.basic_get("reports", no_ack=True), None))


class Sent(RunningJob):
    """A run whose node has just sent its task."""

    def __init__(self, arguments=None, **schedule):
        arguments = {"task": "shop.total", **(arguments or {})}
        super().__init__(job=CELERY_TASK, arguments=arguments, **schedule)
        self.rows = Run.objects.filter(pk=self.run.pk)
        self.rows.update(job=CELERY_TASK, arguments=arguments, started_at=self.run.due_at)
        claim = self.session.runs[self.run.pk].claim
        self.assignment = build_assignment(claim)._replace(job=CELERY_TASK, arguments=arguments)
        outcome = self.send()
        self.task_id = outcome.result["task_id"]
        self.finish(outcome.state, result=outcome.result, output=outcome.output)

    def send(self, **changes):
        assignment = self.assignment._replace(**changes)
        outcome = execute(assignment, context=assignment.context(), output_limit_bytes=1000)
        assert outcome.state == "succeeded", outcome.traceback
        return outcome

    def poll(self, **age):
        self.rows.update(started_at=self.run.started_at - timedelta(**age))
        tracker = TaskTracker(self.session)
        tracker.poll()
        tracker.stop()
        self.run.refresh_from_db()
        return self.run.state, self.run.reason


@pytest.mark.every_database
def test_a_sent_task_outlives_its_node(app):
    assert ctl(*schedulerctl_calls(PAGE)[0]).code == 0
    job = Sent(Schedule.objects.get().arguments | {"expire_seconds": 60})
    (message,) = messages(app)
    assert (message.headers["id"], message.decode()[0]) == (job.task_id, [1, 2])
    assert message.headers["expires"]
    assert not job.session.runs and not job.events

    Node.objects.update(state="dead")
    lifecycle.recover()
    app.backend.mark_as_retry(job.task_id, OSError())
    assert job.poll() == ("running", "")
    app.backend.mark_as_done(job.task_id, 3)
    assert (job.poll(), job.run.result) == (("succeeded", ""), 3)
    assert job.task_id in job.run.text.output
    assert job.events["run_finished"]["state"] == "succeeded"


@pytest.mark.parametrize(("attempts", "state"), [(1, "failed"), (2, "queued")])
def test_a_failure_is_masked_and_follows_the_retry_policy(app, attempts, state):
    job = Sent({"kwargs": {"password": "hunter2hunter2"}}, max_attempts=attempts)
    app.backend.mark_as_failure(job.task_id, ValueError("bad hunter2hunter2"))
    assert (job.poll()[0], job.run.error, job.run.result) == (state, "ValueError: bad ••••", None)
    assert job.send(attempt=2).result["task_id"] != job.task_id


@pytest.mark.parametrize("trigger", ["manual", "backfill"])
def test_a_failure_is_logged_as_manual_if_its_run_is(app, monkeypatch, trigger):
    job, records = Sent(), []
    monkeypatch.setattr(FailureRecord, "log_in_background", lambda self, _: records.append(self))
    job.rows.update(trigger=trigger, scheduled_at=None)
    app.backend.mark_as_failure(job.task_id, ValueError())
    job.poll()
    assert [each.is_manual for each in records] == [trigger == "manual"]


def test_a_recovery_does_not_resend_a_known_task(app):
    job = Sent()
    app.backend.mark_as_started(job.task_id)
    again = job.send(attempt=2, recovered_from=EarlierAttempt(number=1, reason="node_died"))
    assert (again.result["task_id"], len(messages(app))) == (job.task_id, 1)


@pytest.mark.tier("ci")
def test_an_ignored_result_is_shown_as_sent_only(admin_client):
    run = Sent({"options": {"ignore_result": True}}).run
    assert run.state == "succeeded"
    assert "Sent only" in admin_client.get(run.get_absolute_url()).text
    assert "sent only" in admin_client.get(run.schedule.get_absolute_url()).text


@pytest.mark.tier("ci")
def test_the_admin_offers_only_allowed_tasks(admin_client):
    page = admin_client.get("/admin/distcron/schedule/add/", {"job": CELERY_TASK}).text
    assert '<option value="shop.total"' in page
    assert "celery.map" not in page


def test_waiting_ends_without_sending_again(app, monkeypatch):
    revoked = []
    monkeypatch.setattr(app.control, "revoke", lambda task_id, **_: revoked.append(task_id))
    slow = Sent(run_timeout_seconds=3600, max_attempts=3)
    assert slow.poll(hours=2) == ("failed", "timeout")
    cancelled = Sent()
    lifecycle.request_cancel([cancelled.run.pk], cause="by siti: wrong data")
    assert cancelled.poll() == ("cancelled", "cancelled")
    assert Sent(delivery="at_least_once").poll(days=2) == ("lost", "timeout")
    expired = Sent()
    app.backend.mark_as_revoked(expired.task_id, "expired")
    assert expired.poll() == ("cancelled", "expired")
    assert revoked == [slow.task_id, cancelled.task_id]


@pytest.mark.parametrize("meta", [{"why": "custom"}, 5], ids=str)
def test_an_unreadable_result_does_not_suspend_the_timeout(app, meta):
    job = Sent(run_timeout_seconds=3600)
    app.tasks["shop.total"].update_state(job.task_id, "FAILURE", meta)
    assert job.poll() == ("running", "")
    assert job.poll(hours=2) == ("failed", "timeout")


def test_a_result_in_another_format_does_not_suspend_the_timeout(app):
    job = Sent(run_timeout_seconds=3600)
    app.backend.set(app.backend.get_key_for_task(job.task_id), "not JSON")
    assert job.poll(hours=2) == ("failed", "timeout")


def test_the_timeout_applies_during_a_backend_outage(app, monkeypatch):
    def unavailable(self, key):
        raise ConnectionError

    job = Sent(run_timeout_seconds=3600)
    monkeypatch.setattr(type(app.backend), "get", unavailable)
    assert job.poll() == ("running", "")
    assert job.poll(hours=2) == ("failed", "timeout")
    assert "ConnectionError" in job.run.error


@pytest.mark.tier("ci")
def test_a_hanging_lookup_holds_up_no_other_run(app, monkeypatch):
    hanging, overdue, done = (Sent(run_timeout_seconds=3600) for _ in range(3))
    app.backend.mark_as_done(done.task_id, 3)
    released, get = threading.Event(), type(app.backend).get

    def hang(self, key):
        return released.wait() if hanging.task_id.encode() in key else get(self, key)

    monkeypatch.setattr(type(app.backend), "get", hang)
    monkeypatch.setattr(sent_tasks, "DEADLINE_SECONDS", 1)
    Run.objects.update(started_at=done.run.started_at - timedelta(hours=2))
    try:
        assert hanging.poll(hours=2) == ("failed", "timeout")
    finally:
        released.set()
    assert (overdue.rows.get().reason, done.rows.get().state) == ("timeout", "succeeded")


@pytest.mark.parametrize(
    ("arguments", "changes", "seconds"),
    [
        ({}, {}, 600),
        ({"expire_seconds": 60}, {}, 60),
        ({"expire_seconds": 6000}, {}, 600),
        ({"options": {"ignore_result": True}}, {}, None),
        ({}, {"timeout_seconds": None}, None),
    ],
)
def test_a_tracked_task_expires_at_its_timeout(app, arguments, changes, seconds):
    job = Sent(arguments)
    messages(app)
    job.send(**{"timeout_seconds": 600} | changes)
    (message,) = messages(app)
    expires = message.headers["expires"]
    left = expires and (datetime.fromisoformat(expires) - utc_now()).total_seconds()
    assert left == (seconds and pytest.approx(seconds, abs=30))
    assert "expiration" not in message.properties


def test_a_task_that_expired_at_the_timeout_fails_its_run(app):
    job = Sent(run_timeout_seconds=3600)
    job.rows.update(result=job.send(timeout_seconds=3600).result)
    app.backend.mark_as_revoked(job.task_id, "expired")
    assert job.poll() == ("failed", "timeout")


def test_a_class_that_returns_nothing_is_followed_by_what_it_published(app, monkeypatch):
    task = app.tasks["shop.total"]
    publish = task.apply_async
    monkeypatch.setattr(task, "apply_async", lambda *_, **__: publish(task_id="own") and None)
    job = Sent()
    assert (job.task_id, job.run.state) == ("own", "running")
    monkeypatch.setattr(task, "apply_async", lambda *_, **__: None)
    assert job.send().result == {"outcome": "not sent", "task": "shop.total"}
    monkeypatch.setattr(task, "apply_async", lambda *_, **__: task.apply([1, 2]))
    assert job.send().result == 3


def test_receipts_keep_the_released_keys():
    released = {"outcome": "sent only", "task": "a", "task_id": "b", "tracked": True}
    plain = SentTask(task="a", task_id="b", tracked=True)
    assert (SentTask.from_result(released), plain.report()) == (plain, released)
    full = replace(plain, is_duplicate=True, expires_at_timeout=True, traceparent="c")
    assert released.items() <= full.report().items()
    assert SentTask.from_result(full.report()) == full


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "invalid",
    [
        {"task": "celery.map"},
        {"task": "shop.totl"},
        {"task": "shop.*"},
        {"args": [1, 2, 3, 4]},
        {"kwargs": {"third": 1}},
        {"priority": 256},
        {"expire_seconds": 0},
        {"headers": {"task": "other"}},
        {"headers": {"a": [{"__type__": "other", "__value__": 1}]}},
        {"headers": {"a": {"__type__": "decimal", "__value__": "x"}}},
        {"headers": {"__type__": "other", "__value__": 1}},
        {"exchange": "celeryev"},
        {"exchange": "celery.pidbox"},
        {"queue": "celery@host.celery.pidbox"},
        {"queue": "celeryev.1"},
        {"queue": "unacked_index"},
        {"queue": "_kombu.binding.celery"},
        {"queue": "celery-task-meta-1"},
        {"options": {"link": "other"}},
        {"options": {"countdown": "5"}},
    ],
    ids=str,
)
def test_invalid_arguments_name_the_field(invalid):
    with pytest.raises(InvalidArguments) as caught:
        registry.get(CELERY_TASK).check({"task": "shop.total"} | invalid)
    assert caught.value.problems.keys() == invalid.keys()


def is_accepted(**arguments):
    try:
        registry.get(CELERY_TASK).check({"task": "shop.total"} | arguments)
    except InvalidArguments:
        return False
    return True


def test_no_header_that_celery_writes_or_reads_is_accepted(app):
    app.conf.task_compression = "gzip"
    app.tasks["shop.total"].apply_async()
    source = "".join(map(inspect.getsource, (Request, strategy, trace, Message)))
    read = re.findall(r"(?:request_dict|task_request|headers)(?:\.get\(|\[)'(\w+)'", source)
    names = {*read, *messages(app)[0].headers, *dir(Context), "compression"}
    assert {"timelimit", "shadow"} <= set(read)
    # Request.groups returns this header, but nothing in Celery uses it.
    assert {name for name in names if is_accepted(headers={name: "a"})} == {"groups"}


def test_ordinary_headers_are_sent(app):
    headers = {"tenant": {"task": ["a", 1]}, "Task": "b", "x-request-id": None, "name": 2**70}
    Sent({"headers": headers})
    assert headers.items() <= messages(app)[0].headers.items()


@pytest.mark.parametrize("headers", [{"CC": ["a"]}, {"a": [2**63]}, {"é" * 128: 1}], ids=range(3))
def test_the_limits_of_amqp_apply_only_to_amqp(app, headers):
    assert is_accepted(headers=headers)
    app.conf.broker_write_url = f"amqp://{HOST}:{free_port()}"
    assert not is_accepted(headers=headers)
    app.conf.broker_write_url = None


@pytest.mark.parametrize("eager", [False, True])
def test_a_stored_reserved_header_fails_the_attempt(app, eager):
    assignment = Sent().assignment._replace(
        arguments={"task": "shop.total", "headers": {"headers": {"task": "other"}}}, attempt=2
    )
    messages(app)
    app.conf.task_always_eager = eager
    outcome = execute(assignment, context=assignment.context(), output_limit_bytes=1000)
    assert (outcome.state, outcome.reason, messages(app)) == ("failed", "invalid_arguments", [])


def test_a_beat_entry_with_a_reserved_header_is_refused(app):
    entry = {"task": "shop.total", "schedule": 30, "options": {"headers": {"timelimit": 60}}}
    app.conf.beat_schedule = {"limited": entry}
    answer = run_import("import-celery-beat")
    assert [outcome for outcome, _key in outcomes(answer)] == ["refused"]
    assert "timelimit" in report(answer)


def test_beat_schedule_is_imported_without_tables(app, settings):
    task = {"task": "shop.total", "schedule": 30}
    app.conf.timezone = "Asia/Makassar"
    app.conf.beat_schedule = {
        "cron": task | {"schedule": crontab(0, [9, 17], day_of_week="mon"), "args": (1,)},
        "options": task | {"options": {"expires": 5.0, "priority": 0, "link": "x"}},
        "job": {"task": "project.demo.invoice_close", "schedule": timedelta(hours=1)},
        "fraction": task | {"schedule": 0.5},
        "custom": task | {"schedule": object()},
        "lazy": task | {"args": [object()]},
        "unknown": task | {"task": "other.task"},
        "empty": None,
    }
    settings.DISTCRON = settings.DISTCRON | {"CELERY_TASKS": []}
    required = ctl("import-celery-beat", "--dry-run", "--json").data["required_settings"]
    assert required == {"CELERY_TASKS": ["shop.total"]}
    settings.DISTCRON = settings.DISTCRON | required

    answer = run_import("import-celery-beat", "--disable-source")

    assert [outcome for outcome, _key in outcomes(answer)] == ["created"] * 3 + ["refused"] * 5
    assert "options.link" in report(answer)
    cron, options, job = Schedule.objects.order_by("pk")
    assert (cron.cron, cron.timezone, cron.overlap) == ("0 9,17 * * mon", "Asia/Makassar", "allow")
    assert (options.arguments["priority"], options.arguments["expire_seconds"]) == (0, 5)
    assert job.job == "project.demo.invoice_close"
    Schedule.objects.update(overlap="skip")
    assert {each[0] for each in outcomes(run_import("import-celery-beat"))[:3]} == {"unchanged"}
