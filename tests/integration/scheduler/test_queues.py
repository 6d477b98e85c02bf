"""Queues, priorities and reserved slots."""

import dataclasses
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.core.management import CommandError, call_command
from django.db import connection
from django.test import Client

from distcron_app import lifecycle
from distcron_app.conf import setting_errors
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.nodes import register
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.management.commands import runscheduler
from distcron_app.models import Run, Schedule
from distcron_app.queries.run_explanations.states import explain_run
from distcron_app.queries.time_explanations.explain import explain_time
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.due.reader import MIN_READ_ROWS
from distcron_app.workers.events import Returned
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule, whole_second
from tests.integration.scheduler.loops import Loop
from tests.integration.scheduler.members import CONFIG, Member
from tests.integration.schedulerctl import ctl
from tests.messages import has_terms
from tests.sizes import size

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("frozen_clock")]


def member(**settings: Any) -> Member:
    return Member(MemoryLockBackend(), dataclasses.replace(CONFIG, **settings))


def flood(priority: int, count: int = MIN_READ_ROWS + 20, **values: Any) -> None:
    """Insert due schedules that are older than any other."""
    at = whole_second(-600)
    Schedule.objects.bulk_create(
        Schedule(
            key=f"flood-{priority}-{number}",
            name="flood",
            job="project.demo.heartbeat",
            kind="interval",
            interval_seconds=3600,
            interval_anchor=at,
            next_run_at=at + timedelta(milliseconds=number),
            misfire_grace_seconds=3600,
            priority=priority,
            **values,
        )
        for number in range(count)
    )


def claimed(found: Member, capacity: int, reserved: int = 0) -> list[int]:
    tick = found.dispatcher.tick(found.row.pk, capacity, reserved=reserved)
    return [run.schedule.priority for run in tick.claimed.runs]


class TestPolling:
    def test_a_flood_of_low_priority_keeps_no_high_one_out(self) -> None:
        flood(0)
        due_schedule(ago=1, priority=10)
        due_schedule(ago=1, priority=20)
        assert sorted(claimed(member(), 2)) == [10, 20]

    def test_a_flood_of_high_priority_goes_before_low_ones_and_each_comes_in_the_end(self) -> None:
        flood(5)
        due_schedule(ago=1)
        found = member()
        assert claimed(found, MIN_READ_ROWS) == [5] * MIN_READ_ROWS
        assert sorted(claimed(found, MIN_READ_ROWS)) == [0] + [5] * 20

    def test_below_a_full_batch_one_query_is_enough(self, django_assert_num_queries: Any) -> None:
        found = member()
        with django_assert_num_queries(1):
            claimed(found, 5)

    def test_only_the_queues_of_the_node_are_claimed(self) -> None:
        reports = due_schedule(ago=1, queue="reports")
        other = due_schedule(ago=1, queue="default")
        tick = member(queues=("reports", "night")).tick()
        assert [run.schedule.schedule_id for run in tick.claimed.runs] == [reports.pk]
        tick = member().tick()
        assert [run.schedule.schedule_id for run in tick.claimed.runs] == [other.pk]

    def test_queued_runs_go_by_queue_and_priority_then_by_age(self) -> None:
        for queue, priority, age in (("a", 0, 9), ("a", 5, 1), ("a", 5, 3), ("b", 50, 9)):
            make_run(
                schedule=make_schedule(),
                state="queued",
                queue=queue,
                priority=priority,
                due_at=whole_second(-age),
            )
        found = member(queues=("a",))
        (oldest,) = found.dispatcher.claim_queued(found.row.pk, 1).runs
        (second,) = found.dispatcher.claim_queued(found.row.pk, 1).runs
        assert [oldest.schedule.priority, second.schedule.priority] == [5, 5]
        assert oldest.due_at < second.due_at
        (last,) = found.dispatcher.claim_queued(found.row.pk, 5).runs
        assert last.schedule.priority == 0

    def test_queued_runs_that_are_still_to_come_do_not_fill_the_batch(self) -> None:
        soon = database_now() + timedelta(seconds=30)
        schedule = make_schedule()
        for _ in range(MIN_READ_ROWS):
            make_run(schedule=schedule, state="queued", priority=100, due_at=soon)
        make_run(schedule=make_schedule(), state="queued", due_at=whole_second(-1))
        found = member(poll_seconds=60)
        (run,) = found.dispatcher.claim_queued(found.row.pk, 5).runs
        assert run.schedule.priority == 0
        assert 0 < found.dispatcher.queued_wait_seconds <= 30


