"""A batch of state changes equals the single changes, in a fixed number of statements."""

from datetime import timedelta

import pytest
from django.contrib.admin.models import LogEntry
from django.db import DataError, transaction
from django.db.models.signals import pre_save

from distcron_app.database import bulk
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Calendar, ChainLink, Run, Schedule
from distcron_app.models.schedule_batches import ROWS_PER_TRANSACTION
from distcron_app.operations import pauses
from distcron_app.operations.edits import delete_schedules, move_to_zone
from tests.factories import make_run, make_schedule, make_user
from tests.integration.set_based import count_statements, outcome_of, receiving, signals_of

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


def pause(rows, **options):
    return pauses.pause(rows, reason="Outage", actor="ana", via="cli", **options)


def resume(rows, **options):
    return pauses.resume(rows, actor="ana", via="cli", **options)


def resume_with_misfire(rows, **options):
    return resume(rows, missed="misfire", **options)


def delete(rows, **options):
    return delete_schedules(rows, reason="Closed", actor="ana", via="cli", **options)


def move(rows, **options):
    return move_to_zone(rows, "Europe/Riga", actor="ana", via="cli", **options)


every_change = pytest.mark.parametrize("change", [pause, resume, resume_with_misfire, delete, move])


def make_mix(clock, change, copies=1):
    """Return schedules of every kind that have been due, or paused, for two days."""
    now = database_now()
    calendar, _is_new = Calendar.objects.get_or_create(name="Weekends", weekdays="5,6")
    kinds = [
        {},
        {"cron": "*/5 * * * *", "on_resume": "misfire"},
        {"calendar": calendar, "calendar_action": "next"},
        {"kind": "interval", "interval_seconds": 90, "interval_anchor": now},
        {"kind": "once", "run_at": now + timedelta(hours=1)},
        {"kind": "manual", "job": "tests.call_api", "arguments": {"api_key": 'se"cr\\et, {1}'}},
        {"job": "missing"},
    ]
    rows = [make_schedule(**values) for values in kinds * copies]
    make_run(rows[1], scheduled_at=now + timedelta(minutes=1))
    ChainLink.objects.create(schedule=rows[0], follower=rows[1])
    if change in (resume, resume_with_misfire):
        pause(rows)
    clock.advance(2 * 86_400)
    return rows


@pytest.mark.tier("ci")
@every_change
@pytest.mark.parametrize("observe", [outcome_of, signals_of])
def test_batch_equals_single_changes(frozen_clock, change, observe):
    rows = make_mix(frozen_clock, change)
    options = {"user": make_user(), "idempotency_key": "click"}

    together = observe(lambda: change(rows, **options))

    assert together == observe(lambda: [change([row], **options) for row in rows])
    assert together != observe(lambda: None)


@pytest.mark.tier("ci")
@every_change
def test_statements_do_not_grow_with_the_batch(frozen_clock, change):
    options = {"user": make_user(), "idempotency_key": "click"}
    change(make_mix(frozen_clock, change)[:1], **options)  # caches the content type
    few, many = make_mix(frozen_clock, change), make_mix(frozen_clock, change, copies=4)

    counts = [count_statements(lambda rows=rows: change(rows, **options)) for rows in (few, many)]

    assert counts[0] == counts[1] < 25


def test_resume_records_the_missed_runs_of_each_schedule(frozen_clock):
    rows = [make_schedule(timezone="UTC"), make_schedule(cron="0 * * * *", timezone="UTC")]
    pause(rows)
    frozen_clock.advance(2 * 86_400)

    resume(rows)

    runs = Run.objects.order_by("schedule_id")
    assert [(run.reason, run.details["count"]) for run in runs] == [("paused", 2), ("paused", 48)]


def test_repeated_request_leaves_resumed_schedules_alone():
    first, second, third = (make_schedule() for _ in range(3))
    pause([first, second], idempotency_key="click")
    resume([first, second])

    result = pause([first, second, third], idempotency_key="click")

    assert (result.changed, result.unchanged) == ((third,), (first, second))


def test_admin_history_is_written_without_time_zone_support(settings):
    settings.USE_TZ, settings.TIME_ZONE = False, "Asia/Jakarta"
    user, rows = make_user(), [make_schedule() for _ in range(3)]

    pause(rows[:1], user=user)
    pause(rows[1:], user=user)

    first, *others = LogEntry.objects.order_by("id")
    assert [abs(each.action_time - first.action_time).seconds // 3600 for each in others] == [0, 0]


def test_value_set_by_a_receiver_is_stored():
    def add_ticket(instance, **_):
        instance.state_reason += f" ({instance.key})"

    rows = [make_schedule("a"), make_schedule("b")]
    with receiving(pre_save, Schedule, add_ticket):
        pause(rows)

    assert [row.state_reason for row in Schedule.objects.all()] == ["Outage (a)", "Outage (b)"]


@pytest.mark.tier("ci")
def test_selection_larger_than_a_batch_is_changed_whole():
    count = ROWS_PER_TRANSACTION + 2
    Schedule.objects.bulk_create(Schedule(key=f"k{n}", kind="manual") for n in range(count))

    assert len(pause(Schedule.objects.all()).changed) == count
    assert len(delete(Schedule.objects.filter(state="paused")).changed) == count
    assert (Schedule.objects.count(), AuditEntry.objects.count()) == (0, 2 * count)


@pytest.mark.databases("postgresql", "mysql")
@pytest.mark.parametrize("second", ["x" * 201, "short"])
def test_text_that_is_too_long_is_not_truncated(second):
    names = {make_schedule().pk: ["x" * 201], make_schedule().pk: [second]}
    with pytest.raises(DataError), transaction.atomic():
        bulk.update_rows(Schedule, ["name"], names)
