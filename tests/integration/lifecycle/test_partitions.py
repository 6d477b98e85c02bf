"""Partitioning preserves all runs and daily totals."""

import importlib
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.conf import settings
from django.db import IntegrityError, connection, connections, models, transaction
from django.test import override_settings

from distcron_app import lifecycle
from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.errors import PartitionsRefused
from distcron_app.lifecycle.history import partition_pruning
from distcron_app.lifecycle.history.partitions import Period
from distcron_app.models import Attempt, Backfill, Run, RunDay, RunOutput, Schedule
from distcron_app.queries.history.statistics import daily_counts
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.clock import ManualClock
from tests.factories import make_node, make_run, make_schedule
from tests.integration.partitioned import partition_as_if_earlier
from tests.services import wait_for

pytestmark = [pytest.mark.django_db, pytest.mark.databases("postgresql")]

partitions_module: Any = importlib.import_module("distcron_app.lifecycle.history.partitions")
pruning_module: Any = importlib.import_module("distcron_app.lifecycle.history.partition_pruning")


@pytest.fixture(autouse=True)
def three_days() -> Iterator[None]:
    with override_settings(DISTCRON=settings.DISTCRON | {"KEEP_DAYS": 3, "KEEP_FAILED_DAYS": 3}):
        yield


def run_sql(statement: str, *values: Any) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement, values)
        rows = cursor.fetchall() if cursor.description else []
    return [row[0] if len(row) == 1 else row for row in rows]


def partition_of(run: Run) -> str:
    (name,) = run_sql("SELECT tableoid::regclass::text FROM distcron_run WHERE id = %s", run.pk)
    return str(name)


def occurrence(schedule: Schedule, *, days: float, state: str = "succeeded", **values: Any) -> Run:
    """Return a two-second run that was scheduled the given number of days ago."""
    at = database_now().replace(microsecond=0) - timedelta(days=days)
    facts: dict[str, Any] = {"scheduled_at": at, "due_at": at, "started_at": at}
    if state not in Run.OPEN_STATES:
        facts["finished_at"] = at + timedelta(seconds=2)
    return make_run(schedule=schedule, state=state, **facts | values)


def enable(by: Period = "month") -> list[str]:
    return [each.name for each in lifecycle.partition_runs(by, say=lambda _text: None)]


def indexes_of(table: str) -> dict[str, int]:
    """Return the definition of each index, with the file that it is in."""
    return dict(
        run_sql(
            "SELECT replace(pg_get_indexdef(indexrelid), '_rest', ''), "
            "pg_relation_filenode(indexrelid) FROM pg_index WHERE indrelid = %s::regclass",
            table,
        )
    )


class TestEnableAndDisable:
    def test_existing_runs_stay_in_place_and_ids_continue(self) -> None:
        runs = [occurrence(make_schedule(), days=days) for days in (0, 40)] + [make_run()]
        before = indexes_of("distcron_run")
        enable()
        assert set(Run.objects.values_list("pk", flat=True)) == {run.pk for run in runs}
        assert {partition_of(run) for run in runs} == {"distcron_run_rest"}
        # No index was rebuilt, which would be slow.
        assert indexes_of("distcron_run_rest") == before
        assert make_run().pk > max(run.pk for run in runs)

    def test_back_in_one_table_all_is_as_before(self) -> None:
        before = indexes_of("distcron_run")
        partition_as_if_earlier(days=70)
        runs = [occurrence(make_schedule(), days=days) for days in (0, 35, 100)] + [make_run()]
        assert len({partition_of(run) for run in runs}) == 3
        lifecycle.join_partitions()
        assert indexes_of("distcron_run") == before
        assert set(Run.objects.values_list("pk", flat=True)) == {run.pk for run in runs}
        assert make_run().pk > max(run.pk for run in runs)
        with pytest.raises(IntegrityError), transaction.atomic():
            RunOutput.objects.create(run_id=10**9, output="of no run")
            connection.check_constraints()

    def test_each_index_and_constraint_of_the_model_is_there_under_its_name(self) -> None:
        """Otherwise a later migration that changes it would fail."""
        enable()
        with connection.cursor() as cursor:
            found = connection.introspection.get_constraints(cursor, "distcron_run")
        wanted = {each.name for each in (*Run._meta.indexes, *Run._meta.constraints)}
        assert wanted - found.keys() == {"distcron_run_backfill"}

    def test_a_migration_adds_a_column_and_an_index_to_all_partitions(self) -> None:
        partition_as_if_earlier(days=70)
        field = models.IntegerField(null=True)
        field.set_attributes_from_name("weight")
        index = models.Index(fields=["job"], name="distcron_run_job")
        with connection.schema_editor() as editor:
            editor.add_field(Run, field)
            editor.add_index(Run, index)
        run = occurrence(make_schedule(), days=1, state="skipped")
        tables = run_sql(
            "SELECT attrelid::regclass::text FROM pg_attribute WHERE attname = 'weight'"
        )
        assert partition_of(run) in tables
        assert {"distcron_run_rest", "distcron_run_late"} < set(tables)

    def test_is_refused_if_the_range_constraint_was_dropped(self) -> None:
        steps = []

        def say(text: str) -> None:
            steps.append(text)
            if len(steps) == 2:  # between validation and conversion
                partitions_module.drop_leftover_constraint()  # as a node does

        with pytest.raises(PartitionsRefused, match="changing the partitions"):
            lifecycle.partition_runs("month", say=say)
        assert lifecycle.partitions() is None

    def test_a_table_of_the_project_that_points_to_runs_is_named(self) -> None:
        run_sql("CREATE TABLE shop_bill (run_id bigint REFERENCES distcron_run) ")
        with pytest.raises(PartitionsRefused, match=r"shop_bill: .*foreign key"):
            enable()
        assert lifecycle.partitions() is None

    def test_read_privileges_on_runs_are_preserved(self) -> None:
        run_sql("CREATE ROLE distcron_reader; GRANT SELECT ON distcron_run TO distcron_reader")
        enable()
        assert run_sql(
            "SELECT has_table_privilege('distcron_reader', 'distcron_run', 'SELECT')"
        ) == [True]