class TestReservedSlots:
    def test_reserved_capacity_is_for_high_priority_alone(self) -> None:
        flood(0)
        due_schedule(ago=1, priority=50)
        assert claimed(member(), 0, reserved=2) == [50]

    def test_capacity_unused_by_high_priority_goes_to_the_others(self) -> None:
        flood(0, count=10)
        for _ in range(3):
            due_schedule(ago=1, priority=60)
        assert sorted(claimed(member(), 2, reserved=2)) == [0, 60, 60, 60]

    def test_queued_runs_may_use_the_reserved_capacity_too(self) -> None:
        low = make_run(schedule=make_schedule(), state="queued", due_at=whole_second(-9))
        high = make_run(
            schedule=make_schedule(), state="queued", priority=50, due_at=whole_second(-1)
        )
        found = member()
        runs = found.dispatcher.claim_queued(found.row.pk, 0, reserved=1).runs
        assert [run.run_id for run in runs] == [high.pk]
        runs = found.dispatcher.claim_queued(found.row.pk, 1).runs
        assert [run.run_id for run in runs] == [low.pk]


def turn(loop: Loop) -> None:
    """Run one iteration of the node's loop. This needs a transactional test."""
    loop.scheduler._run_once()


@pytest.mark.django_db(transaction=True)
class TestQueuePolling:
    @pytest.fixture
    def loop(self, monkeypatch: pytest.MonkeyPatch) -> Loop:
        """Return a node with short jobs, whose database takes 0.2 s to read the queue."""
        loop = Loop(4)
        claim_queued = Dispatcher.claim_queued

        def slowly(*args: Any, **options: Any) -> lifecycle.Claimed:
            loop.clock.ahead += 0.2
            return claim_queued(*args, **options)

        monkeypatch.setattr(Dispatcher, "claim_queued", slowly)
        for run_id in loop.accept(0, 0, 0, 0):
            loop.end(run_id, seconds=0.0001)
        return loop

    def test_an_empty_queue_is_polled_periodically(self, loop: Loop) -> None:
        turn(loop)
        run = make_run(state="queued", due_at=whole_second(-1))
        turn(loop)
        assert not loop.in_flight
        loop.clock.ahead += CONFIG.poll_seconds
        turn(loop)
        assert loop.in_flight == {run.pk}

    def test_a_non_empty_queue_is_polled_in_each_iteration(self, loop: Loop) -> None:
        make_run(state="queued", due_at=database_now() + timedelta(seconds=0.9))
        turn(loop)
        run = make_run(state="queued", due_at=whole_second(-1))
        turn(loop)
        assert loop.in_flight == {run.pk}


