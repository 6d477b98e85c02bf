"""``distcron_app.testing``, inside a test's transaction and outside one."""

import sys
from datetime import UTC, date, datetime, timedelta

import pytest
from celery import Celery, _state
from django.contrib.auth.models import Group
from django.db import connection, transaction

from distcron_app import JobContext, cron, current_context, job, schedules
from distcron_app.database.instants import database_now
from distcron_app.errors import InvalidArguments, UnknownJob
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.locks import lock
from distcron_app.models import ChainLink, Node, Run, Schedule
from distcron_app.operations.maintenance import begin_maintenance
from distcron_app.testing import frozen_clock, make_context, run_due, run_job, run_until
from tests.code import Code
from tests.cost import hang_guard

NINE = datetime(2024, 1, 8, 9, tzinfo=UTC)
SECOND, DAY = timedelta(seconds=1), timedelta(days=1)
DAILY = cron("0 9 * * *", timezone="UTC")


@pytest.fixture(autouse=True)
def _jobs(monkeypatch):
    Code(monkeypatch)


@pytest.fixture
def empty(db):
    Schedule.objects.all().delete()


@pytest.fixture
def clock(empty):
    with frozen_clock(NINE - SECOND) as frozen:
        yield frozen


def add(function=lambda: None, key="daily", when=DAILY, **options):
    job(name=key)(function)
    return schedules.create_or_update(key, key, when, **options)


def fail():
    raise OSError("down")


def test_run_job_needs_no_database(caplog):
    @job
    async def report(ctx: JobContext, day: date):
        assert current_context() is ctx
        print("working")
        for percent in (1, 2):
            ctx.progress(percent)
        ctx.checkpoint(day.year)
        return ctx.is_recovery

    context, stdout = make_context(is_recovery=True), sys.stdout
    assert run_job(report, {"day": "2024-01-08"}, context=context) is True
    assert (context.checkpoints, context.progress_reports) == ([2024], [(1, ""), (2, "")])
    assert (context.output(), sys.stdout, caplog.records) == ("working\n", stdout, [])
    with pytest.raises(InvalidArguments):
        run_job(report)
    with pytest.raises(OSError, match="down"):
        run_job(job(fail))


@pytest.mark.tier("ci")
@pytest.mark.parametrize("year", [2020, 2060])
def test_fixed_date_runs_once_in_the_past_or_future(empty, year):
    add()
    at, before = NINE.replace(year=year), database_now()
    (run,) = run_due(at)
    assert (run.state, run.scheduled_at, run.started_at, run.finished_at) == (
        "succeeded",
        at,
        at,
        at,
    )
    assert run_due(at) == []
    assert abs(database_now() - before) < DAY
    assert not Node.objects.alive().exists()


def test_one_off_is_due_to_the_microsecond(empty):
    at = (database_now() + DAY).replace(microsecond=123_456)
    schedules.run_once(job(fail), at)
    assert run_due(at - SECOND) == []
    assert [run.error for run in run_due(at)] == ["OSError: down"]


@pytest.mark.tier("ci")
@pytest.mark.every_database
def test_retry_resumes_from_the_checkpoint_and_starts_the_chain(clock):
    def flaky(ctx: JobContext):
        ctx.checkpoint(7)
        return ctx.last_checkpoint or fail()

    parent = add(flaky, max_attempts=2, backoff_delays=[60], backoff_jitter="none")
    follower = add(lambda: current_context().parent.result + 1, "next", None)
    ChainLink.objects.create(schedule=parent, follower=follower)
    (run,) = run_due(NINE)
    assert (run.state, run.due_at) == ("queued", NINE + 60 * SECOND)
    assert run_due(59 * SECOND) == []
    assert [(run.attempt, run.result) for run in run_due(SECOND)] == [(2, 7), (1, 8)]


@pytest.mark.tier("ci")
def test_run_until_runs_each_time_but_run_due_coalesces(clock):
    add(spread_seconds=60)
    runs = run_until(2.5 * DAY)
    assert [run.scheduled_at for run in runs] == [NINE, NINE + DAY, NINE + 2 * DAY]
    assert len(run_due(NINE + 6 * DAY + 60 * SECOND)) == 1
    assert Run.objects.filter(state="skipped").exists()
    for move in (run_due, run_until):
        with pytest.raises(ValueError, match="2024"):
            move(NINE)


@pytest.mark.tier("ci")
def test_automatic_pause_and_resume(clock):
    add(fail, max_attempts=2, auto_pause_after=1, auto_pause_minutes=36 * 60)
    runs = run_until(2.5 * DAY)
    assert [(run.scheduled_at, run.attempt) for run in runs] == [(NINE, 2), (NINE + 2 * DAY, 2)]


@pytest.mark.tier("ci")
def test_backfill_waits_for_the_end_of_maintenance(clock):
    add()
    schedules.pause("daily", reason="test")
    clock.move_to(1.5 * DAY)
    schedules.resume("daily", missed="all")
    end = clock.now + 60 * SECOND
    begin_maintenance(reason="test", until=end, actor="test", via="cli")
    runs = run_until(120 * SECOND)
    assert len(runs) == 2
    assert {(run.trigger, run.started_at) for run in runs} == {("backfill", end)}


