"""``schedules.apply()`` and other creation by key, beside concurrent writers."""

import contextlib
import io
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection, transaction
from django.db.models.signals import post_save

from distcron_app import cron, schedules
from distcron_app.database.rowlocks import locked_keys
from distcron_app.models import AuditEntry, Calendar, Schedule
from distcron_app.operations.tokens import create_token
from distcron_app.schedules import Changes, Entry
from distcron_app.transfer import applying
from distcron_app.transfer.sync.synchronizer import sync
from tests.integration.concurrency import at_once, count_running
from tests.integration.set_based import receiving
from tests.services import wait_for

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.every_database]
servers = pytest.mark.databases("postgresql", "mysql")

JOB = "project.demo.invoice_close"
DAILY = cron("0 8 * * *")


def entries(**priorities):
    return [Entry(f"d-{name}", JOB, DAILY, priority=value) for name, value in priorities.items()]


def apply(prefix=None, **priorities):
    return schedules.apply(entries(**priorities), remove_others=prefix)


def create(name, priority=0):
    return schedules.create_or_update(f"d-{name}", JOB, DAILY, priority=priority)


def stored():
    return {key[2:]: value for key, value in Schedule.objects.values_list("key", "priority")}


def closing(action):
    try:
        return action()
    finally:
        connection.close()


def waiting_sessions():
    if connection.vendor == "mysql":
        return count_running("^INSERT|FOR UPDATE$", min_seconds=1)
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(DISTINCT pid) FROM pg_locks WHERE NOT granted AND pid IN"
            " (SELECT pid FROM pg_locks JOIN pg_database ON oid = database"
            " WHERE datname = current_database())"
        )
        return cursor.fetchone()[0]


@contextlib.contextmanager
def blocked(first, *others):
    """Call ``first`` in a transaction that stays open for the block, while the others wait."""
    with ThreadPoolExecutor(len(others)) as pool, transaction.atomic():
        first()
        calls = [pool.submit(closing, each) for each in others]
        wait_for(lambda: waiting_sessions() + sum(call.done() for call in calls) >= len(calls))
        yield calls


def after_the_check(monkeypatch, action):
    """Run the action on another connection when the next call is about to write."""
    transact = applying.in_transaction

    def act_first(write):
        monkeypatch.undo()
        at_once([action])
        return transact(write)

    monkeypatch.setattr(applying, "in_transaction", act_first)


@pytest.mark.parametrize(
    "sign_up", [lambda: create("new"), lambda: apply(new=0), lambda: apply("d-new", new=0)]
)
def test_schedule_created_while_the_entries_are_read_stays(sign_up):
    apply(x=0, gone=0)

    def read():
        yield from entries(x=1)
        at_once([sign_up])

    assert schedules.apply(read(), remove_others="d-").removed == ("d-gone",)
    assert stored() == {"x": 1, "new": 0}


def test_schedule_created_again_during_the_call_stays(monkeypatch):
    apply(x=0)
    after_the_check(monkeypatch, lambda: (schedules.delete("d-x", reason="Left"), create("x", 1)))

    assert (apply("d-"), stored()) == (Changes(), {"x": 1})


@pytest.mark.parametrize("prefix", [None, "d-"])
def test_entries_that_looked_unchanged_are_checked_again(monkeypatch, prefix):
    apply(x=0, y=0, z=0)
    after_the_check(monkeypatch, lambda: apply("d-", y=1, z=1))

    changes = apply(prefix, x=0, y=2, z=0)

    assert changes == Changes(created=("d-x",), updated=("d-y", "d-z"))
    assert stored() == {"x": 0, "y": 2, "z": 0}


@pytest.mark.parametrize(("x", "expected"), [(1, {"x": 1, "new": 0}), (2, {"x": 2})])
def test_sets_of_two_calls_are_not_mixed(monkeypatch, x, expected):
    apply(x=0)
    after_the_check(monkeypatch, lambda: apply("d-", x=1, new=0))

    apply("d-", x=x)

    assert stored() == expected


@servers
@pytest.mark.parametrize(
    ("first", "prefix", "last"),
    [
        (lambda: apply("d-", y=1, z=1), "d-", {"x": 0, "y": 2, "z": 0}),
        (lambda: apply("d-", y=1, z=1), None, {"x": 0, "y": 2, "z": 0}),
        # In these two, the calls write no common row.
        (lambda: apply(x=0, y=1, z=0), None, {"x": 0, "y": 0, "z": 1}),
        (lambda: apply("d-", x=0, y=0, z=0, a=1), "d-", {"x": 0, "y": 0, "z": 0, "b": 1}),
        (lambda: (create("new"), create("z", 1)), None, {"x": 0, "y": 0, "z": 0, "new": 2}),
    ],
)
def test_call_that_waits_wins(first, prefix, last):
    apply(x=0, y=0, z=0)

    with blocked(first, lambda: apply(prefix, **last)) as (call,):
        assert not call.done()

    call.result()
    assert stored() == last