@pytest.mark.django_db(transaction=True)
def test_due_schedules_are_claimed_before_the_sweep(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = Loop(1)
    due_schedule(ago=1)
    paused = make_schedule(state="paused", paused_until=whole_second(-1))
    with monkeypatch.context() as patch:
        patch.setattr(Dispatcher, "is_due", True)
        turn(loop)
    paused.refresh_from_db()
    assert (len(loop.in_flight), paused.state) == (1, "paused")
    turn(loop)
    paused.refresh_from_db()
    assert paused.state == "active"


class TestStarting:
    def test_claimed_runs_start_by_priority(self) -> None:
        loop = Loop(1)
        first, low, high = loop.accept(0, 0, 5)
        assert loop.in_flight == {high}
        loop.end(high)
        assert loop.in_flight == {first}
        loop.end(first)
        assert loop.in_flight == {low}

    def test_a_node_full_of_low_priority_starts_a_high_one_at_once(self) -> None:
        loop = Loop(3, reserved_slots=1)
        low = loop.accept(0, 0, 0, 49)
        assert len(loop.in_flight) == 2
        (high,) = loop.accept(50)
        assert high in loop.in_flight
        assert len(loop.in_flight) == 3
        # The slot that a low one leaves goes to the next low one, and the reserved one stays.
        loop.end(high)
        assert len(loop.in_flight) == 2
        loop.end(next(iter(loop.in_flight)))
        assert len(loop.in_flight & set(low)) == 2

    @pytest.mark.django_db(transaction=True)
    def test_a_node_claims_only_high_priority_runs_for_its_reserved_slots(self) -> None:
        loop = Loop(4, reserved_slots=2)
        loop.accept(90)
        for priority in (0, 0, 0):
            make_run(state="queued", priority=priority, due_at=whole_second(-1))
        turn(loop)
        for priority in (60, 60):
            make_run(state="queued", priority=priority, due_at=whole_second(-1))
        loop.clock.ahead += CONFIG.poll_seconds
        turn(loop)
        running = Run.objects.filter(pk__in=loop.in_flight)
        assert sorted(run.priority for run in running) == [0, 0, 60, 90]
        assert sorted(run.priority for run in Run.objects.filter(state="queued")) == [0, 60]

    def test_no_run_is_stored_as_running_without_a_free_thread(self) -> None:
        loop = Loop(2)
        claimed = loop.accept(*[0] * 9)
        for number, run_id in enumerate(claimed[:7]):
            loop.end(run_id, seconds=0.0001)
            running = Run.objects.filter(state="running").values_list("pk", flat=True)
            assert set(running) == loop.in_flight == set(claimed[number + 1 : number + 3])
            assert Run.objects.get(pk=run_id).state == "succeeded"

    def test_a_returned_run_takes_the_next_slot_without_another_attempt(self) -> None:
        loop = Loop(1)
        first, _second = loop.accept(0, 0)
        loop.give_back(first)
        assert loop.in_flight == {first}
        assert Run.objects.get(pk=first).attempt == 1

    def test_a_run_fails_once_three_workers_have_died_before_beginning_it(self) -> None:
        loop = Loop(1)
        (run_id,) = loop.accept(0)
        for state in ("running", "running", "failed"):
            loop.give_back(run_id, crash="worker process failed to start")
            run = Run.objects.get(pk=run_id)
            assert run.state == state
        assert (run.error, loop.in_flight) == ("worker process failed to start", set())

    @pytest.mark.django_db(transaction=True)
    def test_a_run_that_is_returned_during_a_drain_goes_to_the_queue(self) -> None:
        loop = Loop(1)
        (run_id,) = loop.accept(0)
        loop.scheduler._shutdown.begin_drain()
        loop.pool.runs.remove(run_id)
        loop.scheduler._supervisor.handle_events([Returned((run_id,))])
        turn(loop)
        run = Run.objects.get(pk=run_id)
        assert (run.state, run.attempt, loop.in_flight) == ("queued", 0, set())

    @pytest.mark.django_db(transaction=True)
    @pytest.mark.parametrize(("seconds", "state"), [(0, "claimed"), (3, "queued")])
    def test_claimed_work_that_finds_no_slot_goes_back_to_the_queue(
        self, seconds: int, state: str
    ) -> None:
        loop = Loop(1)
        _long, *waiting = loop.accept(0, 0, 0)
        loop.clock.ahead += seconds
        loop.pool.poll = lambda timeout: []
        loop.scheduler._wait_for_events(0)
        turn(loop)
        runs = Run.objects.filter(pk__in=waiting)
        assert {(run.state, run.attempt) for run in runs} == {(state, 0)}

    @pytest.mark.django_db(transaction=True)
    def test_a_waiting_run_is_claimed_in_the_iteration_in_which_its_blocker_ends(self) -> None:
        """In the next one it would be up to a poll late, each time."""
        loop = Loop(2)
        schedule = due_schedule(ago=1, overlap="queue_one")
        turn(loop)
        (first,) = loop.in_flight
        waiting = make_run(schedule=schedule, state="queued", reason="overlap")
        loop.end(first)
        turn(loop)
        assert loop.in_flight == {waiting.pk}

    def test_a_run_asked_to_stop_while_waiting_is_cancelled_when_it_starts(self) -> None:
        loop = Loop(1)
        (long,) = loop.accept(0)
        (waiting,) = loop.accept(0, state="running")
        lifecycle.request_cancel([waiting], cause="by siti: too much")
        loop.scheduler._session.apply_cancellations()
        assert loop.pool.cancelled == {}
        loop.end(long)
        assert loop.pool.cancelled == {waiting: "by siti: too much"}

    def test_a_drain_requeues_unstarted_runs_and_finishes_the_rest(self) -> None:
        loop = Loop(1)
        loop.accept(0)
        (claimed,) = loop.accept(0)
        (returned,) = loop.accept(0, state="running")
        loop.scheduler._shutdown.begin_drain()
        back = Run.objects.filter(pk__in=[claimed, returned])
        assert {run.state for run in back} == {"queued"}
        assert loop.scheduler._shutdown.finish_drain() is None
        loop.end(*loop.in_flight)
        assert not loop.in_flight


def parse_queues(text: str) -> tuple[str, ...]:
    parser = runscheduler.Command().create_parser("manage.py", "runscheduler")
    return parser.parse_args(["--queues", text]).queues


class TestRefusals:
    @pytest.mark.parametrize("priority", [-101, 101])
    def test_a_priority_out_of_bounds_names_them(self, priority: int) -> None:
        schedule = make_schedule()
        schedule.priority = priority
        with pytest.raises(ValidationError, match="-100 to 100") as caught:
            schedule.full_clean()
        assert list(caught.value.message_dict) == ["priority"]

    def test_a_queue_is_named_as_a_slug(self) -> None:
        schedule = make_schedule()
        schedule.queue = "two words"
        with pytest.raises(ValidationError) as caught:
            schedule.full_clean()
        assert list(caught.value.message_dict) == ["queue"]

    @pytest.mark.parametrize(
        ("settings", "text"),
        [
            ({"QUEUES": ["two words"]}, "'two words'"),
            ({"QUEUES": "default"}, "list of strings"),
            ({"RESERVED_SLOTS": 16}, "16 of 16 slots"),
            ({"RESERVED_PRIORITY": 101}, "-100 and 100"),
        ],
    )
    def test_settings_that_cannot_work_say_why(self, settings: dict[str, Any], text: str) -> None:
        (problem,) = setting_errors(settings)
        assert text in str(problem)

    @pytest.mark.parametrize("text", ["", " , ", "a b", "x" * 51])
    def test_the_option_refuses_an_invalid_queue_name(self, text: str) -> None:
        with pytest.raises(CommandError, match="--queues"):
            parse_queues(text)

    def test_the_option_takes_several_and_each_once(self) -> None:
        assert parse_queues("default, reports,default") == ("default", "reports")

    def test_options_that_leave_only_reserved_slots_are_refused(self, settings: Any) -> None:
        settings.DISTCRON = {**settings.DISTCRON, "RESERVED_SLOTS": 2}
        with pytest.raises(CommandError, match="2 of 2 slots"):
            call_command("runscheduler", "--processes", "1", "--threads", "2")


@pytest.fixture
def unserved() -> Iterator[Schedule]:
    make_node(name="web-1", queues=["default"])
    yield due_schedule(ago=1, key="close", queue="reports", created_at=whole_second(-3600))


class TestDisplay:
    def test_the_node_row_lists_its_queues(self) -> None:
        register(dataclasses.replace(CONFIG, queues=("reports",)))
        answer = ctl("nodes", "--json")
        assert [node["queues"] for node in answer.data["nodes"]] == [["reports"]]

    @pytest.mark.tier("ci")
    def test_the_pages_show_the_queues_and_warn(
        self, unserved: Schedule, admin_client: Client
    ) -> None:
        make_schedule(queue="default")
        text = admin_client.get("/cron/nodes/").content.decode()
        assert "queues: default" in text
        text = admin_client.get("/cron/").content.decode()
        assert "no node serves" in text and "queue reports, so 1 active" in text
        text = admin_client.get("/cron/schedules/?queue=reports").content.decode()
        assert unserved.name in text
        assert "no schedules match" not in text.lower()
        text = admin_client.get("/cron/schedules/?queue=night").content.decode()
        assert unserved.name not in text

    def test_runs_are_filtered_by_queue(self, admin_client: Client) -> None:
        make_run(queue="reports", schedule=make_schedule(name="Alpha"))
        make_run(queue="default", schedule=make_schedule(name="Beta"))
        text = admin_client.get("/cron/runs/?queue=reports").content.decode()
        assert ">Alpha<" in text
        assert ">Beta<" not in text  # the filter offers its name

    def test_a_node_that_serves_all_of_them_ends_the_warning(
        self, unserved: Schedule, admin_client: Client
    ) -> None:
        make_node(queues=[])
        text = admin_client.get("/cron/").content.decode()
        assert "no node serves" not in text

    @pytest.mark.tier("ci")
    def test_the_command_line_warns(self, unserved: Schedule) -> None:
        (warning,) = ctl("status", "--json").data["warnings"]
        assert has_terms(warning, ("no node", "queue reports", " 1 active schedule"))
        found = [
            (each["level"], each["subject"], each["text"])
            for each in ctl("doctor", "--json").data["findings"]
            if each["code"] == "schedules.queue"
        ]
        assert found == [("warning", "reports", warning)]

    def test_the_list_shows_and_filters_queues(self, unserved: Schedule) -> None:
        make_schedule()
        (row,) = ctl("list", "--queue", "reports", "--json").data["schedules"]
        assert (row["key"], row["queue"], row["priority"]) == ("close", "reports", 0)

    def test_an_overdue_occurrence_reports_its_unserved_queue(self, unserved: Schedule) -> None:
        assert unserved.next_run_at is not None
        answer = explain_time(unserved, unserved.next_run_at, now=database_now())
        assert answer.code == "due_queue"
        assert answer.sentence.endswith("serves the queue “reports”.")

    def test_a_queued_run_says_so_too(self, unserved: Schedule, admin_client: Client) -> None:
        run = make_run(schedule=unserved, state="queued", queue="reports")
        text = "serves the queue “reports”"
        assert text in admin_client.get(run.get_absolute_url()).content.decode()
        assert text in explain_run(run, database_now(), served=frozenset({"default"})).warning
        assert explain_run(run, database_now(), served=None).warning == ""


@pytest.mark.databases("postgresql")
def test_due_rows_are_found_by_index_among_many_schedules() -> None:
    make_schedule(key="x")
    columns = {field.column for field in Schedule._meta.concrete_fields}
    names = ", ".join(f'"{name}"' for name in sorted(columns - {"id", "key", "next_run_at"}))
    with connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO distcron_schedule (key, next_run_at, {names}) "
            f"SELECT 'k' || n, now() + (n - 200) * interval '1 second', {names} "
            "FROM distcron_schedule, generate_series(1, %s) AS n WHERE key = 'x'",
            [size(20_000, full=100_000)],
        )
        cursor.execute("UPDATE distcron_schedule SET priority = 60 WHERE id % 1000 = 0")
        cursor.execute("ANALYZE distcron_schedule")
    reader = member(queues=("default",)).dispatcher._reader
    oldest = reader._schedule_filter((), 1.0).schedules()[:128]
    above = reader._schedule_filter(()).schedules().filter(priority__gt=0).by_priority()[:128]
    assert "Index Scan using distcron_schedule_due" in oldest.explain(analyze=True)
    assert "Seq Scan" not in above.explain(analyze=True)
    with connection.cursor() as cursor:
        cursor.execute("UPDATE distcron_schedule SET next_run_at = now() - interval '1 hour'")
        cursor.execute("ANALYZE distcron_schedule")
    assert "Index Scan using distcron_schedule_due" in oldest.explain(analyze=True)
    # If all times are equal, PostgreSQL 18 finds the priorities with a skip scan of the same index.
    assert "Index Scan using" in above.explain(analyze=True)
    with connection.cursor() as cursor:
        cursor.execute("UPDATE distcron_schedule SET next_run_at = now() - id * interval '1 ms'")
        cursor.execute("ANALYZE distcron_schedule")
    assert "Index Scan using distcron_schedule_priority" in above.explain(analyze=True)
