"""The queries of the hot path find an index, whatever the size of the history."""

from collections.abc import Sequence
from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import ClaimedRun, Finished, ScheduleSnapshot
from distcron_app.lifecycle.nodes import Shard
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.due.reader import MIN_READ_ROWS, DueReader
from tests.factories import make_node, make_schedule
from tests.integration.queries.plans import plan_of

SQLITE_INDEXES = ["distcron_run_history"] if connection.vendor == "sqlite" else []

pytestmark = pytest.mark.django_db


def indexes_used(plan: str, names: Sequence[str]) -> bool:
    return any(name in plan for name in names)


def fill_history() -> Schedule:
    schedules = [make_schedule() for _ in range(50)]
    Run.objects.bulk_create(
        Run(
            schedule=schedule,
            schedule_name="x",
            job="x",
            delivery="at_most_once",
            due_at=schedule.created_at,
            state="succeeded",
        )
        for schedule in schedules
    )
    # The database copies rows much faster than Django builds them.
    names = [field.column for field in Run._meta.concrete_fields if not field.primary_key]
    columns = ", ".join(map(connection.ops.quote_name, names))
    copies = " UNION ALL ".join(["SELECT 1 AS one"] * 99)
    with connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO distcron_run ({columns}) "
            f"SELECT {columns} FROM distcron_run, ({copies}) copies ORDER BY schedule_id"
        )
    return schedules[25]


@pytest.mark.tier("ci")
def test_the_overlap_check_reads_open_runs_only() -> None:
    schedule = fill_history()
    plan = plan_of(Run.objects.filter(state__in=Run.OPEN_STATES, schedule__in=[schedule.pk]))
    # SQLite uses no partial index for parameters; the schedule's own rows are few there.
    assert indexes_used(plan, ["distcron_run_open", *SQLITE_INDEXES])


@pytest.mark.tier("ci")
def test_queued_runs_are_found_by_index() -> None:
    fill_history()
    names = ["distcron_run_open", "distcron_run_open_due"]
    assert indexes_used(plan_of(Run.objects.queued_due()), names)


@pytest.mark.every_database
def test_due_schedules_are_found_by_index() -> None:
    make_schedule()
    assert indexes_used(plan_of(Schedule.objects.due()), ["distcron_schedule_due"])


def flood(priority: int) -> None:
    """Insert more due schedules than a node reads at once, older than any other."""
    now = database_now()
    Schedule.objects.bulk_create(
        Schedule(
            key=f"flood{priority}-{number}",
            name="x",
            job="project.demo.heartbeat",
            cron="0 0 * * *",
            next_run_at=now - timedelta(hours=1, milliseconds=number),
            priority=priority,
        )
        for number in range(MIN_READ_ROWS + 1)
    )


@pytest.mark.tier("ci")
@pytest.mark.parametrize("floods", [(0,), (-20, -10), (-20, -10, 0)])
def test_higher_priority_rows_are_found_behind_floods(floods: tuple[int, ...]) -> None:
    for priority in floods:
        flood(priority)
    now = database_now()
    wanted = {make_schedule(priority=priority).pk for priority in (max(floods) + 1, 50)}
    Schedule.objects.filter(pk__in=wanted).update(next_run_at=now)
    read = DueReader(get_config(), Clock()).schedules(1, 0, without=(), shard=Shard(), at=now)
    assert wanted < {due.pk for due in read}


@pytest.mark.databases("postgresql")
def test_a_flood_of_low_priority_is_passed_over_within_the_index() -> None:
    flood(-5)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE distcron_schedule")
    plan = plan_of(Schedule.objects.due().filter(priority__gt=-5))
    condition = plan.partition("Index Cond")[2].partition("Filter")[0]
    assert "priority > '-5'" in condition


