"""The health checks find stalled schedules, and each of those alerts."""

from datetime import timedelta

import pytest
from django.core import mail
from django.db import connection
from django.urls import reverse
from django.utils import translation

from distcron_app.checks.doctor.nodes import evaluate_nodes
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import Incident, Node, Notification, NotificationLook, Run
from distcron_app.notifications.incidents import check_incidents
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.scanner import rescan_from, scan
from distcron_app.operations.pauses import pause
from distcron_app.operations.silences import silence_failure
from distcron_app.operations.tokens import create_token
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.health import read_health
from distcron_app.views.cache import clear_caches
from tests.clock import OffsetClock
from tests.factories import make_node, make_run, make_schedule
from tests.integration.concurrency import at_once
from tests.integration.notifications.incidents import (
    DAY,
    HOUR,
    MINUTE,
    check,
    check_once,
    mark_invalid,
    repair,
    update,
)
from tests.integration.notifications.scans import make_finished_run, scan_now
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

AUTHOR = {"reason": "test", "actor": "operator", "via": "cli"}


@pytest.fixture(autouse=True)
def _installation(settings, db):
    settings.DISTCRON = {
        "LOCK_BACKEND": "memory",
        "METRICS_CLIENTS": ["127.0.0.1"],
        "NOTIFY": ["ops@example.com"],
        "NOTIFY_GATHER_SECONDS": 0,
    }
    make_node(queues=["default"], expires_at=database_now() + HOUR)


@pytest.fixture
def schedule():
    interval = {"kind": "interval", "interval_seconds": 1800, "cron": ""}
    return make_schedule(
        key="invoices", name="Invoices", interval_anchor=database_now() - MINUTE, **interval
    )


def skip(schedule, count, reason="overlap", age=HOUR):
    for _ in range(count):
        make_run(schedule=schedule, state="skipped", reason=reason, due_at=database_now() - age)


def running(schedule, **values):
    due_at = database_now() - DAY
    values = {"due_at": due_at, "started_at": due_at + HOUR} | values
    return make_run(schedule=schedule, state="running", attempt=1, **values)


def overdue(schedule):
    update(schedule, next_run_at=database_now() - HOUR)


def unserved(schedule):
    update(schedule, queue="reports")


def over_timeout(schedule):
    running(schedule, over_limit_at=database_now())


def hung(schedule):
    running(schedule)
    skip(schedule, 2)
    skip(schedule, 1, "calendar")
    skip(schedule, 1)


def task_without_result(schedule):
    running(schedule, node_id=None, started_at=database_now() - DAY)
    skip(schedule, 3)


def task_past_its_timeout(schedule):
    update(schedule, run_timeout_seconds=60)
    task_without_result(schedule)


def starved(schedule):
    update(schedule, concurrency_key="ledger", run_timeout_seconds=60)
    skip(schedule, 3)


def expiring(schedule):
    update(schedule, start_deadline_seconds=5)
    skip(schedule, 3, "expired")


def unclaimed_run(schedule):
    make_run(schedule=schedule, state="queued", trigger="chain", due_at=database_now() - HOUR)


def no_celery_worker(schedule):
    make_run(schedule=schedule, state="claimed", due_at=database_now() - HOUR)


def ran_in_future(schedule):
    make_finished_run(schedule, "succeeded", ago=-2 * HOUR)
    update(schedule, next_run_at=database_now() + 3 * HOUR)


def saved_in_future(schedule):
    update(schedule, planned_from=database_now() + DAY, next_run_at=database_now() + DAY)


def failed_last_week(schedule):
    make_finished_run(schedule, ago=7 * DAY)


STALLS = [
    (mark_invalid, "invalid", "not registered"),
    (overdue, "overdue", "No node has claimed"),
    (unserved, "blocked", "serves the queue reports"),
    (over_timeout, "blocked", "exceeded its timeout"),
    (hung, "blocked", "could not start"),
    (task_without_result, "blocked", "give the schedule a timeout"),
    (task_past_its_timeout, "blocked", "result of its task"),
    (starved, "blocked", "could not start"),
    (expiring, "blocked", "could not start"),
    (unclaimed_run, "blocked", "has not started"),
    (no_celery_worker, "blocked", "has not started"),
    (ran_in_future, "blocked", "clock was set back"),
    (saved_in_future, "blocked", "clock was set back"),
]


def problems():
    return {name: count for name, count in read_health(read_membership()).checks.items() if count}


def test_a_run_that_has_not_started_is_reported_with_its_own_job(schedule):
    unclaimed_run(schedule)
    Run.objects.update(job="shop.old_name")
    stall = read_health(read_membership()).verdicts.stalls[schedule.pk]
    assert stall.describe(schedule).endswith("has the job shop.old_name and a free slot.")


