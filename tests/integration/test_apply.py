"""``schedules.apply()``."""

import pickle
from datetime import UTC, datetime

import pytest
from django.core.exceptions import PermissionDenied, ValidationError
from django.db import IntegrityError, connection, transaction
from django.db.models.signals import pre_save
from django.test.utils import CaptureQueriesContext

from distcron_app import cron, every, once, schedules
from distcron_app.models import AuditEntry, Calendar, Run, Schedule
from distcron_app.schedules import Changes, Entry, InvalidEntries
from distcron_app.transfer import applying
from tests.factories import call_api, make_run, make_schedule, make_user
from tests.integration.concurrency import at_once
from tests.integration.set_based import count_statements, outcome_of, receiving, signals_of

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

JOB = "project.demo.invoice_close"
DAILY = cron("0 8 * * *")
EVERYTHING = ("add_schedule", "change_schedule", "delete_schedule", "auth.view_group")


def entries(*keys, when=DAILY, **options):
    return [Entry(key, JOB, when, **options) for key in keys]


def keys():
    return sorted(Schedule.objects.values_list("key", flat=True))


def mixed_entries(version, prefix="a"):
    """Return entries of every kind. Each differs between two versions."""
    Calendar.objects.get_or_create(name="Weekends", weekdays="5,6")
    past, future = datetime(2020, 1, version, tzinfo=UTC), datetime(2090, 1, version, tzinfo=UTC)
    holidays = {"calendar": "Weekends", "calendar_action": "next"} if version == 2 else {}
    return [
        Entry(f"{prefix}-1", JOB, cron(f"{version} * * * *"), timezone="Europe/Riga", **holidays),
        Entry(f"{prefix}-2", JOB, every(version, "minutes"), arguments={"batch": version}),
        Entry(f"{prefix}-3", JOB, once(past), notes='NULL, "{é}" \\ %s'),
        Entry(f"{prefix}-4", JOB, once(future), overlap="skip" if version == 1 else "allow"),
        Entry(f"{prefix}-5", call_api, None, arguments={"api_key": f"secret-{version}"}),
        Entry(f"{prefix}-6", JOB, every(version, "weeks", start=datetime(2027, 1, 4, 9))),  # noqa: DTZ001
        Entry(f"{prefix}-7", JOB, DAILY, retry_on_timeout=version == 1, run_timeout_seconds=9),
    ]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("observe", [outcome_of, signals_of])
def test_result_equals_that_of_create_or_update(frozen_clock, observe):
    user = make_user(*EVERYTHING)
    schedules.apply(mixed_entries(1))
    frozen_clock.advance(7200)
    wanted = [*mixed_entries(2), *mixed_entries(1, "b")]

    def one_by_one():
        for each in wanted:
            schedules.create_or_update(each.key, each.job, each.when, user=user, **each.options)

    assert observe(lambda: schedules.apply(wanted, user=user)) == observe(one_by_one)


@pytest.mark.tier("ci")
def test_statements_do_not_grow_with_the_entries(frozen_clock):
    user = make_user(*EVERYTHING)
    schedules.apply(mixed_entries(2, "warm"), user=user)  # caches the calendar and the content type

    def counts(prefixes):
        for version in (1, 2, 2):
            wanted = [entry for prefix in prefixes for entry in mixed_entries(version, prefix)]
            yield count_statements(lambda wanted=wanted: schedules.apply(wanted, user=user))
            frozen_clock.advance(7200)

    assert list(counts("a")) == list(counts("bcde"))


@pytest.mark.parametrize("dry_run", [False, True])
def test_changes_are_returned_by_key(dry_run):
    schedules.apply(entries("d-same", "d-edited", "d-gone", "other"))
    wanted = [*entries("d-new", "d-same"), *entries("d-edited", max_attempts=3)]

    changes = schedules.apply(iter(wanted), remove_others="d-", dry_run=dry_run)

    assert changes == Changes(
        created=("d-new",), updated=("d-edited",), unchanged=("d-same",), removed=("d-gone",)
    )
    assert keys() == ["d-edited", "d-gone" if dry_run else "d-new", "d-same", "other"]
    assert AuditEntry.objects.count() == (4 if dry_run else 7)


def test_generator_over_a_queryset_is_accepted():
    users = [make_user(), make_user()]
    rows = type(users[0]).objects.order_by("pk").iterator(chunk_size=1)

    changes = schedules.apply(Entry(f"u-{user.pk}", JOB, DAILY) for user in rows)

    assert changes.created == tuple(f"u-{user.pk}" for user in users)


def test_repeat_only_reads():
    schedules.apply(mixed_entries(1), remove_others="a-")

    with CaptureQueriesContext(connection) as captured:
        changes = schedules.apply(mixed_entries(1), remove_others="a-")

    # SQLite's write lock is taken with a statement that matches no row.
    statements = [each["sql"] for each in captured if not each["sql"].endswith("WHERE 0")]
    assert all(sql.startswith("SELECT") and "FOR UPDATE" not in sql for sql in statements)
    assert len(changes.unchanged) == 7


def test_pauses_and_omitted_options_are_kept():
    schedules.apply(entries("a", "b", owner="billing"))
    schedules.pause("a", reason="On holiday")

    schedules.apply(entries("a", "b", when=cron("0 9 * * *")))

    assert list(Schedule.objects.values_list("cron", "owner", "state", "state_reason")) == [
        ("0 9 * * *", "billing", "paused", "On holiday"),
        ("0 9 * * *", "billing", "active", ""),
    ]


