"""The default overlap policy drops a run only for the schedule's own scheduled run."""

from datetime import timedelta

import pytest

from distcron_app import every, lifecycle, schedules
from distcron_app.database.instants import database_now
from distcron_app.models import Node, Run
from distcron_app.operations.runs import retry_run
from tests.factories import make_node, make_run, make_schedule

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.every_database,
    pytest.mark.usefixtures("frozen_clock"),
]


def minutely(key, **options):
    return make_schedule(key, cron="* * * * *", **options)


def next_minute(member, clock):
    """Let the schedules fall due, and return the runs that start."""
    clock.advance(60 - database_now().second + 1)
    Node.objects.update(expires_at=database_now() + timedelta(minutes=1))
    started = []
    for _ in range(5):  # A poll decides one schedule for each concurrency key.
        started += member.tick().claimed.runs
        clock.advance(1)
    return started


def claim_queued(member):
    return member.dispatcher.claim_queued(member.row.pk, 4).runs


def states(schedule):
    runs = Run.objects.filter(schedule=schedule, trigger="timetable").order_by("pk")
    return list(runs.values_list("state", flat=True))


@pytest.mark.parametrize("options", [{}, {"overlap": "allow", "max_active": 1}])
def test_one_run_waits_behind_a_manual_run(member, frozen_clock, options):
    schedule = minutely("close", **options)
    schedules.run_now("close")
    (manual,) = claim_queued(member)
    for _ in range(3):
        assert next_minute(member, frozen_clock) == []
    assert states(schedule) == ["queued", "skipped", "skipped"]

    member.finish(manual)
    assert len(claim_queued(member)) == 1


def test_a_run_waits_behind_an_old_run_that_a_user_retries(member, frozen_clock):
    schedule = minutely("close")
    yesterday = database_now() - timedelta(days=1)
    failed = make_run(schedule, "failed", attempt=1, scheduled_at=yesterday, finished_at=yesterday)
    retry_run(failed, actor="siti", via="cli")
    claim_queued(member)
    next_minute(member, frozen_clock)
    assert states(schedule) == ["claimed", "queued"]


def test_a_run_is_skipped_behind_the_previous_scheduled_run(member, frozen_clock):
    schedule = minutely("close")
    for _ in range(2):
        next_minute(member, frozen_clock)
    assert states(schedule) == ["claimed", "skipped"]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"overlap": "queue_one"},
        {"overlap": "queue_all", "max_queued": 1},
        {"spread_seconds": 2},
    ],
)
def test_each_schedule_of_a_concurrency_key_gets_its_turn(member, frozen_clock, options):
    for key in "abcd":
        minutely(key, concurrency_key="ledger", **options)
    active, keys = next_minute(member, frozen_clock) or claim_queued(member), []
    while active:
        (run,) = active
        assert claim_queued(member) == ()
        keys.append(run.schedule.schedule_key)
        member.finish(run)
        active = claim_queued(member)
    assert sorted(keys) == ["a", "b", "c", "d"]


def test_a_schedule_without_a_queue_never_waits(member, frozen_clock):
    schedule = minutely("close", max_queued=0)
    make_run(schedule, "running", trigger="manual", attempt=1)
    next_minute(member, frozen_clock)
    assert states(schedule) == ["skipped"]


def test_an_edit_keeps_the_choice_never_to_wait():
    minutely("close", max_queued=0)
    assert schedules.update("close", every(1, "hours")).max_queued == 0


def test_runs_with_start_jitter_that_are_claimed_together_wait_for_each_other(frozen_clock):
    node = make_node()
    due_at = database_now() - timedelta(seconds=1)
    times = {"scheduled_at": due_at - timedelta(seconds=1), "due_at": due_at}
    runs = [
        make_run(minutely(key, concurrency_key="k"), "queued", concurrency_key="k", **times)
        for key in "ab"
    ]
    lifecycle.claim_queued({run.pk: f"{run.pk:032}" for run in runs}, node.pk)
    assert [states(run.schedule) for run in runs] == [["claimed"], ["queued"]]
