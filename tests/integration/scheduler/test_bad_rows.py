"""Invalid schedule rows must not stop the valid ones from running."""

from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from typing import Any

import pytest
from django.db import DatabaseError, models, transaction

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.lifecycle import Failure, Finished
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.housekeeping.replanning import plan_unplanned
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CountingBackend, Member

pytestmark = pytest.mark.django_db

FIRST, LAST = datetime(1, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
DAY = {"kind": "calendar", "calendar_date": date(2026, 1, 1), "calendar_time": time(1)}
CRON: dict[str, Any] = {"kind": "cron", "cron": "* * * * *"}

# A row's values, and the part of its error that identifies the problem.
INVALID: list[tuple[dict[str, Any], str]] = [
    (CRON | {"cron": "0 0 31 2 *"}, "never runs"),
    (CRON | {"cron": ""}, "empty"),
    (CRON | {"cron": "@reboot"}, "@reboot"),
    (CRON | {"cron": "R * * * *"}, "R (random)"),
    (CRON | {"cron": "* * * * * * * *"}, "fields"),
    (CRON | {"cron": "* * * * *\n" * 11}, "11"),
    (CRON | {"timezone": "Mars/Phobos"}, "'Mars/Phobos'"),
    (CRON | {"timezone": ""}, "time zone"),
    (CRON | {"timezone": "../etc/passwd"}, "'../etc/passwd'"),
    ({"job": ""}, "''"),
    ({"job": "os.system"}, "'os.system'"),
    ({"arguments": []}, "JSON object"),
    ({"arguments": "text"}, "JSON object"),
    ({"arguments": 5}, "JSON object"),
    ({"arguments": {"unknown": 1}}, "unknown:"),
    (CRON | {"gap": "bogus"}, "bogus"),
    (CRON | {"fold": "bogus"}, "bogus"),
    (DAY | {"calendar_every": 1, "calendar_unit": "bogus"}, "'bogus'"),
    (DAY | {"calendar_every": 0}, "whole number"),
    (DAY | {"calendar_every": 1, "calendar_date": date(1, 1, 1)}, "year"),
    ({"kind": "calendar"}, "whole number"),
    ({"kind": "interval", "interval_seconds": 0}, "'0'"),
    ({"kind": "interval", "interval_seconds": None}, "'None'"),
    ({"kind": "once", "run_at": None}, "time"),
    (
        {"spread_seconds": 2**31 - 1},
        "2147483647",
    ),
    ({"spread_by": "bogus"}, "'bogus'"),
    ({"overlap": "bogus"}, "'bogus'"),
    ({"misfire": "bogus"}, "'bogus'"),
    ({"calendar_action": "bogus"}, "'bogus'"),
    ({"on_resume": "bogus"}, "'bogus'"),
    ({"backoff": "bogus"}, "'bogus'"),
    ({"backoff_jitter": "bogus"}, "'bogus'"),
    ({"isolation": "bogus"}, "'bogus'"),
    ({"lock_level": "bogus"}, "'bogus'"),
    ({"backoff_delays": ""}, "''"),
    ({"backoff_delays": "soon"}, "'soon'"),
    ({"backoff_delays": "-1"}, "'-1'"),
    ({"backoff_delays": "nan"}, "'nan'"),
    ({"backoff_delays": "1e999"}, "'1e999'"),
    ({"retry_on": "nodot"}, "'nodot'"),
    ({"give_up_on": "1.2"}, "'1.2'"),
    ({"max_active": 0}, "at least 1"),
    ({"max_attempts": 0}, "at least 1"),
    ({"start_deadline_seconds": 0}, "at least 1"),
    ({"auto_pause_minutes": 5}, "failures"),
]
# Values that the database itself rejects.
REFUSED: list[dict[str, Any]] = [
    {"kind": "bogus"},
    {"delivery": "bogus"},
    {"state": "bogus"},
    {"arguments": None},
    *(
        {name: -1}
        for name in ("interval_seconds", "max_active", "max_attempts", "max_runs", "spread_seconds")
    ),
]
# Unusual but runnable values, and what they are normalized to.
ODD: list[tuple[dict[str, Any], str]] = [
    ({"starts_at": FIRST}, "active"),
    ({"starts_at": LAST}, "exhausted"),
    ({"ends_at": FIRST}, "exhausted"),
    ({"kind": "once", "run_at": FIRST}, "exhausted"),
    ({"kind": "once", "run_at": LAST}, "active"),
    ({"kind": "interval", "interval_seconds": 5, "interval_anchor": FIRST}, "active"),
    ({"kind": "interval", "interval_seconds": 5, "interval_anchor": LAST}, "active"),
    ({"catchup_window_seconds": 2**31 - 1}, "active"),
    ({"name": ""}, "active"),
]
# Bypass the custom queryset's update(), as raw SQL would.
plain: models.QuerySet[Schedule] = models.QuerySet(Schedule)


BAD = [values for values, _ in [*INVALID, *ODD]]


def rows(*bad: dict[str, Any]) -> list[Schedule]:
    """Return rows that are not saved, a good one before and after each of these."""
    base = {"name": "n", "job": "project.demo.heartbeat", "kind": "cron", "cron": "* * * * *"}
    given: dict[str, dict[str, Any]] = {"good": {}}
    for number, values in enumerate(bad):
        given |= {f"bad-{number}": values, f"good-{number}": {}}
    return [Schedule(**base | {"key": key} | values) for key, values in given.items()]


def test_rows_that_cannot_run_say_why_and_those_among_them_run() -> None:
    """All made through the ORM in one batch, without validation."""
    bad = {f"bad-{number}": problem for number, (_, problem) in enumerate(INVALID)}
    Schedule.objects.bulk_create(rows(*(values for values, _ in INVALID)))

    assert set(plan_unplanned()) == set(bad)
    assert set(Schedule.objects.filter(next_run_at=None).values_list("key", flat=True)) == set(bad)
    assert set(Schedule.objects.filter(state="invalid").values_list("key", flat=True)) == set(bad)
    reasons = dict(Schedule.objects.values_list("key", "state_reason"))
    assert [
        (reasons[key], problem) for key, problem in bad.items() if problem not in reasons[key]
    ] == []


def test_unstorable_values_are_refused_by_the_database() -> None:
    for values in REFUSED:
        with pytest.raises(DatabaseError), transaction.atomic():
            Schedule.objects.bulk_create(rows(values))


def test_an_odd_row_is_planned_as_it_says() -> None:
    Schedule.objects.bulk_create(rows(*(values for values, _ in ODD)))
    assert plan_unplanned() == ()
    states = dict(Schedule.objects.values_list("key", "state"))
    assert [states[f"bad-{number}"] for number in range(len(ODD))] == [state for _, state in ODD]


@pytest.mark.tier("ci")
def test_rows_that_went_bad_after_they_were_planned_stop_no_tick() -> None:
    """Neither the claim, nor the start, nor the end of their runs and of the others."""
    settings = {"max_attempts": 3, "overlap": "queue_all"}
    good = due_schedule(ago=1, **settings)
    for values in BAD:
        plain.filter(pk=due_schedule(ago=1, **settings).pk).update(**values)
    member = Member(CountingBackend())

    runs = {run.schedule.schedule_id: run for run in member.tick().claimed.runs}
    assert good.pk in runs
    started = lifecycle.start(list(runs.values()), member.row.pk)
    again_due = database_now() - timedelta(seconds=1)
    plain.filter(state="active").update(next_run_at=again_due)
    Member(CountingBackend()).tick()
    assert Run.objects.filter(schedule=good).count() == 2
    retried = lifecycle.finish([failed(run) for run in runs.values() if run.run_id in started])
    assert runs[good.pk].run_id in retried.retried
    member.leases.release_runs([run.run_id for run in runs.values()])
    Run.objects.filter(state="queued").update(due_at=again_due)
    claimed = member.dispatcher.claim_queued(member.row.pk, 100).runs
    assert good.pk in {run.schedule.schedule_id for run in claimed}


def failed(run: lifecycle.ClaimedRun) -> Finished:
    return Finished(
        run_id=run.run_id,
        fencing_token=run.fencing_token,
        owner_token=run.owner_token,
        state="failed",
        reason="error",
        error="OSError: no route",
        finished_at=database_now(),
        failure=Failure(exceptions=("builtins.OSError",)),
    )


@pytest.fixture
def broken_check() -> Iterator[str]:
    """A job whose argument validator raises."""
    name = "tests.broken_check"

    def check(**_: object) -> None:
        raise KeyError("rates")

    registry.job(name=name, validate=check)(_nothing)
    yield name
    del registry._jobs[name]


def _nothing() -> None:
    """Do nothing."""


def test_a_broken_validator_does_not_stop_other_schedules(
    broken_check: str,
) -> None:
    Schedule.objects.bulk_create(rows({"job": broken_check}))
    assert plan_unplanned() == ()
    assert not Schedule.objects.filter(next_run_at=None).exists()


@pytest.mark.parametrize("column", ["max_active", "max_attempts", "spread_seconds", "version"])
def test_the_database_refuses_a_negative_number(column: str) -> None:
    due_schedule(ago=1)
    with pytest.raises(DatabaseError, match=r"(?i)constraint|out of range"), transaction.atomic():
        models.QuerySet(Schedule).update(**{column: -1})