@pytest.mark.tier("ci")
def test_pages_and_doctor_explain_a_blocked_schedule(schedule, admin_client):
    make_schedule(name="Unaffected")
    hung(schedule)
    for path in ("/cron/", schedule.get_absolute_url()):
        assert "row could not start" in admin_client.get(path).text
    listed = admin_client.get("/cron/schedules/?state=blocked")
    assert [line.schedule for line in listed.context["rows"]] == [schedule]
    assert "dc-state--blocked" in listed.text
    badge_url = admin_client.get(schedule.get_absolute_url()).context["badge"]
    assert "blocked" in admin_client.get(badge_url).text
    # The demo's schedule in code is not synced to the test database.
    codes = [each.code for each in check_schedules(get_config())]
    assert codes == ["schedules.blocked", "schedules.sync"]
    check()
    for event, count in (("blocked", 1), ("late", 0)):
        assert len(admin_client.get(f"/cron/notifications/?event={event}").context["rows"]) == count


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("cause", "problem", "text"), STALLS)
def test_a_stalled_schedule_alerts_once_and_resolves(schedule, cause, problem, text):
    cause(schedule)
    assert problems() == {problem: 1}
    assert check() == check() == [problem]
    assert mail.outbox[0].subject.startswith(f"[distcron] Invoices is {problem}")
    assert text in mail.outbox[0].body
    repair(schedule)
    assert problems() == {}
    assert check() == [problem, "recovered"]
    assert len(mail.outbox) == 2


@pytest.mark.every_database
class TestHealthyCases:
    def test_a_failure_followed_by_a_success(self, schedule):
        make_finished_run(schedule, "lost", ago=HOUR)
        assert problems() == {"failing": 1}
        make_finished_run(schedule, "succeeded")
        assert problems() == {}

    def test_an_acknowledged_failure(self, schedule):
        run = make_finished_run(schedule)
        silence_failure(schedule, run.fingerprint, until=database_now() + DAY, **AUTHOR)
        pause([make_finished_run(make_schedule()).schedule], **AUTHOR)
        assert problems() == {}

    @pytest.mark.parametrize(("count", "age"), [(2, HOUR), (10, timedelta())])
    def test_few_or_recent_skips(self, schedule, count, age):
        running(schedule)
        skip(schedule, count, age=age)
        assert problems() == {}

    def test_skips_before_the_current_run(self, schedule):
        skip(schedule, 5)
        running(schedule)
        assert problems() == {}

    def test_skips_behind_a_run_within_its_timeout(self, schedule):
        update(schedule, run_timeout_seconds=86_400)
        hung(schedule)
        assert problems() == {}

    def test_skips_with_the_check_disabled(self, schedule, settings):
        settings.DISTCRON = settings.DISTCRON | {"BLOCKED_AFTER_SKIPS": 0}
        hung(schedule)
        assert problems() == {}

    def test_a_run_that_waits_for_its_predecessor(self, schedule):
        first = running(schedule)
        unclaimed_run(schedule)
        assert problems() == {}
        Run.objects.filter(pk=first.pk).update(state="succeeded", finished_at=database_now())
        assert problems() == {}

    def test_future_runs_that_delay_nothing(self, schedule):
        make_finished_run(schedule, "succeeded", ago=-DAY)
        assert problems() == {}


@pytest.mark.tier("ci")
def test_maintenance_neither_raises_nor_resolves_overdue_alerts(schedule):
    overdue(schedule)
    check()
    assert ctl("maintenance", "on", "--reason", "upgrade").code == 0
    overdue(make_schedule())
    assert (problems(), check()) == ({}, ["overdue"])


def test_a_queue_that_is_unserved_during_a_restart_does_not_alert(schedule):
    unserved(schedule)
    check_once()
    check_once()
    repair(schedule)
    assert check() == []


@pytest.mark.tier("ci")
def test_a_schedule_that_chose_its_events_still_alerts(schedule):
    update(schedule, notify_on="failed")
    mark_invalid(schedule)
    mark_invalid(make_schedule(notify="nobody"))
    check()
    repair(schedule)
    assert check() == ["invalid"]


@pytest.mark.tier("ci")
def test_an_open_incident_is_repeated_after_the_reminder_interval(schedule):
    mark_invalid(schedule)
    check()
    Incident.objects.update(alerted_at=database_now() - 13 * HOUR)
    assert check() == ["invalid", "invalid"]


@pytest.mark.tier("ci")
def test_a_flapping_schedule_resolves_after_a_stable_hour(schedule):
    for _ in range(4):
        overdue(schedule)
        check()
        repair(schedule)
        kinds = check()
    assert kinds == ["overdue", "recovered", "overdue", "recovered", "overdue"]
    Incident.objects.update(cleared_at=database_now() - HOUR)
    assert check() == [*kinds, "recovered"]


