"""Schedules, runs and leases after the database's clock was ahead."""

import io
from datetime import timedelta

import pytest
from django.core.management import call_command

from distcron_app import lifecycle
from distcron_app.lifecycle import nodes
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import AuditEntry, Node, Run, RunDay, Schedule
from distcron_app.scheduler.housekeeping.replanning import ClockRepair
from tests.factories import make_schedule
from tests.integration.lifecycle.fixtures import due_schedule, whole_second
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]
HOUR = 3600


def run_after(clock, seconds):
    """Move the clock, and run the due schedules; return the scheduled times that ran."""
    clock.advance(seconds)
    member = Member(MemoryLockBackend())
    runs = member.tick().claimed.runs
    for run in runs:
        member.finish(run)
    return [run.scheduled_at for run in runs]


def correct(clock, seconds):
    clock.advance(-seconds)
    repair = ClockRepair(clock)
    return repair.repair()


def test_skipped_occurrences_run_and_the_one_that_ran_early_is_not_repeated(frozen_clock):
    schedule = due_schedule(ago=-HOUR, interval_seconds=HOUR)
    first, second, third, fourth = (whole_second(hours * HOUR) for hours in (1, 2, 3, 4))
    assert run_after(frozen_clock, 3 * HOUR) == [third]

    assert correct(frozen_clock, 3 * HOUR) == (schedule.key,)

    assert [run_after(frozen_clock, HOUR) for _ in range(4)] == [[first], [second], [], [fourth]]


def test_skipped_span_is_shortened_to_the_past(frozen_clock):
    due_schedule(ago=-60)
    run_after(frozen_clock, HOUR)

    correct(frozen_clock, HOUR - 130)

    assert Run.objects.get(state="skipped").details["count"] == 2
    assert Schedule.objects.get().next_run_at == whole_second(50)


def test_one_off_schedule_that_the_step_made_misfire_runs_at_its_time(frozen_clock):
    at = whole_second(HOUR)
    make_schedule(kind="once", run_at=at, misfire="skip")
    assert run_after(frozen_clock, 2 * HOUR) == []

    correct(frozen_clock, 2 * HOUR)

    assert run_after(frozen_clock, HOUR) == [at]


def test_schedule_whose_occurrences_all_ran_does_not_move(frozen_clock):
    due_schedule(ago=-60)
    for _ in range(3):
        run_after(frozen_clock, 60)

    assert correct(frozen_clock, 180) == ()


def test_schedule_with_pruned_history_moves_only_on_request(frozen_clock):
    schedule = due_schedule(ago=-60)
    for _ in range(3):
        run_after(frozen_clock, 60)
    Run.objects.filter(scheduled_at__lt=whole_second()).delete()
    RunDay.objects.create(schedule=schedule, day=frozen_clock.now().date(), succeeded=2)
    assert correct(frozen_clock, 180) == ()

    call_command("schedulerctl", "replan", schedule.key, "--reason", "NTP", stdout=io.StringIO())

    assert Schedule.objects.get().next_run_at == whole_second(60)
    assert AuditEntry.objects.get().reason == "NTP"


def test_queued_runs_and_node_leases_return_to_the_present(frozen_clock):
    frozen_clock.advance(HOUR)
    member = Member(MemoryLockBackend())
    due_schedule(ago=1, max_attempts=2)
    (run,) = member.tick().claimed.runs
    lifecycle.start([run], member.row.pk)
    failure = lifecycle.Failure(exceptions=("builtins.OSError",), retry_seconds=30)
    tokens = (run.run_id, run.fencing_token, run.owner_token)
    lifecycle.finish([lifecycle.Finished(*tokens, "failed", frozen_clock.now(), failure=failure)])
    manual = lifecycle.queue_manual(due_schedule(ago=-600), by="test")

    correct(frozen_clock, HOUR)

    now = frozen_clock.now()
    assert Run.objects.get(pk=manual.pk).due_at == now
    assert Run.objects.get(pk=run.run_id).due_at == now + timedelta(seconds=30)
    assert Node.objects.get().expires_at == now + timedelta(seconds=15)


def test_heartbeat_survives_values_beyond_32_bits():
    vitals = nodes.NodeStats(tick_lag_ms=2**40, clock_offset_ms=-(2**40))

    assert nodes.heartbeat(CONFIG, nodes.register(CONFIG), vitals)
