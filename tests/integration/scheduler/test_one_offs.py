"""An accepted one-off runs, or alerts."""

from datetime import timedelta

import pytest

from distcron_app import lifecycle, once, schedules
from distcron_app.database.instants import database_now
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Notification, Run, Schedule
from distcron_app.transfer.sync.synchronizer import sync
from tests.code import Code
from tests.factories import make_run, make_schedule
from tests.integration.notifications.scans import make_finished_run, scan_now
from tests.integration.scheduler.members import Member

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.every_database,
    pytest.mark.usefixtures("frozen_clock"),
]
JOB = "project.demo.invoice_close"
NOW = timedelta(0)


@pytest.fixture
def alerts(settings):
    settings.DISTCRON = {**settings.DISTCRON, "NOTIFY": ["ops@example.com"]}

    def scanned():
        scan_now()
        scan_now()
        return [(row.event, row.facts["reason"]) for row in Notification.objects.all()]

    return scanned


def claim_queued(member):
    return member.dispatcher.claim_queued(member.row.pk, 4).runs


def test_steps_wait_for_the_previous_one_in_order(member, frozen_clock):
    started = []
    for batch in (1, 2, 3):
        schedules.run_once(JOB, NOW, key="export", arguments={"batch": batch})
        frozen_clock.advance(1)
        started += member.tick().claimed.runs
    assert len(started) == 1

    for _ in range(2):
        assert claim_queued(member) == ()
        member.finish(started[-1])
        started += claim_queued(member)

    assert [run.schedule.arguments["batch"] for run in started] == [1, 2, 3]


@pytest.mark.parametrize("options", [{}, {"spread_seconds": 20}, {"concurrency_key": "export"}])
def test_stored_one_off_waits_for_a_retry(member, frozen_clock, options):
    schedule = make_schedule(kind="once", run_at=database_now(), **options)
    later = database_now() + timedelta(hours=1)
    retry = make_run(schedule, "queued", attempt=1, reason="retry", due_at=later)

    member.tick()
    frozen_clock.advance(21)
    assert claim_queued(member) == ()
    lifecycle.request_cancel([retry.pk], cause="test")

    assert [run.scheduled_at for run in claim_queued(member)] == [schedule.run_at]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("policies", "state"),
    [(["skip"], "skipped"), (["skip", "queue_all"], "queued"), (["allow"], "claimed")],
)
def test_explicit_overlap_policy_applies(member, alerts, policies, state):
    for overlap in policies:
        schedule = schedules.run_once(JOB, NOW, key="export", overlap=overlap)
    make_run(schedule, "running", attempt=1)

    member.tick()

    assert Run.objects.get(scheduled_at=schedule.run_at).state == state
    assert alerts() == []


def test_explicit_skip_in_code_applies(monkeypatch):
    at = database_now() + timedelta(days=1)
    Code(monkeypatch).define(once(at, key="skips", overlap="skip"), once(at, key="waits"))
    sync("test")

    policies = {row.key: row.effective_overlap() for row in Schedule.objects.all()}
    assert policies == {"skips": "skip", "waits": "queue_all"}


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("options", "hours", "expected"),
    [
        ({}, 23, []),
        ({}, 25, [("failed", "misfire")]),
        ({"start_deadline_seconds": 60}, 1, [("failed", "expired")]),
    ],
)
def test_dropped_one_off_alerts_by_default(alerts, frozen_clock, options, hours, expected):
    schedules.run_once(JOB, NOW, **options)
    frozen_clock.advance(hours * 3600)

    Member(MemoryLockBackend()).tick()

    assert alerts() == expected


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("kind", "reason", "expected"),
    [
        ("once", "overlap", [("failed", "overlap")]),
        ("once", "paused", [("failed", "paused")]),
        ("once", "edited", []),
        ("once", "calendar", []),
        ("cron", "misfire", []),
    ],
)
def test_only_unwanted_skips_of_one_offs_alert(alerts, kind, reason, expected):
    schedule = make_schedule(kind=kind, run_at=database_now() + timedelta(days=1))
    make_finished_run(schedule, "skipped", reason=reason, attempt=0)

    assert alerts() == expected