@servers
def test_schedule_created_while_the_call_waits_stays():
    apply(x=0)

    with blocked(lambda: apply("d-", x=1, rival=0), lambda: apply("d-", x=2)) as (call,):
        at_once([lambda: apply(new=0)])

    assert (call.result().removed, stored()) == (("d-rival",), {"x": 2, "new": 0})


@servers
def test_open_call_holds_up_nothing_else():
    apply(x=0, y=0)
    locked = set()

    with transaction.atomic():
        apply("d-", x=0, y=1)
        at_once([lambda: locked.update(locked_keys(Schedule.objects.all()))])
        at_once([lambda: schedules.apply([Entry("r-1", JOB, DAILY)], remove_others="r-")])

    assert locked == {schedules.get("d-y").pk}


def test_simultaneous_calls_leave_the_set_of_one():
    sets = [{"x": number, f"own{number}": 0} for number in range(3)]

    def call(wanted):
        if connection.vendor == "sqlite":
            connection.ensure_connection()
            connection.transaction_mode = None  # Django's default
        apply("d-", **wanted)

    for _round in range(3):
        at_once([lambda wanted=wanted: call(wanted) for wanted in sets])
        assert stored() in sets


@pytest.fixture(params=["create_or_update", "run_once", "apply", "replace", "import", "sync"])
def creator(request, tmp_path):
    """Return a function that creates the same schedules whenever it is called."""
    path = tmp_path / "schedules.json"
    path.write_text(json.dumps({"schedules": [{"key": "d-x", "job": JOB, "cron": "0 8 * * *"}]}))
    return {
        "create_or_update": lambda: create("x"),
        "run_once": lambda: schedules.run_once(JOB, timedelta(days=1), key="d-x"),
        "apply": lambda: apply(x=0, y=0),
        "replace": lambda: apply("d-", x=0, y=0),
        "import": lambda: import_file(path),
        "sync": lambda: sync("test"),
    }[request.param]


def import_file(path):
    call_command("schedulerctl", "import", str(path), "--yes", stdout=io.StringIO())


@servers
def test_waiting_creators_succeed_if_the_first_rolls_back(creator):
    with blocked(creator, creator, creator) as calls:
        transaction.set_rollback(True)

    for call in calls:
        call.result()
    assert AuditEntry.objects.filter(verb="add").count() == Schedule.objects.count() > 0


@contextlib.contextmanager
def deadlocks(count):
    errors = [OperationalError(1213, "Deadlock found")] * count

    def fail(**_):
        if errors:
            raise errors.pop()

    with receiving(post_save, Schedule, fail):
        yield errors


@pytest.mark.tier("ci")
def test_deadlock_is_retried_in_our_own_transaction_only(creator):
    with deadlocks(3) as left:
        with pytest.raises(Exception, match="Deadlock"), transaction.atomic():
            creator()
        assert len(left) == 2
        creator()

    assert AuditEntry.objects.filter(verb="add").count() == Schedule.objects.count() > 0


def test_the_http_api_retries_a_deadlock(client, admin_user):
    _token, text = create_token(admin_user, "test", actor="test", via="cli")
    headers = {"Authorization": f"Bearer {text}", "Idempotency-Key": "12345678"}
    body = {"key": "d-x", "job": JOB, "cron": "0 8 * * *", "reason": "why"}
    with deadlocks(2):
        answer = client.post("/cron/api/schedules", body, "application/json", headers=headers)
    assert (answer.status_code, AuditEntry.objects.get(object_type="schedule").reason) == (
        201,
        "why",
    )


def test_retries_end():
    with deadlocks(100), pytest.raises(OperationalError):
        create("x")


def test_retried_import_creates_its_calendars(tmp_path):
    row = {"key": "d-x", "job": JOB, "cron": "0 8 * * *", "calendar": "Off"}
    calendars = [{"name": "Off", "days": ["2090-01-01"]}]
    path = tmp_path / "schedules.json"
    path.write_text(json.dumps({"calendars": calendars, "schedules": [row]}))

    with deadlocks(1):
        import_file(path)

    assert schedules.get("d-x").calendar == Calendar.objects.get()