@pytest.mark.tier("ci")
def test_selection_priority_and_raising(empty):
    for key, priority in (("low", 0), ("high", 5), ("other", 9)):
        add(fail, key, priority=priority, concurrency_key="shared")
    with frozen_clock(NINE):
        assert [run.job for run in run_due(only=["low", "high"])] == ["high", "low"]
        with pytest.raises(Schedule.DoesNotExist):
            run_due(only="typo")
        with pytest.raises(OSError, match="down"):
            run_due(raise_errors=True)
    assert Run.objects.get(job="other").state == "failed"


@pytest.mark.tier("ci")
@pytest.mark.parametrize("delivery", Schedule.Delivery.values)
@pytest.mark.parametrize("fails", [False, True])
def test_writes_and_commit_callbacks(empty, delivery, fails, django_capture_on_commit_callbacks):
    committed = []

    def write():
        with transaction.atomic(durable=delivery != "transactional"):
            Group.objects.create(name="written")
            transaction.on_commit(lambda: committed.append(1))
        return fails and fail()

    add(write, delivery=delivery)
    with django_capture_on_commit_callbacks() as left_over:
        assert run_due(NINE)[0].state == ("failed" if fails else "succeeded")
    kept = 0 if fails and delivery == "transactional" else 1
    assert (Group.objects.filter(name="written").count(), len(committed)) == (kept, kept)
    assert left_over == []


@pytest.mark.parametrize(
    "function",
    [lambda: Group.objects.create(name=None), lambda: connection.cursor().execute("not sql")],
)
@pytest.mark.every_database
def test_database_error_leaves_the_test_usable(empty, function):
    add(function)
    assert run_due(NINE)[0].state == "failed"


def test_cooperative_timeout(empty):
    add(lambda: current_context().wait(60), run_timeout_seconds=1)
    assert run_due(NINE)[0].reason == "timeout"


def test_endless_work_is_an_error(empty, monkeypatch):
    monkeypatch.setattr("distcron_app.testing.node.MAX_ATTEMPTS", 3)
    add(lambda: schedules.run_now("daily", queue_if_busy=True))
    with pytest.raises(RuntimeError, match="daily"):
        run_due(NINE)


@pytest.mark.django_db(transaction=True)
def test_autocommit_without_redis_or_celery(empty, monkeypatch, settings):
    def locked():
        with lock("report", ttl=5):
            return schedules.pause("daily", reason="done").state

    settings.DISTCRON = {"LOCK_BACKEND": "redis", "CELERY_QUEUES": ["default"]}
    schedules.run_now(add(locked, when=None).key)
    with monkeypatch.context() as patch:
        patch.setattr("redis.ConnectionPool.get_connection", lambda *_, **__: pytest.fail("Redis"))
        assert run_due(raise_errors=True)[0].result == "paused"


def test_a_later_call_records_the_outcome_of_a_task(clock, monkeypatch, settings):
    app = Celery(broker="memory://", backend="cache+memory://", set_as_current=False, fixups=[])
    monkeypatch.setattr(_state._tls, "current_app", app)
    app.task(name="shop.total", shared=False)(fail)
    app.conf.task_default_queue = "unread"
    settings.DISTCRON = {"CELERY_TASKS": ["shop.total"], "LOCK_BACKEND": "memory"}
    schedules.create_or_update("total", CELERY_TASK, DAILY, arguments={"task": "shop.total"})
    with app:
        (run,) = run_due(NINE, raise_errors=True)
        assert run.state == "running"
        app.backend.mark_as_done(run.result["task_id"], 3)
        run_due()
    run.refresh_from_db()
    assert (run.state, run.result) == ("succeeded", 3)


def test_a_celery_task_is_refused_with_the_job_that_sends_it():
    task = Celery(set_as_current=False, fixups=[]).task(name="shop.total", shared=False)(fail)
    with pytest.raises(UnknownJob) as caught:
        run_job(task)
    assert (caught.value.name, caught.value.nearest) == ("shop.total", (CELERY_TASK,))


def announcing_middleware(get_result):
    def middleware(attempt):
        print(attempt.context.schedule_key)
        return get_result(attempt)

    return middleware


def test_job_middleware_applies(empty, settings):
    settings.DISTCRON = {"JOB_MIDDLEWARE": [f"{__name__}.announcing_middleware"]}
    add(fail)
    assert run_due(NINE)[0].text.output == "daily\n"
    context = make_context()
    with pytest.raises(OSError, match="down"):
        run_job(fail, context=context)
    assert context.output() == "test\n"


def test_a_job_may_move_the_clock_past_the_lease_of_the_node(clock):
    for key in ("first", "second", "third"):
        add(lambda: clock.move_to(20 * SECOND), key)
    with hang_guard():
        runs = run_due(NINE)
    assert [run.state for run in runs] == ["succeeded"] * 3
