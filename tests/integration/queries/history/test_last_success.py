"""``ctx.last_success_at``: which runs count, and that deleting history does not change it."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app import cron, current_context, job, lifecycle, schedules
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history import partition_pruning
from distcron_app.models import ChainLink, ChainStart, Run, Schedule
from distcron_app.testing import frozen_clock, make_context, run_due, run_job, run_until
from distcron_app.workers.attempts.runner import Assignment
from tests.code import Code
from tests.factories import make_run, make_schedule
from tests.integration.partitioned import partition_as_if_earlier

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

NINE = datetime(2024, 1, 8, 9, tzinfo=UTC)
SECOND, HOUR, DAY = timedelta(seconds=1), timedelta(hours=1), timedelta(days=1)
DAILY = cron("0 9 * * *", timezone="UTC")


@pytest.fixture(autouse=True)
def _empty(monkeypatch):
    Code(monkeypatch)
    Schedule.objects.all().delete()


@pytest.fixture
def clock():
    with frozen_clock(NINE - SECOND) as frozen:
        yield frozen


def add(function, key="daily", when=DAILY, **options):
    job(name=key)(function)
    return schedules.create_or_update(key, key, when, **options)


def ended(schedule, at, state="succeeded", **values):
    times = {"scheduled_at": at, "due_at": at, "finished_at": at + SECOND}
    return make_run(schedule, state, **times | values)


def chained(schedule, at, finished_at):
    run = ended(schedule, finished_at - SECOND, scheduled_at=None, trigger="chain")
    parent = {"parent_id": run.pk, "attempt": 1, "state": "succeeded", "depth": 1}
    ChainStart.objects.create(run=run, schedule=schedule, scheduled_at=at, **parent)


def context(schedule, at, run_id=0):
    return Assignment(run_id, schedule.pk, schedule.key, schedule.job, {}, at, 1, 1).context()


def prune_all():
    after = 0
    while after is not None:
        after = lifecycle.prune(after, batch=1).after


@pytest.mark.tier("ci")
@pytest.mark.parametrize("delivery", ["at_most_once", "transactional"])
def test_it_is_the_previous_success_and_skips_failures(clock, delivery):
    seen = []

    def export(ctx):
        seen.append(current_context().last_success_at)
        if ctx.scheduled_at == NINE + DAY:
            raise OSError("down")

    add(export, delivery=delivery)
    run_until(NINE + 3 * DAY)
    assert seen == [None, NINE, NINE, NINE + 2 * DAY]


@pytest.mark.tier("ci")
def test_a_manual_run_reads_it_but_does_not_advance_it(clock):
    seen = []
    add(lambda ctx: seen.append(ctx.last_success_at))
    run_due(NINE)
    clock.move_to(NINE + HOUR)
    schedules.run_now("daily")
    run_until(NINE + DAY)
    assert seen == [None, NINE, NINE]


@pytest.mark.tier("ci")
def test_a_follower_gets_the_time_that_its_previous_run_inherited(clock):
    seen = []
    follower = add(lambda ctx: seen.append(ctx.last_success_at), "follower", None)
    ChainLink.objects.create(schedule=add(lambda: None), follower=follower, event="succeeded")
    run_until(NINE + 2 * DAY)
    assert seen == [None, NINE, NINE + DAY]


def test_it_is_before_the_time_of_a_backfill_and_ignores_backfills():
    schedule = make_schedule()
    for days in (0, 2, 3):
        ended(schedule, NINE + days * DAY)
    ended(schedule, NINE + DAY, scheduled_at=None, nominal_at=NINE + DAY, trigger="backfill")
    ended(make_schedule(), NINE + DAY)
    assert context(schedule, NINE + 2 * DAY).last_success_at == NINE
    assert context(schedule, NINE).last_success_at is None


def test_a_retry_ignores_an_overlapping_run_that_succeeded_since_the_first_attempt():
    schedule, at = make_schedule(), NINE + 2 * HOUR
    ended(schedule, NINE)
    ended(schedule, NINE + HOUR, finished_at=at + SECOND)
    run = make_run(schedule, "running", scheduled_at=at, first_started_at=at, attempt=2)
    assert context(schedule, at, run.pk).last_success_at == NINE


def test_only_the_first_read_queries_and_the_value_stays(django_assert_num_queries):
    schedule = make_schedule()
    with django_assert_num_queries(0):
        ctx = context(schedule, NINE + DAY)
        repr(ctx)
    assert ctx.last_success_at is None
    ended(schedule, NINE)
    with django_assert_num_queries(0):
        assert ctx.last_success_at is None


@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("limits", [{"keep_days": 1}, {"keep_days": 0, "keep_succeeded": 1}])
def test_pruning_does_not_change_it(settings, limits, use_tz):
    settings.USE_TZ, settings.TIME_ZONE = use_tz, "Asia/Jakarta"
    schedule = make_schedule(**limits)
    ended(schedule, NINE + HOUR)
    ended(schedule, NINE)
    ended(schedule, NINE + 2 * HOUR, scheduled_at=None, trigger="manual")
    for hours in (3, 4):
        ended(schedule, NINE + hours * HOUR, "skipped")
    before = context(schedule, NINE + DAY).last_success_at
    prune_all()
    assert not Run.objects.filter(state="succeeded").exists()
    after = context(schedule, NINE + DAY).last_success_at
    assert before == after == NINE + HOUR
    assert before.utcoffset() == after.utcoffset() == timedelta()
    assert context(schedule, NINE).last_success_at is None


def test_chained_runs_of_old_or_future_times_do_not_move_it_even_when_pruned():
    schedule = make_schedule(keep_days=1)
    chained(schedule, NINE, NINE + HOUR)
    chained(schedule, NINE - DAY, NINE + 2 * HOUR)
    chained(schedule, NINE + 9 * HOUR, NINE + 3 * HOUR)
    assert context(schedule, NINE + DAY).last_success_at == NINE
    prune_all()
    assert not Run.objects.exists()
    assert context(schedule, NINE + DAY).last_success_at == NINE


@pytest.mark.databases("postgresql")
def test_it_is_right_while_and_after_a_partition_is_dropped(settings):
    settings.DISTCRON = settings.DISTCRON | {"KEEP_DAYS": 3, "KEEP_FAILED_DAYS": 3}
    partition_as_if_earlier(days=20, by="day")
    schedule, now = make_schedule(), database_now()
    ended(schedule, now - 15 * DAY)
    ended(schedule, now - DAY, "failed")
    for partition in partition_pruning.expired_partitions():
        partition_pruning._try_detach(partition)
    assert not Run.objects.filter(state="succeeded").exists()
    assert context(schedule, now).last_success_at == now - 15 * DAY
    partition_pruning.drop_partitions()
    assert context(schedule, now).last_success_at == now - 15 * DAY
    assert [day.succeeded for day in schedule.pruned_days.all()] == [1]


@pytest.mark.databases("sqlite")
def test_every_query_uses_an_index():
    schedule = make_schedule()
    chained(schedule, NINE, NINE + HOUR)
    with CaptureQueriesContext(connection) as queries:
        assert context(schedule, NINE + DAY).last_success_at == NINE
    with connection.cursor() as cursor:
        for query in queries:
            cursor.execute(f"EXPLAIN QUERY PLAN {query['sql']}")
            assert "SCAN" not in str(cursor.fetchall()), query


def test_an_async_job_awaits_it(clock):
    seen = []

    async def export(ctx):
        with pytest.raises(RuntimeError, match=r"await ctx\.alast_success_at"):
            _value = ctx.last_success_at
        seen.append((await ctx.alast_success_at(), ctx.last_success_at))

    add(export)
    run_until(NINE + DAY, raise_errors=True)
    assert seen == [(None, None), (NINE, NINE)]


def test_a_test_supplies_it():
    job(name="export")(lambda ctx: str(ctx.last_success_at))
    given = make_context(last_success_at=NINE.astimezone(ZoneInfo("Asia/Jakarta")))
    assert run_job("export", context=given) == "2024-01-08 09:00:00+00:00"
    assert run_job("export") == "None"
    with pytest.raises(ValueError, match="aware"):
        make_context(last_success_at=NINE.replace(tzinfo=None))