class TestPlaces:
    """Routing of runs to partitions, and unique constraints."""

    @pytest.fixture(autouse=True)
    def partitioned(self) -> None:
        partition_as_if_earlier(days=70)

    def test_an_occurrence_is_in_its_month_and_there_once(self) -> None:
        run = occurrence(make_schedule(), days=1)
        assert partition_of(run) == f"distcron_run_{run.scheduled_at:%Y_%m}"
        again = Run(schedule=run.schedule, scheduled_at=run.scheduled_at, due_at=run.due_at)
        again.state = "succeeded"
        with pytest.raises(IntegrityError, match="schedule_id, scheduled_at"), transaction.atomic():
            again.save()
        assert Run.objects.bulk_create([again], ignore_conflicts=True)
        assert Run.objects.count() == 1

    def test_a_scheduled_time_of_a_backfill_is_there_once(self) -> None:
        schedule, at = make_schedule(), database_now()
        backfill = Backfill.objects.create(
            schedule=schedule, first_at=at, last_at=at, planned=1, created_at=at
        )
        facts = {"schedule": schedule, "backfill": backfill, "nominal_at": at, "state": "queued"}
        assert partition_of(make_run(**facts)) == "distcron_run_rest"
        with pytest.raises(IntegrityError, match="distcron_run_backfill"), transaction.atomic():
            make_run(**facts)

    def test_a_scheduled_time_without_a_partition_has_a_place_until_there_is_one(self) -> None:
        run = occurrence(make_schedule(), days=-200)
        assert partition_of(run) == "distcron_run_late"
        made = lifecycle.extend_partitions(10)
        assert partition_of(run) == f"distcron_run_{run.scheduled_at:%Y_%m}"
        assert len(made) == 7
        assert lifecycle.extend_partitions(10) == []

    def test_days_may_follow_months(self) -> None:
        newest = (lifecycle.partitions() or [])[-1]
        # On the first of a month, the monthly partitions already cover up to 123 days.
        first, *_others, last = lifecycle.extend_partitions(130, "day")
        assert first.name == f"distcron_run_{newest.end:%Y_%m_%d}"
        assert last.end == (database_now() + timedelta(days=131)).replace(
            hour=0, minute=0, second=0, microsecond=0
        )


