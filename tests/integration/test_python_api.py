"""``distcron_app.schedules``, as application code uses it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django.contrib.auth.models import Permission, User
from django.core.exceptions import PermissionDenied, ValidationError
from django.db import connection, transaction
from django.utils.translation import gettext_lazy

from distcron_app import cron, every, job, once, schedules
from distcron_app.errors import ScheduleBusy, StaleVersion
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.transfer.upserts import upsert_schedule
from tests.code import Code

pytestmark = pytest.mark.django_db

DAILY = cron("0 8 * * *")
HOUR = timedelta(hours=1)
FUTURE = datetime(2090, 1, 2, 9, tzinfo=UTC)
NAIVE = FUTURE.replace(tzinfo=None)


def digest(customer: int = 0, day: date | None = None, password: str = ""):
    pass


@pytest.fixture(autouse=True)
def _jobs(monkeypatch):
    Code(monkeypatch)
    job(name="shop.digest")(digest)
    job(name="shop.payroll", permission="auth.add_group")(lambda: None)


def save(key="digest", job=digest, when=DAILY, **options):
    return schedules.create_or_update(key, job, when, **options)


def verbs():
    entries = AuditEntry.objects.filter(actor="application").order_by("pk")
    return list(entries.values_list("verb", flat=True))


def user_with(*codenames):
    user = User.objects.create(username=f"user-{User.objects.count()}")
    user.user_permissions.set(Permission.objects.filter(codename__in=codenames))
    return user


def test_each_change_is_audited_once():
    arguments = {"day": date(2027, 1, 4), "password": "hunter22"}
    first = save(arguments=arguments, timezone=ZoneInfo("Asia/Jakarta"), retry_on=[OSError])
    assert first.next_run_at.hour == 1
    assert save(arguments=arguments).version == first.version
    assert schedules.pause("digest", reason=gettext_lazy("unpaid"), until=HOUR).paused_until
    changed = save(when=every(5, "minutes"))
    assert (changed.pk, changed.state, changed.timezone) == (first.pk, "paused", "Asia/Jakarta")
    assert schedules.resume("digest").next_run_at.minute % 5 == 0
    run = schedules.run_now("digest", arguments={"day": date(2027, 1, 5)})
    assert schedules.delete("digest", reason="closed") is True
    assert schedules.delete("digest", reason="closed") is False
    assert Run.objects.get(pk=run.pk).arguments == {"day": "2027-01-05"}
    assert verbs() == ["add", "pause", "change", "resume", "run_now", "delete"]
    assert "hunter22" not in str(list(AuditEntry.objects.values()))


@pytest.mark.parametrize(
    ("when", "expected"),
    [
        (None, None),
        (once(FUTURE), FUTURE),
        (once(NAIVE, timezone="Asia/Jakarta"), FUTURE - 7 * HOUR),
        (every(2, "weeks", start=NAIVE, timezone="UTC"), FUTURE),
        (every(HOUR, starts_at=FUTURE), FUTURE),
    ],
)
def test_timing_replaces_the_previous_one(when, expected):
    save()
    assert save(when=when).next_run_at == expected
    save(when=when)
    assert verbs() == ["add", "change"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("field", "code", "call"),
    [
        ("key", "invalid", lambda: save("digest:42")),
        ("key", "invalid", lambda: save("a\0")),
        ("key", "invalid", lambda: save("k" * 101)),
        ("key", "required", lambda: save("", name="Digest")),
        ("key", "invalid", lambda: save(when=cron("@daily", key="other"))),
        ("job", "invalid", lambda: save(job="shop.nothing")),
        ("job", "invalid", lambda: save(job=print)),
        ("when", "invalid", lambda: save(when="0 8 * * *")),
        ("when", "invalid", lambda: save(when=every(2, "days"))),
        ("cron", "invalid", lambda: save(when=cron("0 25 * * *"))),
        ("interval_seconds", "invalid", lambda: save(when=every(0))),
        ("timezone", "invalid", lambda: save(timezone="Mars/Base")),
        ("arguments", "invalid", lambda: save(arguments={"customer": "many"})),
        ("arguments", "invalid", lambda: save(arguments={"customer": User()})),
        ("arguments", "invalid", lambda: save(arguments={(1, 2): 3})),
        ("arguments", "invalid", lambda: save(arguments=[1])),
        ("retries", "unknown_field", lambda: save(retries=3)),
        ("calendar", "does_not_exist", lambda: save(calendar="None")),
        ("reason", "invalid", lambda: save(reason="x" * 501)),
        ("run_at", "never_runs", lambda: schedules.run_once(digest, -24 * HOUR)),
        ("run_at", "invalid", lambda: schedules.run_once(digest, timedelta.max)),
        ("run_at", "invalid", lambda: schedules.run_once(digest, None)),
        ("arguments", "invalid", lambda: schedules.run_now("digest", arguments={"x": 1})),
        ("reason", "invalid", lambda: schedules.pause("digest", reason=" ")),
        ("reason", "invalid", lambda: schedules.delete("digest", reason="\ud83d")),
        ("until", "invalid", lambda: schedules.pause("digest", reason="r", until=-HOUR)),
        ("until", "invalid", lambda: schedules.pause("digest", reason="r", until=[])),
        ("missed", "invalid", lambda: schedules.resume("digest", missed="some")),
    ],
)
def test_bad_input_names_its_field_and_changes_nothing(field, code, call):
    save()
    before = list(Schedule.objects.values())
    with pytest.raises(ValidationError) as raised:
        call()
    errors = raised.value.error_dict
    assert {name: errors[name][0].code for name in errors} == {field: code}
    assert (list(Schedule.objects.values()), verbs(), Run.objects.count()) == (before, ["add"], 0)


def test_joins_the_callers_transaction(django_capture_on_commit_callbacks):
    with django_capture_on_commit_callbacks() as wakeups, transaction.atomic():
        schedules.run_now(save().key)
        transaction.set_rollback(True)
    assert (wakeups, verbs(), Run.objects.count()) == ([], [], 0)
    with pytest.raises(Schedule.DoesNotExist):
        schedules.update("digest", priority=1)


def test_run_once_moves_only_with_a_key():
    assert schedules.run_once(digest, HOUR) != schedules.run_once(digest, timedelta())
    first = schedules.run_once(digest, HOUR, key="trial")
    moved = schedules.run_once(digest, FUTURE, key="trial")
    assert (moved.pk, moved.next_run_at) == (first.pk, FUTURE)


def test_run_now_while_busy():
    schedules.run_now(save().key)
    with pytest.raises(ScheduleBusy):
        schedules.run_now("digest")
    assert schedules.run_now("digest", queue_if_busy=True).state == "queued"


def test_update_checks_the_version():
    version = save().version
    schedules.update("digest", priority=1, version=version)
    with pytest.raises(StaleVersion):
        schedules.update("digest", priority=2, version=version)


def test_key_in_another_case_is_another_key():
    save()
    assert schedules.delete("DIGEST", reason="closed") is False
    with pytest.raises(Schedule.DoesNotExist):
        schedules.update("DIGEST", priority=1)


def test_schedule_in_code_accepts_only_overrides():
    Schedule.objects.filter(pk=save().pk).update(defined_in="shop.jobs:1")
    assert schedules.update("digest", notes="mine").overridden == {"notes": ""}
    for call in (save, lambda: schedules.delete("digest", reason="r")):
        with pytest.raises(ValidationError, match=r"shop\.jobs:1"):
            call()


def test_permissions():
    user = user_with("add_schedule")
    save(user=user)
    assert AuditEntry.objects.first().user == user
    for call in (
        lambda: save(user=user),
        lambda: save("pay", "shop.payroll", user=user),
        lambda: schedules.run_now("digest", user=user),
        lambda: schedules.pause("digest", reason="r", user=user),
        lambda: schedules.resume("digest", user=user),
        lambda: schedules.delete("digest", reason="r", user=user),
    ):
        with pytest.raises(PermissionDenied):
            call()
    save("pay", "shop.payroll", user=user_with("add_schedule", "add_group"))
    with pytest.raises(PermissionDenied):
        schedules.update("pay", priority=1, user=user_with("change_schedule"))


def test_chain_links_are_authorized_versioned_and_atomic():
    def link(key, user=None, **fields):
        fields["starts"] = [{"event": "failed", "key": key}]
        return upsert_schedule("digest", fields, actor="test", user=user, via="api")

    version = save().version
    save("pay", "shop.payroll")
    for partial in ("run_schedule", "add_group"):
        with pytest.raises(PermissionDenied):
            link("pay", user_with("change_schedule", partial))
    with pytest.raises(ValidationError, match="starts"):
        link("digest", priority=5)
    saved = link("pay").schedule
    assert (saved.version, saved.priority) == (version + 1, 0)


@pytest.mark.django_db(transaction=True)
@pytest.mark.every_database
def test_concurrent_calls_create_one_schedule():
    barrier = threading.Barrier(4)

    def call(number):
        try:
            connection.ensure_connection()
            if connection.vendor == "sqlite":
                connection.transaction_mode = None  # Django's default
            barrier.wait(30)
            with transaction.atomic():
                return save(priority=number).pk
        finally:
            connection.close()

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(call, range(4)))) == 1
    assert verbs() == ["add", "change", "change", "change"]
