"""Batches that run into a row lock held by another session."""

from datetime import timedelta

import pytest
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.database import limits
from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Backfill, Calendar, Run, Schedule, ScopeLock, scope_bucket
from distcron_app.scheduler.contention import RETRY_SECONDS, BlockedRows, locked_runs
from distcron_app.scheduler.due.locked import RECHECK_SECONDS
from distcron_app.scheduler.due.reader import MIN_READ_ROWS
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.databases("postgresql", "mysql"),
]


@pytest.fixture
def holder():
    limits.prepare_session(connection=connection)
    other = connection.copy()
    other.set_autocommit(False)
    yield other
    other.close()
    connection.close()


def lock(holder, run_id):
    with holder.cursor() as cursor:
        cursor.execute("SELECT 1 FROM distcron_run WHERE id = %s FOR UPDATE", [run_id])


@pytest.mark.parametrize("find_locked", [locked_runs, lambda keys: set()], ids=["probe", "bisect"])
def test_only_the_locked_run_waits(holder, find_locked):
    member = Member(MemoryLockBackend())
    for _ in range(3):
        due_schedule(ago=1)
    runs = member.tick().claimed.runs
    blocked = BlockedRows(member.clock, find_locked)
    lock(holder, runs[0].run_id)

    def start(part):
        lifecycle.start(part, member.row.pk)

    assert blocked.write(runs, start) == [runs[0]]
    assert Run.objects.filter(state="running").count() == 2
    holder.rollback()
    member.clock.ahead += RETRY_SECONDS
    assert blocked.write(runs[:1], start) == []
    assert Run.objects.filter(state="running").count() == 3


def test_locked_run_at_the_head_of_the_queue_is_passed_over(holder, frozen_clock):
    member = Member(MemoryLockBackend())
    first, second = (lifecycle.queue_manual(due_schedule(ago=-600), by="test") for _ in range(2))
    lock(holder, first.pk)

    claims = [member.dispatcher.claim_queued(member.row.pk, 1) for _ in range(2)]

    assert [run.run_id for claimed in claims for run in claimed.runs] == [second.pk]


# More than any poll or sweep reads at once.
MANY = 1100


def multiply(row, count=MANY, **values):
    """Insert copies of the row up to ``count``. Each of ``values`` maps an index to a value."""
    model = type(row)
    row.refresh_from_db()
    same = {each.attname: getattr(row, each.attname) for each in model._meta.concrete_fields}
    same["id"] = None
    if model is Schedule:
        values["key"] = lambda index: f"{row.key}-{index}"
    models.QuerySet(model).bulk_create(
        [
            model(**same | {name: value(index) for name, value in values.items()})
            for index in range(count - 1)
        ],
        batch_size=200,
    )


def hold(holder, model, last):
    """Lock the rows up to this primary key, one by one so that InnoDB locks no others."""
    ids = model.objects.filter(pk__lte=last).values_list("pk", flat=True)
    table, key = model._meta.db_table, model._meta.pk.column
    with holder.cursor() as cursor:
        for pk in ids:
            cursor.execute(f"SELECT 1 FROM {table} WHERE {key} = %s FOR UPDATE", [pk])


def backfill_of(schedule):
    times = dict.fromkeys(["first_at", "last_at", "created_at"], database_now())
    return Backfill.objects.create(schedule=schedule, planned=1, **times)


def newest(model):
    return model.objects.order_by("pk").last().pk


@pytest.mark.parametrize("locked", ["rows", "rows with priority", "key"])
def test_locked_schedules_delay_only_themselves(holder, frozen_clock, locked):
    key = "billing" if locked == "key" else ""
    multiply(due_schedule(ago=9, concurrency_key=key, priority=int(locked == "rows with priority")))
    if key:
        ScopeLock.objects.get_or_create(pk=scope_bucket(key))
        hold(holder, ScopeLock, scope_bucket(key))
    else:
        hold(holder, Schedule, newest(Schedule))
    member, free = Member(MemoryLockBackend()), due_schedule(ago=1)

    ticks = [member.tick(capacity=2) for _ in range(3)]

    assert [[run.schedule.schedule_id for run in each.claimed.runs] for each in ticks] == [
        [],
        [free.pk],
        [],
    ]
    assert max(each.wait_seconds for each in ticks) <= RECHECK_SECONDS
    holder.rollback()
    assert member.tick(capacity=1).claimed.runs


@pytest.mark.databases("postgresql")
def test_a_claim_finds_schedules_by_key_before_the_table_is_analyzed(holder):
    with connection.cursor() as cursor:
        # Unlike the flush between tests, this resets the planner's estimate of the table's size.
        cursor.execute("TRUNCATE distcron_schedule CASCADE")
    multiply(due_schedule())
    hold(holder, Schedule, newest(Schedule))
    with CaptureQueriesContext(connection) as queries:
        Member(MemoryLockBackend()).tick()
    claims = [each["sql"] for each in queries if "unnest" in each["sql"]]
    assert claims
    with connection.cursor() as cursor:
        for sql in claims:
            cursor.execute(f"EXPLAIN {sql}")
            assert "distcron_schedule_pkey" in str(cursor.fetchall())


