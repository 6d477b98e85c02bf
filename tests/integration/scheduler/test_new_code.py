"""Between ``migrate`` and ``restart``, old nodes leave the new code's work alone."""

import dataclasses
import threading
from datetime import timedelta

import pytest
from django.db import models

from distcron_app import job, lifecycle
from distcron_app.jobs import background_validation, registry
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import ChainLink, Node, Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.scheduler.due.reader import MIN_READ_ROWS
from tests.integration.lifecycle.fixtures import due_schedule, report, start_next
from tests.integration.scheduler.members import Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

ALLOWANCE_SECONDS = 300
NEW_ARGUMENT, NEW_JOB = {"arguments": {"limit": 50}}, {"job": "shop.added"}


@pytest.fixture
def member(frozen_clock):
    member = Member(MemoryLockBackend())
    now = frozen_clock.now()
    Node.objects.update(started_at=now - timedelta(hours=1), expires_at=now + timedelta(hours=1))
    return member


def synced(clock, values, *, ago=1, defined_in="shop.jobs:1"):
    """Return a due schedule that the sync of newer code has just changed."""
    schedule = due_schedule(ago=ago)
    written = {"defined_in": defined_in, "updated_at": clock.now(), **values}
    models.QuerySet(Schedule).filter(pk=schedule.pk).update(**written)
    return Schedule.objects.get(pk=schedule.pk)


def verdicts():
    return classify_schedules(read_membership())


@pytest.mark.parametrize("change", [NEW_ARGUMENT, NEW_JOB], ids=["argument", "job"])
def test_a_schedule_waits_quietly_and_is_then_reported(member, frozen_clock, change):
    schedule = synced(frozen_clock, change)
    for seconds in (0, ALLOWANCE_SECONDS - 5):
        frozen_clock.advance(seconds)
        tick = member.tick()
        assert (tick.claimed.runs, tick.invalid, verdicts()) == ((), (), ({}, {}))
    assert not Run.objects.exists()

    frozen_clock.advance(65)
    assert list(verdicts().stalls) == [schedule.pk]
    ticks = [member.tick(), member.tick()]
    # The worker then fails the run for its arguments.
    assert any(tick.claimed.runs if change is NEW_ARGUMENT else tick.invalid for tick in ticks)


@pytest.mark.parametrize(
    ("change", "defined_in"), [({}, "shop.jobs:1"), (NEW_ARGUMENT, "")], ids=["accepted", "by user"]
)
def test_other_schedules_do_not_wait(member, frozen_clock, change, defined_in):
    synced(frozen_clock, change, defined_in=defined_in)
    assert len(member.tick().claimed.runs) == 1


@pytest.mark.tier("ci")
def test_waiting_schedules_do_not_fill_the_batch(member, frozen_clock):
    for _ in range(MIN_READ_ROWS + 1):
        synced(frozen_clock, NEW_ARGUMENT, ago=20)
    own = due_schedule(ago=1)

    runs = [run for _ in range(MIN_READ_ROWS + 2) for run in member.tick(1).claimed.runs]

    assert [run.schedule.schedule_id for run in runs] == [own.pk]


def test_a_queued_run_waits_only_if_it_has_the_new_arguments(member, frozen_clock):
    new, old = (
        lifecycle.queue_manual(synced(frozen_clock, NEW_ARGUMENT, ago=-3600), by="test")
        for _ in range(2)
    )
    Run.objects.filter(pk=old.pk).update(arguments={"removed": 1})

    def claim():
        return [run.run_id for run in member.dispatcher.claim_queued(member.row.pk, 4).runs]

    assert claim() == [old.pk]
    frozen_clock.advance(ALLOWANCE_SECONDS - 5)
    assert (claim(), verdicts().stalls) == ([], {})
    frozen_clock.advance(10)
    assert claim() == [new.pk]


def test_a_sync_does_not_hide_a_schedule_that_was_overdue_before(member, frozen_clock):
    schedule = synced(frozen_clock, {}, ago=100)
    assert list(verdicts().stalls) == [schedule.pk]


def test_a_node_that_has_started_since_the_sync_has_no_allowance(member, frozen_clock):
    schedule = synced(frozen_clock, {})
    frozen_clock.advance(60)
    Node.objects.update(started_at=frozen_clock.now())
    assert list(verdicts().stalls) == [schedule.pk]