@pytest.mark.tier("ci")
class TestDropping:
    """Partitions from 25 days ago on; runs are kept for 3 days."""

    @pytest.fixture(autouse=True)
    def partitioned(self) -> None:
        partition_as_if_earlier(days=27, by="day")

    def test_a_partition_goes_as_a_whole_and_its_days_keep_the_sums(self) -> None:
        schedules = [make_schedule() for _ in range(3)]
        for schedule in schedules:
            for hours in range(60):
                days = 13 + hours / 24
                occurrence(schedule, days=days, state="failed" if hours % 7 == 0 else "succeeded")
            occurrence(schedule, days=1)
        before = [daily_counts(each.pk, 30) for each in schedules]
        old = Run.objects.filter(finished_at__lt=database_now() - timedelta(days=3))
        seconds = [(run.finished_at - run.started_at).total_seconds() for run in old]
        dropped = partition_pruning.drop_partitions()
        assert Run.objects.count() == 3
        assert RunDay.objects.aggregate(
            count=models.Sum("timed"),
            total=models.Sum("total_seconds"),
            longest=models.Max("longest_seconds"),
        ) == pytest.approx({"count": 180, "total": sum(seconds), "longest": max(seconds)})
        assert {each.end - each.start for each in dropped} == {timedelta(days=1)}
        assert dropped[-1].end <= database_now() - timedelta(days=3)
        assert [daily_counts(each.pk, 30) for each in schedules] == before
        assert sum(day.succeeded + day.failed for day in RunDay.objects.all()) == 180
        assert not run_sql("SELECT FROM pg_class WHERE relname = %s", dropped[0].name)

    def test_attempts_and_output_go_with_their_runs(self) -> None:
        schedule = make_schedule()
        gone, kept = occurrence(schedule, days=13), occurrence(schedule, days=1)
        for run in (gone, kept):
            RunOutput.objects.create(run=run, output="text")
            Attempt.objects.create(
                run=run, number=1, fencing_token=1, ended_at=run.due_at, reason="error"
            )
        partition_pruning.drop_partitions()
        assert list(RunOutput.objects.values_list("run", flat=True)) == [kept.pk]
        assert list(Attempt.objects.values_list("run", flat=True)) == [kept.pk]

    def test_retained_runs_survive_the_drop(self) -> None:
        now = database_now()
        schedule, longer = make_schedule(), make_schedule(keep_days=20)
        forever, edited = make_schedule(keep_days=0), make_schedule()
        staying = [
            occurrence(schedule, days=14),  # its schedule's newest scheduled time
            occurrence(schedule, days=17, state="running", attempt=1),
            occurrence(schedule, days=18, due_at=now, finished_at=now),  # run again today
            occurrence(longer, days=19),
            occurrence(forever, days=20),
            occurrence(edited, days=15),
            occurrence(longer, days=1),
            occurrence(forever, days=1),
            occurrence(edited, days=1),
        ]
        Schedule.objects.filter(pk=edited.pk).update(next_run_at=now - timedelta(days=16))
        for each in (schedule, edited):
            occurrence(each, days=23)
        occurrence(longer, days=23)
        partition_pruning.drop_partitions()
        assert set(Run.objects.values_list("pk", flat=True)) == {run.pk for run in staying}
        assert partition_of(staying[0]) == "distcron_run_late"
        assert sum(day.succeeded for day in RunDay.objects.all()) == 3

    def test_one_of_which_too_much_has_to_stay_is_pruned_by_rows(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(pruning_module, "_MAX_RETAINED_RUNS", 1)
        schedule, forever = make_schedule(), make_schedule(keep_days=0)
        kept = [occurrence(forever, days=13), occurrence(forever, days=13.0001)]
        kept.append(occurrence(schedule, days=1))
        gone = occurrence(schedule, days=13)
        place = partition_of(gone)
        assert place not in [each.name for each in partition_pruning.drop_partitions()]
        assert partition_of(gone) == place
        assert lifecycle.prune().count == 1
        assert set(Run.objects.values_list("pk", flat=True)) == {run.pk for run in kept}

    def test_it_continues_where_it_was_interrupted(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(pruning_module, "_BLOCKS_PER_STEP", 1)
        schedule = make_schedule()
        at = (database_now() - timedelta(days=13)).replace(hour=0, minute=0, second=0)
        Run.objects.bulk_create(
            Run(
                schedule=schedule,
                schedule_name="x",
                job="x",
                delivery="at_most_once",
                scheduled_at=at + timedelta(minutes=minute),
                due_at=at,
                finished_at=at,
                state="succeeded",
            )
            for minute in range(300)
        )
        occurrence(schedule, days=1)
        reported: list[tuple[str, int]] = []

        def once(name: str, percent: int) -> bool:
            reported.append((name, percent))
            return percent in (0, 100)

        def summed() -> int:
            return sum(day.succeeded for day in RunDay.objects.all())

        partition_pruning.drop_partitions(once)
        assert 0 < reported[-1][1] < 100
        assert 0 < summed() < 300
        # Also if none are left.
        lifecycle.join_partitions()
        assert partition_pruning.has_partitions()
        assert reported[-1][0] in [
            each.name for each in partition_pruning.maintain_partitions()["dropped"]
        ]
        assert not partition_pruning.has_partitions()
        assert summed() == 300

    def test_node_does_not_prune_rows_of_a_partition_that_is_dropped_soon(self) -> None:
        schedule = make_schedule()
        occurrence(schedule, days=1)
        soon, manual = occurrence(schedule, days=3.5), make_run(schedule=schedule)
        at = database_now() - timedelta(days=3.5)
        Run.objects.filter(pk=manual.pk).update(finished_at=at)
        assert lifecycle.prune().count == 1
        assert Run.objects.filter(pk=soon.pk).exists()
        assert lifecycle.prune(limits=lifecycle.PruneOptions()).count == 1

    def test_nothing_is_dropped_if_runs_are_kept_forever(self) -> None:
        with override_settings(DISTCRON=settings.DISTCRON | {"KEEP_DAYS": 0}):
            assert partition_pruning.drop_partitions() == []


# --- concurrency ----------------------------------------------------------------------------


@pytest.fixture
def one_table_afterwards(transactional_db: None) -> Iterator[None]:
    yield
    if lifecycle.partitions() is not None:
        lifecycle.join_partitions()


@contextmanager
def reader() -> Iterator[None]:
    """Read runs in another session's open transaction, as a backup would."""
    has_read, may_end = threading.Event(), threading.Event()

    def read() -> None:
        try:
            with transaction.atomic():
                Run.objects.count()
                has_read.set()
                may_end.wait(60)
        finally:
            connections.close_all()

    thread = threading.Thread(target=read)
    thread.start()
    try:
        assert has_read.wait(30)
        yield
    finally:
        may_end.set()
        thread.join()


@pytest.mark.usefixtures("one_table_afterwards")
def test_it_aborts_cleanly_if_the_runs_table_is_in_use(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(partitions_module, "_INTERACTIVE_TRIES", 1)
    monkeypatch.setattr(partitions_module, "_LOCK_TIMEOUT", "50ms")
    with ExitStack() as stack:
        steps = []

        def say(text: str) -> None:
            steps.append(text)
            if len(steps) == 2:  # between validation and conversion
                stack.enter_context(reader())

        with pytest.raises(PartitionsRefused, match="in use"):
            lifecycle.partition_runs("month", say=say)
        occurrence(make_schedule(), days=0)
    assert lifecycle.partitions() is None
    partition_pruning.maintain_partitions()
    assert not partition_pruning.has_partitions()


@pytest.mark.usefixtures("one_table_afterwards")
class TestNode:
    def sweep(self) -> None:
        """Sweep as a node does after a quarter of an hour, and wait for the thread."""
        clock = ManualClock()
        sweeper = Sweeper(config=Config(processes=1, threads=1), clock=clock)
        clock.seconds += 901
        sweeper.sweep(make_node().pk, (), 0.0)
        if sweeper._partitions_thread is not None:
            sweeper._partitions_thread.join(60)

    def test_makes_the_coming_partitions_and_drops_old_ones(self) -> None:
        partition_as_if_earlier(days=110)
        found = lifecycle.partitions() or []
        run_sql(f"DROP TABLE {found[-1].name}")
        self.sweep()
        left = lifecycle.partitions() or []
        assert left[-1] == found[-1]
        assert left[0].end > database_now() - timedelta(days=3)
        assert left[0] != found[0]

    @pytest.mark.tier("ci")
    def test_gives_up_on_a_connection_that_does_not_reply(self, caplog):
        partition_as_if_earlier(days=110)
        clock = ManualClock()
        sweeper = Sweeper(config=Config(processes=1, threads=1), clock=clock)
        clock.seconds += 901
        with transaction.atomic():
            # Outside a node there is no lock timeout, so the server sends nothing.
            run_sql("LOCK TABLE distcron_run IN ACCESS EXCLUSIVE MODE")
            sweeper.sweep(make_node().pk, (), 0.0)
            sweeper._partitions_thread.join(60)
            # Another thread logs this, after it has closed the connection.
            wait_for(lambda: "connection_silent thread=partitions" in caplog.text)
            assert not sweeper._partitions_thread.is_alive()

    def test_drops_the_constraint_of_a_command_that_was_killed(self) -> None:
        partitions_module.with_table_lock(
            lambda cursor: partitions_module._add_range_constraint(
                cursor, datetime(2026, 1, 1, tzinfo=UTC)
            )
        )
        with pytest.raises(IntegrityError):
            occurrence(make_schedule(), days=-1)
        self.sweep()
        occurrence(make_schedule(), days=-1)


def test_indexes_added_before_and_after_partitioning_keep_their_names():
    run_sql('CREATE INDEX "Runs by queue" ON distcron_run (queue)')
    enable()
    with connection.schema_editor() as editor:
        editor.add_index(Run, models.Index(fields=["job"], name="distcron_run_by_job"))
    for _round in range(2):
        lifecycle.join_partitions()
        names = run_sql("SELECT indexname FROM pg_indexes WHERE tablename = 'distcron_run'")
        assert {"Runs by queue", "distcron_run_by_job", "distcron_run_due"} <= set(names)
        enable()
