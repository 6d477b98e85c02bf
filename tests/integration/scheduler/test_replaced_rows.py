"""Rows that are replaced under a live node, as by ``loaddata``, ``flush`` or a restore."""

from datetime import timedelta
from typing import Any

import pytest
from django.core import serializers
from django.db import models

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Calendar, CalendarEntry, Run, Schedule
from distcron_app.scheduler.housekeeping import replanning
from tests.factories import make_node, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


def load(row: models.Model, **changes: Any) -> None:
    """Store the row with these changes as ``loaddata`` does, keeping its version."""
    (loaded,) = serializers.deserialize("json", serializers.serialize("json", [row]))
    for name, value in changes.items():
        setattr(loaded.object, name, value)
    loaded.save()


def after_one_run(schedule: Schedule, clock: Any) -> Member:
    """Return a node that has run the schedule, at the time when it is due again."""
    member = Member(MemoryLockBackend())
    (run,) = member.tick().claimed.runs
    member.finish(run)
    clock.advance(60)
    member.row = make_node()
    schedule.refresh_from_db()
    return member


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "changes",
    [
        {"job": "tests.fail"},
        {"arguments": {"text": "A"}},
        {"name": "ÉCHO"},
        {"run_timeout_seconds": 7},
        {"delivery": "transactional"},
    ],
    ids=str,
)
def test_a_run_executes_the_loaded_row(frozen_clock: Any, changes: dict[str, Any]) -> None:
    schedule = due_schedule(job="tests.echo", name="écho", arguments={"text": "a"})
    member = after_one_run(schedule, frozen_clock)
    load(schedule, **changes)

    (run,) = member.tick().claimed.runs

    (stored,) = lifecycle.committed_claims([run.owner_token], member.row.pk)
    assert repr(run.schedule) == repr(stored.schedule)


def test_the_loaded_timetable_and_policies_apply(frozen_clock: Any) -> None:
    schedule = due_schedule()
    member = after_one_run(schedule, frozen_clock)
    load(schedule, interval_seconds=3600, concurrency_key="billing")

    (run,) = member.tick().claimed.runs

    assert Run.objects.get(pk=run.run_id).concurrency_key == "billing"
    assert Schedule.objects.get().next_run_at == schedule.interval_anchor + timedelta(hours=1)


@pytest.mark.parametrize("max_runs", [None, 9], ids=["ordinary", "general"])
def test_a_row_loaded_between_read_and_claim_is_read_again(max_runs: int | None) -> None:
    schedule = due_schedule(max_runs=max_runs)

    class LoadsFixture(MemoryLockBackend):
        def acquire(self, *arguments: Any) -> Any:
            load(schedule, job="tests.fail", interval_seconds=3600)
            return super().acquire(*arguments)

    member = Member(LoadsFixture())
    assert member.tick().claimed.runs == ()
    assert [run.schedule.job for run in member.tick().claimed.runs] == ["tests.fail"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("part", ["weekdays", "new entry", "changed entry"])
def test_the_loaded_calendar_applies(frozen_clock: Any, part: str) -> None:
    calendar, today = Calendar.objects.create(name="days", timezone="UTC"), database_now().date()
    past = today - timedelta(days=9)
    entry = CalendarEntry.objects.create(calendar=calendar, first=past, last=past)
    member = after_one_run(due_schedule(calendar=calendar), frozen_clock)
    calendar.refresh_from_db()
    tomorrow = today + timedelta(days=1)
    if part == "weekdays":
        load(calendar, weekdays=f"{today.isoweekday()},{tomorrow.isoweekday()}")
    else:
        load(entry, pk=None if part == "new entry" else entry.pk, last=tomorrow)

    claimed = member.tick().claimed

    assert (claimed.runs, [run.reason for run in claimed.skipped]) == ((), ["calendar"])


def test_a_loaded_schedule_is_planned_with_the_loaded_calendar() -> None:
    calendar = Calendar.objects.create(name="days", timezone="UTC")
    schedule = make_schedule(
        cron="0 9 1 * *", timezone="UTC", calendar=calendar, calendar_action="next"
    )
    first = schedule.next_run_at
    load(calendar, weekdays=str(first.isoweekday()))
    load(schedule, next_run_at=None)

    replanning.plan_unplanned()

    assert Schedule.objects.get().next_run_at == first + timedelta(days=1)


def test_a_new_run_with_the_id_of_an_executing_one_waits_for_it() -> None:
    member = Member(MemoryLockBackend())
    due_schedule()
    (old,) = member.tick().claimed.runs
    # The id that the next run gets, as if the sequence had been reset.
    executing = {old.run_id + 1}
    due_schedule(delivery="at_least_once")

    assert member.dispatcher.tick(member.row.pk, 1, active_here=executing).claimed.runs == ()
    (new,) = member.dispatcher.claim_queued(member.row.pk, 1).runs
    assert (new.run_id, new.attempt_number) == (old.run_id + 1, 1)