@pytest.mark.parametrize("is_backfill", [False, True], ids=["manual", "backfill"])
@pytest.mark.parametrize("locked", [Run, Schedule, ScopeLock])
def test_locked_queued_runs_delay_only_themselves(holder, frozen_clock, locked, is_backfill):
    def queue(schedules):
        for schedule in schedules:
            if not is_backfill:
                last = lifecycle.queue_manual(schedule, by="test", behind=True)
                continue
            now = database_now()
            backfill = backfill_of(schedule)
            lifecycle.queue_backfill(backfill, schedule, [now], start=now)
            last = Run.objects.get(backfill=backfill)
        return last

    key = "billing" if locked is ScopeLock else ""
    multiply(make_schedule(concurrency_key=key), MIN_READ_ROWS + 1)
    queue(Schedule.objects.all())
    ScopeLock.objects.get_or_create(pk=scope_bucket("billing"))
    hold(holder, locked, newest(locked))
    free = queue([make_schedule()])
    member = Member(MemoryLockBackend())

    claims = [member.dispatcher.claim_queued(member.row.pk, 1) for _ in range(3)]

    assert [[run.run_id for run in each.runs] for each in claims] == [[], [free.pk], []]
    assert member.dispatcher.queued_wait_seconds <= RECHECK_SECONDS
    holder.rollback()
    assert member.dispatcher.claim_queued(member.row.pk, 1).runs


def test_polls_that_skip_locked_rows_only_read_the_related_ones(holder, frozen_clock):
    locked, busy = due_schedule(priority=1), make_schedule(max_active=2)
    lifecycle.queue_manual(locked, by="test")
    running, queued = make_run(busy, state="running"), make_run(busy, state="queued")
    calendar = Calendar.objects.create(name="days", timezone="UTC")
    excluded = due_schedule(calendar=calendar)
    changed(calendar, weekdays=str(excluded.next_run_at.isoweekday()))
    hold(holder, Schedule, locked.pk)
    hold(holder, Calendar, calendar.pk)
    lock(holder, running.pk)
    member = Member(MemoryLockBackend())

    ticks = [member.tick(capacity=1).claimed for _ in range(2)]
    claims = [member.dispatcher.claim_queued(member.row.pk, 1) for _ in range(2)]

    assert [run.reason for run in ticks[1].skipped] == ["calendar"]
    assert [run.run_id for run in claims[1].runs] == [queued.pk]


def changed(row, **values):
    models.QuerySet(type(row)).filter(pk=row.pk).update(**values)
    return row


def ago(seconds):
    return database_now() - timedelta(seconds=seconds)


def unplanned():
    return changed(make_schedule(), next_run_at=None)


def pause_over():
    return changed(make_schedule(), state="paused", next_run_at=None, paused_until=ago(1))


def orphaned():
    return make_run(state="claimed", node=make_node(state="dead"), scheduled_at=None)


def without_schedule():
    return changed(make_run(state="queued", scheduled_at=None), schedule_id=10**9)


def past_deadline():
    schedule = make_schedule(start_deadline_seconds=1)
    return changed(lifecycle.queue_manual(schedule, by="test"), due_at=ago(9))


def of_unknown_job():
    return changed(lifecycle.queue_manual(make_schedule(), by="test"), job="gone", due_at=ago(9))


def finished_backfill():
    return backfill_of(make_schedule())


@pytest.mark.parametrize(
    "create",
    [
        unplanned,
        pause_over,
        orphaned,
        without_schedule,
        past_deadline,
        of_unknown_job,
        finished_backfill,
    ],
)
def test_a_sweep_gets_past_locked_rows(holder, create):
    first = create()
    model = type(first)
    multiply(first, 501)
    hold(holder, model, newest(model))
    node, free = make_node(jobs=registry.names()), model.objects.filter(pk=create().pk).values()
    before = free.get()

    Sweeper(config=CONFIG, clock=Clock()).sweep(node.pk, (), 0)

    assert free.get() != before


def test_locked_schedules_do_not_delay_an_automatic_pause(holder, caplog):
    first, second = (make_schedule(auto_pause_after=1) for _ in range(2))
    for schedule in (first, second):
        make_run(schedule, state="failed")
    hold(holder, Schedule, first.pk)
    member = Member(MemoryLockBackend())

    swept = Sweeper(config=CONFIG, clock=member.clock).sweep(member.row.pk, (), 0)

    assert swept.paused == (second.key,)
    assert "write_blocked" not in caplog.text