def test_prefix_is_literal_and_spares_schedules_in_code():
    run = make_run(make_schedule("a_1"))
    make_schedule("A_2")
    make_schedule("ax3")
    make_schedule("a_4", defined_in="billing.jobs:1")

    assert schedules.apply([], remove_others="%").removed == ()
    assert schedules.apply([], remove_others="a_").removed == ("a_1",)
    assert keys() == ["A_2", "a_4", "ax3"]
    assert Run.objects.get() == run
    assert "a_" in AuditEntry.objects.get(verb="delete").reason


@pytest.mark.parametrize("prefix", ["", True, False, 5, ["a"], "a\x00"])
def test_invalid_prefix_is_refused(prefix):
    make_schedule("a")

    with pytest.raises(ValidationError) as caught:
        schedules.apply([], remove_others=prefix)

    assert (list(caught.value.error_dict), keys()) == (["remove_others"], ["a"])


def test_other_objects_than_entries_are_refused():
    with pytest.raises(ValidationError) as caught:
        schedules.apply([("a", JOB, DAILY)])

    assert list(caught.value.error_dict) == ["entries"]


def test_all_errors_are_reported_by_key_and_nothing_changes():
    make_schedule("d-gone")
    make_schedule("d-code", defined_in="billing.jobs:1")
    wanted = [
        *entries("d-fine", "d-twice", "d-twice", "not a slug", "d-code", None),
        *entries("d-zone", timezone="Asia/Jakrata"),
        *entries("d-typo", max_atempts=3),
        *entries("d-links", starts=[]),
        *entries("d-json", arguments={"batch": object()}),
        *entries("d-when", when="0 8 * * *"),
        Entry("d-job", "missing", DAILY),
    ]

    with pytest.raises(InvalidEntries) as caught:
        schedules.apply(wanted, remove_others="d-")

    error = pickle.loads(pickle.dumps(caught.value))
    first = {key: next(iter(each.error_dict.items())) for key, each in error.by_key.items()}
    assert {key: (field, errors[0].code) for key, (field, errors) in first.items()} == {
        "d-twice": ("key", "duplicate"),
        "not a slug": ("key", "invalid"),
        "None": ("key", "invalid"),
        "d-code": ("kind", "defined_in_code"),
        "d-zone": ("timezone", "invalid"),
        "d-typo": ("max_atempts", "unknown_field"),
        "d-links": ("starts", "unknown_field"),
        "d-json": ("arguments", "invalid"),
        "d-when": ("when", "invalid"),
        "d-job": ("job", "invalid"),
    }
    assert error.message_dict["d-zone"][0].startswith("timezone: ")
    assert (keys(), AuditEntry.objects.count()) == (["d-code", "d-gone"], 0)


@pytest.mark.parametrize("error", [IntegrityError("no"), ValidationError("no")])
def test_row_that_is_rejected_while_writing_is_reported_by_key(error):
    def reject(instance, **_):
        if instance.key == "c":
            raise error

    with receiving(pre_save, Schedule, reject), pytest.raises(InvalidEntries) as caught:
        schedules.apply(entries(*"abcde"))

    assert (list(caught.value.by_key), keys()) == (["c"], [])


@pytest.mark.databases("mysql")
def test_key_in_another_case_is_not_overwritten():
    make_schedule("Digest")

    with pytest.raises(InvalidEntries) as caught:
        schedules.apply(entries("digest", "b", "B"))

    codes = {key: errors[0].code for key, errors in caught.value.error_dict.items()}
    assert codes == {"digest": "unique", "b": "duplicate", "B": "duplicate"}


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize("missing", EVERYTHING)
def test_each_permission_is_required(missing, dry_run):
    schedules.apply(entries("d-old", "d-gone"))
    user = make_user(*(name for name in EVERYTHING if name != missing))
    wanted = [*entries("d-old"), Entry("d-new", call_api, DAILY, arguments={"api_key": "x"})]

    with pytest.raises(PermissionDenied, match=missing):
        schedules.apply(wanted, remove_others="d-", user=user, dry_run=dry_run)

    assert keys() == ["d-gone", "d-old"]


def test_call_joins_the_transaction_of_the_caller():
    with transaction.atomic():
        schedules.apply(entries("a", "b"))
        transaction.set_rollback(True)

    assert (keys(), AuditEntry.objects.count()) == ([], 0)


def test_edit_between_the_check_and_the_write_is_kept(monkeypatch):
    schedules.apply(entries("a", "b"))
    transact = applying.in_transaction

    def edit_first(write):
        schedules.update("a", owner="support")
        schedules.create_or_update("c", JOB, DAILY, owner="sales")
        return transact(write)

    monkeypatch.setattr(applying, "in_transaction", edit_first)
    changes = schedules.apply(entries("a", "b", "c", max_attempts=3))

    assert changes.updated == ("a", "b", "c")
    stored = Schedule.objects.values_list("owner", "max_attempts")
    assert list(stored) == [("support", 3), ("", 3), ("sales", 3)]


@pytest.mark.django_db(transaction=True)
@pytest.mark.databases("postgresql", "mysql")
def test_concurrent_calls_create_each_schedule_once():
    wanted = entries(*(f"d-{number}" for number in range(40)))
    results = []

    at_once(
        [
            lambda given=given: results.append(schedules.apply(given, remove_others="d-"))
            for given in (wanted, wanted[::-1], wanted)
        ]
    )

    assert sorted(key for each in results for key in each.created) == keys()
    assert (len(keys()), AuditEntry.objects.count()) == (40, 40)