@pytest.mark.databases("postgresql")
def test_a_claimed_run_has_an_entry_in_three_indexes() -> None:
    """Every additional index slows each claim; see docs/internals/decisions.md."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT indexrelid::regclass::text FROM pg_index "
            "WHERE indrelid = 'distcron_schedule'::regclass AND indpred IS NULL"
        )
        found = {name for (name,) in cursor.fetchall()}
    wanted = {"distcron_schedule_pkey", "distcron_schedule_key", "distcron_schedule_due"}
    assert found == wanted


@pytest.mark.tier("ci")
def test_ended_runs_are_found_by_schedule_state_and_age() -> None:
    schedule = fill_history()
    Run.objects.update(finished_at=schedule.created_at)
    old = schedule.created_at - timedelta(days=30)
    states = ["succeeded", "skipped", "cancelled"]
    ids = [schedule.pk, schedule.pk + 1]
    plan = plan_of(Run.objects.filter(schedule__in=ids, state__in=states, finished_at__lt=old))
    assert indexes_used(plan, ["distcron_run_ended"])


@pytest.mark.databases("postgresql")
@pytest.mark.parametrize(
    ("rare", "index"),
    [
        ({"state": "cancelled"}, "distcron_run_trouble"),
        ({"reason": "shutdown"}, "distcron_run_reason"),
    ],
)
def test_rare_runs_are_found_without_a_walk_through_the_history(
    rare: dict[str, str], index: str
) -> None:
    fill_history()
    assert index in plan_of(Run.objects.filter(**rare).order_by("-id"))


@pytest.mark.databases("postgresql")
def test_starts_and_ends_are_written_by_key_when_no_run_was_open_lately() -> None:
    """Otherwise PostgreSQL scans all runs and compares each open one with each report."""
    schedule = fill_history()
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE distcron_run")
    ids = list(Run.objects.values_list("pk", flat=True)[:500])
    Run.objects.filter(pk__in=ids).update(state="claimed", owner_token="x")
    now = database_now()
    snapshot = ScheduleSnapshot(schedule.pk, schedule.key, "x", "x", {}, "at_most_once", 1)
    claimed = [ClaimedRun(pk, now, now, "claimed", 0, 0, "x", snapshot) for pk in ids]
    with CaptureQueriesContext(
        connection,
    ) as found:
        assert lifecycle.start(claimed, make_node().pk) == set(ids)
        reports = [Finished(pk, 0, "x", "succeeded", now) for pk in ids]
        assert lifecycle.finish(reports).accepted == set(ids)
    written = [each["sql"] for each in found if each["sql"].startswith("\nUPDATE distcron_run ")]
    assert len(written) == 2
    with connection.cursor() as cursor:
        for statement in written:
            cursor.execute(f"EXPLAIN {statement}")
            plan = "\n".join(line for (line,) in cursor.fetchall())
            assert "Index Scan using distcron_run_pkey" in plan


@pytest.mark.databases("postgresql")  # the partial indexes
def test_sweep_queries_use_small_indexes() -> None:
    Schedule.objects.bulk_create(
        Schedule(key=f"key-{number}", name="x", job="x", kind="cron", cron="0 0 * * *")
        for number in range(500)
    )
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE distcron_schedule")
    assert indexes_used(plan_of(Schedule.objects.watched()), ["distcron_schedule_watched"])
    plan = plan_of(Schedule.objects.pause_expired())
    by_state = ["distcron_schedule_due", "distcron_schedule_priority"]
    assert indexes_used(plan, ["distcron_schedule_pause_end", *by_state])


@pytest.mark.tier("ci")
def test_the_history_of_a_schedule_is_read_in_order_by_index() -> None:
    schedule = fill_history()
    plan = plan_of(Run.objects.filter(schedule=schedule.pk).order_by("-id")[:50])
    assert indexes_used(plan, ["distcron_run_history"])


@pytest.mark.databases("postgresql")  # the partial index
def test_the_open_runs_of_a_concurrency_key_are_found_by_a_small_index() -> None:
    schedule = fill_history()
    # Enough open runs to make the index of all open runs the more expensive plan.
    Run.objects.bulk_create(
        Run(
            schedule=schedule,
            schedule_name="x",
            job="x",
            delivery="at_most_once",
            due_at=schedule.created_at,
            state="queued",
            concurrency_key=f"key-{number}" if number % 10 == 0 else "",
        )
        for number in range(5000)
    )
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE distcron_run")
    keyed = Run.objects.filter(state__in=Run.OPEN_STATES, concurrency_key__in=["a", "b"])
    plan = plan_of(keyed.exclude(concurrency_key=""))
    assert indexes_used(plan, ["distcron_run_scope"])