def test_a_roll_forward_without_a_sync_is_overdue_and_then_runs(member, frozen_clock):
    """The rollback's sync stored arguments that the newest code refuses."""
    schedule = synced(frozen_clock, NEW_ARGUMENT)
    frozen_clock.advance(60)
    Node.objects.update(started_at=frozen_clock.now())
    assert member.tick().claimed.runs == ()
    assert verdicts().ids("overdue") == [schedule.pk]

    frozen_clock.advance(ALLOWANCE_SECONDS - 60)
    # The worker then fails the run for its arguments.
    assert any(member.tick().claimed.runs for _tick in range(2))


@pytest.mark.parametrize(("has_changed", "claims"), [(False, 0), (True, 1)])
def test_a_fresh_node_waits_only_until_its_workers_load_other_code(
    member, frozen_clock, has_changed, claims
):
    Node.objects.update(
        follows_code=True, code_changed_at=frozen_clock.now() if has_changed else None
    )
    synced(frozen_clock, NEW_ARGUMENT)
    assert len(member.tick().claimed.runs) == claims


@pytest.mark.parametrize("option", [{"misfire": "skip"}, {"start_deadline_seconds": 30}])
@pytest.mark.parametrize(("interval", "claims"), [(60, 0), (86_400, 1)])
def test_a_rare_run_fails_instead_of_being_skipped_silently(
    member, frozen_clock, option, interval, claims
):
    schedule = synced(frozen_clock, NEW_ARGUMENT | option | {"interval_seconds": interval})
    assert member.tick().claimed.runs == ()
    frozen_clock.advance(15)
    member.clock.ahead += 15
    assert [run.schedule.schedule_id for run in member.tick().claimed.runs] == [
        schedule.pk
    ] * claims


@pytest.mark.parametrize("change", [NEW_ARGUMENT, NEW_JOB])
def test_a_follower_that_waits_keeps_its_later_runs(member, frozen_clock, change):
    follower = synced(frozen_clock, change | {"kind": "manual", "next_run_at": None})
    for _ in range(2):
        parent = due_schedule()
        ChainLink.objects.create(schedule=parent, follower=follower)
        lifecycle.finish([report(start_next(parent, member.row))])

    assert [run.state for run in follower.runs.order_by("pk")] == ["queued", "queued"]

    models.QuerySet(Schedule).filter(pk=follower.pk).update(defined_in="")
    Run.objects.filter(schedule=follower).update(job=parent.job)
    for _queued in follower.runs.filter(state="queued"):
        (run,) = member.dispatcher.claim_queued(member.row.pk, 4).runs
        member.finish(run)
    assert not follower.runs.filter(state="queued")


def test_a_new_rare_job_alerts_instead_of_being_skipped_silently(member, frozen_clock):
    schedule = synced(frozen_clock, NEW_JOB | {"misfire": "skip", "interval_seconds": 86_400})
    frozen_clock.advance(35)
    assert member.tick().invalid == (schedule.key,)


def test_a_queued_run_waits_for_half_of_its_start_deadline(member, frozen_clock):
    schedule = synced(frozen_clock, NEW_ARGUMENT | {"start_deadline_seconds": 100}, ago=-3600)
    lifecycle.queue_manual(schedule, by="test")
    claimed = []
    for seconds in (45, 10):
        frozen_clock.advance(seconds)
        claimed.append(len(member.dispatcher.claim_queued(member.row.pk, 4).runs))
    assert claimed == [0, 1]


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize(("size", "claim_count"), [(1, 1), (2, 0), (3, 0)])
def test_a_run_waits_if_the_projects_checks_refuse_it(
    member, frozen_clock, monkeypatch, is_queued, size, claim_count
):
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
    monkeypatch.setattr(background_validation, "WAIT_SECONDS", 60)
    monkeypatch.setattr(background_validation, "_validators", {})
    threads = set()

    def refuse_if(condition):
        threads.add(threading.current_thread().name)
        if condition:
            raise ValueError("Only the next release knows this size.")

    @dataclasses.dataclass
    class Row:
        size: int

        def __post_init__(self):
            refuse_if(self.size == 2)

    @job(name="shop.checked", validate=lambda rows: refuse_if(rows[0].size == 3))
    def checked(rows: list[Row]):
        pass

    values = {"job": "shop.checked", "arguments": {"rows": [{"size": size}]}}
    schedule = synced(frozen_clock, values, ago=-3600 if is_queued else 1)
    if is_queued:
        lifecycle.queue_manual(schedule, by="test")
    threads.clear()
    with background_validation.validating_in_background():
        claimed = (
            member.dispatcher.claim_queued(member.row.pk, 4) if is_queued else member.tick().claimed
        )
    assert (len(claimed.runs), threads) == (claim_count, {"validator"})
