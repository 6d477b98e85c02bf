"""No statement has more parameters than a database allows, however many rows it concerns."""

import contextlib
import pickle
import sqlite3
import uuid
from datetime import timedelta

import pytest
from django.apps import apps
from django.core import mail
from django.db import connection, models
from django.db.backends.signals import connection_created

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.bulk import MAX_PARAMETERS
from distcron_app.database.instants import database_now
from distcron_app.database.limits import prepare_session
from distcron_app.lifecycle.history.one_offs import expired_one_offs
from distcron_app.models import Node, Notification, Run, Schedule
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.scanner import scan_until_now
from distcron_app.operations.edits import spreadable
from tests.factories import make_node, make_run, make_schedule
from tests.receivers import webhook_server
from tests.sizes import size

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

MAX_ROWS = 50
MANY = 2 * MAX_ROWS + 10
JOB = "project.demo.heartbeat"


@pytest.fixture
def small_batches(monkeypatch):
    for module in ("database.bulk", "database.long_lists", "notifications.outbox"):
        monkeypatch.setattr(f"distcron_app.{module}.MAX_ROWS", MAX_ROWS)


@contextlib.contextmanager
def bounded_parameters():
    """Fail on a statement with MANY parameters, and on a larger insert than is allowed."""

    def check(execute, sql, params, many, context):
        limit = MAX_PARAMETERS if sql.startswith("INSERT") else MANY - 1
        assert many or len(params or ()) <= limit, sql[:300]
        return execute(sql, params, many, context)

    with connection.execute_wrapper(check):
        yield


def create_schedules(count, **values):
    values = {"job": JOB, "kind": "manual"} | values
    Schedule.objects.bulk_create(
        Schedule(key=f"s{n}", name=f"S{n}", **values) for n in range(count)
    )
    return list(Schedule.objects.values_list("pk", flat=True))


def end_runs(ids, state):
    now = database_now()
    times = {"scheduled_at": now, "due_at": now, "started_at": now, "finished_at": now}
    Run.objects.bulk_create(
        Run(schedule_id=pk, job=JOB, state=state, fingerprint="OSError", attempt=1, **times)
        for pk in ids
    )


def test_every_field_has_the_lookup():
    for model in apps.get_app_config("distcron").get_models():
        for field in model._meta.concrete_fields:
            if not isinstance(field, models.JSONField):
                assert field.get_lookup("in").__name__.startswith("Long"), field
    assert apps.get_model("auth.User")._meta.pk.get_lookup("in").__name__ == "In"


def test_a_long_list_finds_what_a_short_one_does(small_batches):
    schedule, node, now = (
        make_schedule(name="Café \"50%\" {a}, 'b' \\"),
        make_node(),
        database_now(),
    )
    run, numbers = make_run(schedule, node=node, due_at=now), range(1, MANY + 1)
    make_run(make_schedule(name="x" * 200), due_at=now + timedelta(days=1))
    cases = [
        (Run, "pk", run.pk, [-n for n in numbers], run),
        (Run, "schedule", schedule, [str(-n) for n in numbers], run),
        (Run, "schedule__name", schedule.name, [f"{'x' * 200}{n}" for n in numbers], run),
        (Run, "due_at", now, [now - timedelta(microseconds=n) for n in numbers], run),
        (Run, "node", node.pk, [uuid.uuid4() for _ in numbers], run),
        (Node, "pk", node.pk, [None, *(uuid.uuid4() for _ in numbers)], node),
        (Schedule, "runs", run.pk, [-n for n in numbers], schedule),
    ]
    with contextlib.nullcontext() if connection.vendor == "mysql" else bounded_parameters():
        for model, name, value, others, expected in cases:
            condition = {f"{name}__in": [*others, value]}
            found = model.objects.filter(**condition)
            assert list(found) == [expected], name
            assert model.objects.exclude(**condition).count() == model.objects.count() - 1, name
            assert pickle.loads(pickle.dumps(found)).all().count() == 1


@pytest.mark.tier("ci")
def test_one_offs_with_many_different_retentions_are_pruned(settings):
    settings.DISTCRON = settings.DISTCRON | {"KEEP_ONE_OFF_DAYS": 1}
    days = size(210, full=1100)  # SQLite limits an expression to a depth of 1,000
    old = database_now() - timedelta(days=days)
    values = {"kind": "once", "state": "exhausted", "run_at": old, "updated_at": old}
    models.QuerySet(Schedule).bulk_create(
        Schedule(key=f"s{n}", job=JOB, keep_days=n, **values) for n in range(1, days + 100)
    )
    deleted = 0
    while ids := list(expired_one_offs().values_list("pk", flat=True)):
        deleted += Schedule.objects.filter(pk__in=ids).delete()[0]
    assert deleted == days


def check_outage(count, settings, notify):
    """Let all schedules fail, recover and be deleted. Each recipient gets two messages."""
    with webhook_server() as server:
        settings.DISTCRON = settings.DISTCRON | {
            "NOTIFY_CHANNELS": {"chat": {"webhook": server.url, "format": "chat"}},
            "NOTIFY": ["chat", "ops@example.com"],
            "NOTIFY_GATHER_SECONDS": 0,
            "NOTIFY_ON": ["failed", "late", "recovered"],
        }
        ids = create_schedules(count)
        notify()
        end_runs(ids, "failed")
        notify()
        notify()
        assert spreadable(ids).count() == count
        end_runs(ids, "succeeded")
        Schedule.objects.all().delete()
        notify()
    expected = [f"[distcron] {JOB}: {count} schedules {what}" for what in ("failed", "recovered")]
    assert ([each.subject for each in mail.outbox], len(server.posts)) == (expected, 2)


def notify_here():
    scan_until_now(get_config())
    deliver(get_config())


@pytest.mark.tier("ci")
def test_the_statements_of_an_outage_do_not_grow_with_it(settings, small_batches):
    with bounded_parameters():
        check_outage(MANY, settings, notify_here)


@pytest.mark.tier("ci")
def test_pagerduty_gets_a_backlog_in_parts(settings, small_batches):
    with webhook_server() as server:
        channel = {"webhook": server.url, "format": "pagerduty", "routing_key": "0" * 32}
        settings.DISTCRON = settings.DISTCRON | {
            "NOTIFY_CHANNELS": {"pager": channel},
            "NOTIFY": ["pager"],
        }
        end_runs(create_schedules(MANY), "failed")
        notify_here()
    assert len(server.posts) == MANY
    assert Notification.objects.values("token").distinct().count() == 3


@pytest.fixture
def parameter_limit(transactional_db):
    """Apply the database's usual limit, which Debian's SQLite and psycopg's default avoid."""

    def limit_sqlite(connection, **_):
        connection.connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 32_766)

    options = connection.settings_dict["OPTIONS"]
    if connection.vendor == "postgresql":
        options["server_side_binding"] = True
    elif connection.vendor == "sqlite":
        connection_created.connect(limit_sqlite)
    connection.close()
    yield
    options.pop("server_side_binding", None)
    connection_created.disconnect(limit_sqlite)
    connection.close()


@pytest.mark.tier("scale")
@pytest.mark.usefixtures("parameter_limit")
def test_70000_schedules_fail_together(settings):
    def notify_as_a_node():
        connection_created.connect(prepare_session)  # with its timeouts
        notifier = Notifier(config=get_config(), clock=Clock())
        notifier.flush()
        notifier.wait(600)
        connection_created.disconnect(prepare_session)

    check_outage(70_000, settings, notify_as_a_node)
