"""The overlap policy and the run limit, with and without start jitter, through the dispatcher."""

from datetime import timedelta

import pytest
from django.db.models import F

from distcron_app import lifecycle, schedules
from distcron_app.lifecycle import node_controls
from distcron_app.locks.levels import Level
from distcron_app.models import Node, Run
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CountingBackend, Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

JITTER = {"spread_seconds": 20, "spread_key": "reports"}


@pytest.fixture
def member(frozen_clock):
    member = Member(CountingBackend())
    Node.objects.update(expires_at="2090-01-01T00:00Z")
    return member


@pytest.fixture
def minute(member, frozen_clock):
    """Poll at the scheduled time, unless the node is late, and after the jitter."""

    def poll(capacity):
        queued = member.dispatcher.claim_queued(member.row.pk, capacity)
        return [*queued.runs, *member.tick(capacity).claimed.runs]

    def play(capacity=10, *, is_late=False):
        runs = [] if is_late else poll(capacity)
        frozen_clock.advance(21)
        runs += poll(capacity)
        frozen_clock.advance(39)
        return runs

    return play


def states():
    return [
        "stopping" if run.cancel_requested_at else run.state for run in Run.objects.order_by("pk")
    ]


@pytest.mark.parametrize(
    ("overlap", "expected"),
    [
        ("skip", ["claimed", "skipped", "skipped"]),
        ("queue_one", ["claimed", "queued", "skipped"]),
        ("replace", ["stopping", "skipped", "queued"]),
    ],
)
@pytest.mark.parametrize(
    ("options", "node"),
    [({}, {}), (JITTER, {}), (JITTER, {"capacity": 0}), (JITTER, {"is_late": True})],
    ids=["plain", "jitter", "full", "late"],
)
def test_the_policy_applies_and_skipped_runs_do_not_count(minute, overlap, expected, options, node):
    schedule = due_schedule(ago=0, overlap=overlap, max_runs=3, **options)

    minute(), minute(**node), minute(**node)

    schedule.refresh_from_db()
    assert states() == expected
    assert (schedule.state, schedule.runs_planned) == ("active", 3 - expected.count("skipped"))
    assert (schedule.next_run_at - schedule.interval_anchor).total_seconds() == 180


@pytest.mark.parametrize("options", [{}, JITTER, {"concurrency_key": "books"}], ids=str)
@pytest.mark.parametrize(
    ("overlap", "expected"),
    [("skip", ["claimed", "skipped"]), ("replace", ["stopping", "queued"])],
)
@pytest.mark.parametrize("cause", ["retired", "paused", "long drain"])
def test_another_node_decides_the_overlaps_of_one_that_takes_no_runs(
    member, minute, frozen_clock, monkeypatch, overlap, expected, options, cause
):
    is_paused = cause == "paused"
    monkeypatch.setattr(Level, "is_strict", True)
    due_schedule(ago=0, overlap=overlap, **options)
    (run,) = minute()
    # The lock has expired in that minute, because nothing renews it here.
    backend = CountingBackend()
    assert backend.acquire(dict.fromkeys(member.leases.names(), run.owner_token), 3_600_000)
    successor = Member(backend)
    Node.objects.update(expires_at="2090-01-01T00:00Z")

    def poll():
        for _ in range(3):
            successor.clock.ahead += 1
            successor.tick()
            successor.dispatcher.claim_queued(successor.row.pk, 10)

    poll()
    assert states() == ["claimed"]
    holder = Node.objects.filter(pk=member.row.pk)
    holder.update(name="holder", environment="", state="active" if is_paused else "draining")
    if is_paused:
        node_controls.begin(holder.get(), until=None, reason="disk", by="operator")
    else:
        # At the start of a drain, the run waits for the lock.
        deadline = F("heartbeat_at") + timedelta(seconds=3540)
        holder.update(drain_seconds=3540, drain_until=deadline)
        poll()
        assert states() == ["claimed"]
        if cause == "retired":
            holder.update(retired_at="2020-01-01T00:00Z")
        else:
            holder.update(drain_until=deadline - timedelta(seconds=26))
    poll()
    frozen_clock.advance(21)
    poll()
    assert states() == expected


def test_a_full_node_decides_for_another_schedule_with_its_concurrency_key(
    member, minute, frozen_clock
):
    due_schedule(ago=0, concurrency_key="books", interval_seconds=3600)
    minute()
    due_schedule(ago=0, concurrency_key="books", max_queued=0, **JITTER)
    minute(capacity=0)
    assert states() == ["claimed", "skipped"]


def test_a_full_node_without_jitter_does_not_read_the_queue(member, django_assert_num_queries):
    due_schedule(ago=0)
    member.tick()
    with django_assert_num_queries(0):
        member.dispatcher.claim_queued(member.row.pk, 0)


def test_a_run_is_not_claimed_without_its_lock(member, minute):
    due_schedule(ago=0, **JITTER)
    minute()
    Run.objects.update(state="lost")  # while its job continues here
    assert minute() == []
    assert states() == ["lost", "queued"]


@pytest.mark.parametrize("trigger", [Run.Trigger.MANUAL, Run.Trigger.CHAIN])
def test_skipping_an_unscheduled_run_does_not_extend_the_limit(member, frozen_clock, trigger):
    schedule = due_schedule(ago=0, max_runs=1, start_deadline_seconds=5)
    member.tick()
    Run.objects.update(state="lost")
    extra = lifecycle.queue_manual(schedule, by="siti")
    Run.objects.filter(pk=extra.pk).update(trigger=trigger)
    frozen_clock.advance(30)

    lifecycle.expire()

    schedule.refresh_from_db()
    assert states() == ["lost", "skipped"]
    assert (schedule.state, schedule.runs_planned) == ("exhausted", 1)


def test_an_expired_run_does_not_use_up_the_limit(member, frozen_clock):
    schedule = due_schedule(ago=0, max_runs=1, start_deadline_seconds=5, **JITTER)
    member.tick()
    frozen_clock.advance(30)

    assert lifecycle.expire() == 1

    schedule.refresh_from_db()
    assert (schedule.state, schedule.state_reason, len(schedule.upcoming(5))) == ("active", "", 1)


def test_a_run_that_a_pause_skips_does_not_count(member, minute):
    schedule = due_schedule(ago=0, max_runs=2, **JITTER)
    member.tick()
    schedules.pause(schedule.key, reason="Audit")
    minute()
    schedule.refresh_from_db()
    assert (states(), schedule.state, schedule.runs_planned) == (["skipped"], "paused", 0)
