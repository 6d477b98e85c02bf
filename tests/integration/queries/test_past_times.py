"""Past scheduled times do not run after a resume, a new schedule or a node start."""

import uuid
from collections.abc import Callable
from datetime import datetime, timedelta

import pytest

from distcron_app.database.instants import database_now
from distcron_app.models import Run, Schedule
from distcron_app.operations import pauses
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.factories import make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CONFIG, CountingBackend, Member
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("frozen_clock")]


def by_page(schedule: Schedule) -> None:
    pauses.resume([schedule], actor="siti", via="admin")


def by_command(schedule: Schedule) -> None:
    assert ctl("resume", schedule.key).code == 0


def by_its_end(schedule: Schedule) -> None:
    Schedule.objects.filter(pk=schedule.pk).update(paused_until=database_now())
    sweep(Member(CountingBackend()))


def sweep(member: Member) -> None:
    Sweeper(config=CONFIG, clock=member.clock).sweep(uuid.uuid4(), (), 0.0)


@pytest.mark.parametrize(("days", "resume"), [(3, by_page), (7, by_command), (7, by_its_end)])
def test_after_days_of_pause_the_next_scheduled_time_runs_and_none_before_it(
    days: int, resume: Callable[[Schedule], None], frozen_clock
) -> None:
    """One row accounts for all that came due meanwhile."""
    schedule = make_schedule(kind="interval", cron="", interval_seconds=1)
    pauses.pause([schedule], reason="books", actor="siti", via="admin")
    began_at = database_now() - timedelta(days=days)
    Schedule.objects.filter(pk=schedule.pk).update(planned_from=began_at, next_run_at=None)
    schedule.refresh_from_db()

    resume(schedule)
    resumed_at = database_now()
    member = Member(CountingBackend())
    frozen_clock.advance(1)
    (run,) = member.tick().claimed.runs

    assert run.scheduled_at > resumed_at - timedelta(seconds=1)
    (paused,) = Run.objects.exclude(pk=run.run_id)
    assert (paused.state, paused.reason) == ("skipped", "paused")
    details = paused.details or {}
    first, last = (datetime.fromisoformat(details[name]) for name in ("first_at", "last_at"))
    assert began_at < first <= began_at + timedelta(seconds=1)
    assert last < resumed_at
    assert details["count"] == (last - first) / timedelta(seconds=1) + 1
    # Nothing lies between the row and the run, and nothing is in both.
    assert last + timedelta(seconds=1) == run.scheduled_at


def test_a_new_schedule_runs_no_past_time_within_the_grace_period() -> None:
    """It ran on time 29 minutes ago, and its grace period is an hour."""
    member = Member(CountingBackend())
    done = due_schedule(ago=1740, interval_seconds=3600, misfire_grace_seconds=3600)
    (run,) = member.tick().claimed.runs
    member.finish(run)

    added = due_schedule(ago=1)
    for seen in (member, Member(CountingBackend())):
        sweep(seen)
        assert {each.schedule.schedule_id for each in seen.tick().claimed.runs} <= {added.pk}

    assert Run.objects.filter(schedule=done).count() == 1
    assert Run.objects.filter(schedule=added).count() == 1


def test_a_node_that_starts_runs_nothing_that_is_past() -> None:
    """Includes schedules that need replanning after a write that bypassed the model."""
    weekly = make_schedule(cron="45 14 * * 2", timezone="UTC")
    changed = make_schedule(kind="interval", cron="", interval_seconds=3600)
    ran_at = database_now() - timedelta(hours=25)
    for schedule in (weekly, changed):
        make_run(schedule=schedule, scheduled_at=ran_at)
    Schedule.objects.filter(pk=changed.pk).update(next_run_at=None)

    for _ in range(3):
        member = Member(CountingBackend())
        sweep(member)
        assert member.tick().claimed.runs == ()
        assert member.dispatcher.claim_queued(member.row.pk, 100).runs == ()

    assert Run.objects.count() == 2
    changed.refresh_from_db()
    assert changed.next_run_at is not None and changed.next_run_at > database_now()