@pytest.mark.tier("ci")
def test_deleting_the_schedule_closes_its_alert(schedule):
    mark_invalid(schedule)
    check()
    schedule.delete()
    check()
    assert "Invoices was deleted" in mail.outbox[1].subject
    assert not Incident.objects.exists()


@pytest.mark.tier("ci")
def test_a_stall_is_stored_with_the_events_late_and_recovered(schedule):
    mark_invalid(schedule)
    check()
    repair(schedule)
    check()
    rows = Notification.objects.order_by("pk")
    assert [row.event for row in rows] == ["late", "recovered"]
    for row in rows:
        assert row.ended_at == row.at
        assert row.facts.keys() >= {"key", "name", "since", "owner", "runbook", "timezone"}


def test_failures_are_reported_after_the_clock_was_set_back(schedule):
    make_finished_run(schedule, "succeeded", ago=-2 * HOUR)
    make_finished_run(make_schedule(name="Earlier"))
    scan_now()
    future = database_now() + 2 * HOUR
    Notification.objects.update(at=future, planned_at=future, due_at=future)
    NotificationLook.objects.update(until=future)
    scan(get_config())
    make_finished_run(schedule)
    scan_now()
    scan_now()
    deliver(get_config())
    assert [row.kind for row in Notification.objects.in_state("sent")] == ["failed", "failed"]


def test_a_failure_that_is_stored_late_is_reported(schedule):
    scan_now()
    rescan_from(make_finished_run(schedule, ago=HOUR).finished_at, database_now())
    scan(get_config())
    assert Notification.objects.get().kind == "failed"


@pytest.mark.databases("postgresql")
def test_the_checks_are_not_jit_compiled():
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL jit = on")
        problems()
        cursor.execute("SHOW jit")
        assert cursor.fetchone() == ("off",)


@pytest.mark.tier("ci")
def test_an_undeliverable_alert_is_a_problem_for_a_day(schedule):
    mark_invalid(schedule)
    check()
    repair(schedule)
    Notification.objects.update(sent_at=None, error="550 no such user")
    assert problems() == {"undelivered": 1}
    Notification.objects.update(planned_at=database_now() - 2 * DAY)
    assert problems() == {}


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_concurrent_checks_raise_one_alert(schedule):
    mark_invalid(schedule)
    check_once()
    NotificationLook.objects.update(checked_at=database_now() - MINUTE)
    at_once([lambda: check_incidents(get_config())] * 4)
    assert Notification.objects.count() == 1


def lost_and_recovered(schedule):
    make_finished_run(schedule, "lost", ago=HOUR)
    make_finished_run(schedule, "succeeded")


def no_nodes(_schedule):
    Node.objects.all().delete()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("cause", "is_healthy", "is_scheduler_healthy"),
    [
        (failed_last_week, False, True),
        (mark_invalid, False, True),
        (lost_and_recovered, True, False),
        (overdue, False, False),
        (no_nodes, False, False),
    ],
)
def test_the_scheduler_has_a_verdict_of_its_own(
    schedule, client, admin_user, cause, is_healthy, is_scheduler_healthy
):
    cause(schedule)
    _token, text = create_token(admin_user, "test", actor="ops", via="cli")

    whole, alone = ctl("status", "--json"), ctl("status", "--json", "--scheduler-only")
    api = client.get("/cron/api/health", headers={"Authorization": f"Bearer {text}"}).json()

    assert (whole.code, alone.code) == (int(not is_healthy), int(not is_scheduler_healthy))
    for data in (whole.data, alone.data, api):
        assert (data["healthy"], data["scheduler_healthy"]) == (is_healthy, is_scheduler_healthy)
    assert bool(alone.data["scheduler_problems"]) != is_scheduler_healthy


@pytest.mark.django_db(transaction=True)
def test_every_interface_shows_a_node_that_cannot_scan(monkeypatch, admin_client, schedule):
    monkeypatch.setattr("distcron_app.notifications.notifier.scan", lambda *_, **__: 1 / 0)
    clock = OffsetClock()
    notifier = Notifier(config=get_config(), clock=clock)
    notifier.poll(check_stalls=False)
    notifier.wait(30)
    clock.ahead += 5
    with translation.override("id"):
        Node.objects.update(alert=notifier.problem())
    clear_caches()

    status = ctl("status", "--scheduler-only")
    assert (status.code, "notifications_failed" in status.out) == (1, True)
    assert evaluate_nodes(list(Node.objects.all()))[-1].level == "problem"
    overview = admin_client.get(reverse("distcron:overview")).text
    assert "1 node cannot send alerts" in overview
    assert "ZeroDivisionError" in overview
    metrics = admin_client.get(reverse("distcron:metrics")).text
    assert 'distcron_health_problems{check="cannot_alert"} 1' in metrics
