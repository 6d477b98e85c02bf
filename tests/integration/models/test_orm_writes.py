"""Every way to write a schedule ends in a run, a row with the reason, or an exception."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django.core import serializers
from django.db import connection, transaction

from distcron_app.database.instants import database_now
from distcron_app.errors import StaleVersion
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Calendar, CalendarEntry, Run, Schedule
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.factories import make_schedule
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.every_database,
    pytest.mark.usefixtures("frozen_clock"),
]

JOB = "project.demo.heartbeat"
SECOND, HOUR = timedelta(seconds=1), timedelta(hours=1)
ALL_FIELDS = [field.name for field in Schedule._meta.concrete_fields if not field.primary_key]


def build(**values):
    return Schedule(**{"key": "digest", "name": "Digest", "job": JOB} | values)


def loaded(**values):
    schedule = Schedule.objects.get()
    for name, value in values.items():
        setattr(schedule, name, value)
    return schedule


def upsert(schedule, fields):
    target = ["key"] if connection.features.supports_update_conflicts_with_target else None
    Schedule.objects.bulk_create(
        [schedule], update_conflicts=True, update_fields=fields, unique_fields=target
    )


CREATE = {
    "save": lambda **values: build(**values).save(),
    "bulk_create": lambda **values: Schedule.objects.bulk_create([build(**values)]),
    "upsert": lambda **values: upsert(build(**values), list(values)),
}
EDIT = {
    "save": lambda **values: loaded(**values).save(),
    "update_or_create": lambda **values: Schedule.objects.update_or_create(values, key="digest"),
    "update": lambda **values: Schedule.objects.update(**values),
    "bulk_update": lambda **values: Schedule.objects.bulk_update([loaded(**values)], ALL_FIELDS),
    "upsert": lambda **values: upsert(build(**values), list(values)),
}


@pytest.fixture(params=CREATE)
def create(request):
    return CREATE[request.param]


@pytest.fixture(params=EDIT)
def edit(request):
    return EDIT[request.param]


@pytest.fixture
def overdue(frozen_clock):
    """Return when an hourly schedule became due: ten seconds ago, while no node ran."""
    at = database_now().replace(microsecond=0) + 10 * SECOND
    build(kind="interval", interval_seconds=3600, interval_anchor=at).save()
    frozen_clock.advance(20)
    return at


def run_node():
    """Let a node sweep and claim once; return the whole history."""
    node = Member(MemoryLockBackend())
    Sweeper(config=CONFIG, clock=node.clock).sweep(node.row.pk, (), 0)
    for run in node.tick().claimed.runs:
        node.finish(run)
    return [(run.scheduled_at, run.reason or run.state) for run in Run.objects.order_by("pk")]


@pytest.mark.tier("ci")
def test_a_one_off_for_now_runs_once(create):
    at = database_now() - SECOND
    create(kind="once", run_at=at)
    assert run_node() == [(at, "succeeded")]
    loaded(name="Renamed").save()
    upsert(build(kind="once", run_at=at), ["run_at"])
    assert run_node() == [(at, "succeeded")]
    assert loaded().state == "exhausted"


def test_a_one_off_that_comes_due_before_a_node_sees_it_runs(create, frozen_clock):
    at = database_now() + SECOND
    create(kind="once", run_at=at)
    frozen_clock.advance(3600)
    run_node()
    assert Run.objects.values_list("scheduled_at", "state").get() == (at, "succeeded")


def test_a_one_off_in_the_past_is_recorded_as_missed(create):
    at = database_now() - HOUR
    create(kind="once", run_at=at)
    assert run_node() == [(at, "misfire")]
    assert loaded().state == "exhausted"


@pytest.mark.parametrize("original_offset", [HOUR, -HOUR], ids=["pending", "finished"])
@pytest.mark.parametrize("is_bulk", [False, True])
def test_a_copy_runs_at_its_own_time(original_offset, is_bulk):
    at = database_now() - SECOND
    build(kind="once", run_at=at + original_offset).save()
    copy = loaded(pk=None, key="copy", run_at=at)
    copy._state.adding = True
    Schedule.objects.bulk_create([copy]) if is_bulk else copy.save()
    run_node()
    runs = Run.objects.filter(schedule__key="copy")
    assert list(runs.values_list("scheduled_at", "state")) == [(at, "succeeded")]


def test_a_one_off_from_a_fixture_runs():
    at = database_now().replace(microsecond=0)
    text = serializers.serialize("json", [build(kind="once", run_at=at, created_at=at)])
    next(serializers.deserialize("json", text)).save()
    assert run_node() == [(at, "succeeded")]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("seconds", "outcome"), [(5, "succeeded"), (-5, "succeeded"), (-3600, "misfire")]
)
def test_a_finished_one_off_can_be_rescheduled(edit, frozen_clock, seconds, outcome):
    at = database_now()
    build(kind="once", run_at=at).save()
    run_node()
    edit(run_at=at + seconds * SECOND)
    frozen_clock.advance(10)
    assert run_node() == [(at, "succeeded"), (at + seconds * SECOND, outcome)]


@pytest.mark.tier("ci")
def test_fixing_an_invalid_schedule_reactivates_it(edit):
    at = database_now()
    build(kind="once", run_at=at, job="typo").save()
    assert loaded().state == "invalid"
    edit(job=JOB)
    assert (loaded().state, loaded().state_reason) == ("active", "")
    assert run_node() == [(at, "succeeded")]


def test_an_occurrence_survives_the_schedule_being_marked_invalid(overdue):
    Schedule.objects.mark_invalid("The lock level is not configured.")
    loaded().save()
    assert run_node() == [(overdue, "succeeded")]


def test_a_new_expression_moves_the_next_run_and_outdates_open_forms(edit):
    build(cron="0 0 29 2 *").save()
    stale = loaded()
    edit(cron="* * * * *")
    assert run_node() == []
    assert loaded().next_run_at <= database_now() + 60 * SECOND
    with pytest.raises(StaleVersion):
        stale.save()


@pytest.mark.tier("ci")
def test_a_due_occurrence_that_edits_do_not_affect_runs(edit, overdue):
    edit(ends_at=overdue + 1000 * HOUR)
    edit(interval_seconds=7200)
    assert run_node() == [(overdue, "succeeded")]
    assert loaded().next_run_at == overdue + 2 * HOUR


def test_due_occurrences_that_an_edit_removes_get_one_row(edit, overdue, frozen_clock):
    frozen_clock.advance(7200)
    edit(interval_seconds=7)
    assert run_node() == [(overdue, "edited")]
    assert Run.objects.get().details["count"] == 3


@pytest.mark.parametrize(
    "values",
    [{"kind": "manual"}, {"timezone": "Mars/Base"}, {"ends_at": datetime(2020, 1, 1, tzinfo=UTC)}],
)
def test_an_edit_that_stops_the_schedule_leaves_a_row(overdue, values):
    Schedule.objects.update(**values)
    assert run_node() == [(overdue, "edited")]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("policy", "outcome"), [("from_now", "paused"), ("misfire", "succeeded")])
def test_a_pause_accounts_for_the_due_occurrence(edit, overdue, policy, outcome):
    edit(state="paused", on_resume=policy)
    edit(max_runs=50)
    edit(state="active")
    assert run_node() == [(overdue, outcome)]


def test_an_instance_read_before_the_claim_does_not_repeat_it(overdue):
    schedule = loaded(interval_seconds=7)
    run_node()
    schedule.save()
    assert run_node() == [(overdue, "succeeded")]


def test_fields_that_are_not_saved_do_not_affect_the_plan(overdue):
    loaded(interval_seconds=7, name="Renamed").save(update_fields=["name"])
    assert loaded().next_run_at == overdue


def test_empty_update_fields_saves_nothing(overdue):
    before = loaded()
    loaded(name="Renamed").save(update_fields=[])
    assert (loaded().name, loaded().version) == (before.name, before.version)


def test_upserting_every_field_keeps_the_fencing_token(overdue):
    run_node()
    token = loaded().fencing_token
    upsert(build(cron="* * * * *"), ALL_FIELDS)
    assert loaded().fencing_token == token > 0


def test_editing_a_calendar_keeps_the_due_occurrence(overdue):
    calendar = Calendar.objects.create(name="Holidays")
    calendar.schedules.add(loaded())
    calendar.save()
    assert run_node() == [(overdue, "succeeded")]


def test_values_are_converted_as_the_fields_store_them(create):
    create(kind="once", run_at="2100-01-01T10:00+01:00", timezone=ZoneInfo("Europe/Paris"))
    run_node()
    assert loaded().timezone == "Europe/Paris"
    assert loaded().next_run_at == datetime(2100, 1, 1, 9, tzinfo=UTC)


def test_a_naive_time_is_refused(create):
    with pytest.raises(ValueError, match="aware"):
        create(kind="once", run_at=database_now().replace(tzinfo=None))


def test_bulk_writes_to_a_calendar_reach_its_schedules():
    calendar = Calendar.objects.create(name="Holidays", timezone="UTC")
    monday = datetime(2100, 1, 4, 9, tzinfo=UTC)
    build(
        kind="once", run_at=monday, timezone="UTC", calendar=calendar, calendar_action="next"
    ).save()

    def planned_day():
        run_node()
        return loaded().next_run_at.day

    day = monday.date()
    CalendarEntry.objects.bulk_create([CalendarEntry(calendar=calendar, first=day, last=day)])
    assert planned_day() == 5
    calendar.entries.update(last=day.replace(day=5))
    assert planned_day() == 6
    Calendar.objects.update(weekdays="3")
    assert planned_day() == 7
    calendar.entries.all().delete()
    assert planned_day() == 4


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("end", "stored"), [("commit", "checked"), ("rollback", "")])
def test_an_update_works_without_autocommit(end, stored):
    rows = Schedule.objects.filter(pk=make_schedule().pk)
    transaction.set_autocommit(False)
    try:
        assert rows.update(state_reason="checked") == 1
    finally:
        getattr(transaction, end)()
        transaction.set_autocommit(True)

    assert rows.get().state_reason == stored
