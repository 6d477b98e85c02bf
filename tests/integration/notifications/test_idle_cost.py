"""Scans and stall checks are cheap while nothing happens, and still miss nothing."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app import schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import Incident, Node, Notification, NotificationLook, Schedule
from distcron_app.notifications.incidents import check_incidents
from distcron_app.notifications.scanner import scan
from tests.cost import at_most_calls
from tests.factories import make_node, make_run, make_schedule
from tests.integration.notifications.incidents import HOUR, MINUTE, mark_invalid, repair, update
from tests.integration.notifications.scans import make_finished_run

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

NOW = timedelta(0)


@pytest.fixture
def schedule(settings, frozen_clock):
    """Return a schedule that is not due, after a first scan and check by a live node."""
    settings.DISTCRON = {**settings.DISTCRON, "NOTIFY": ["ops@example.com"]}
    make_node(expires_at=database_now() + HOUR)
    schedule = make_schedule("report", notify_on="failed lost late paused recovered")
    repair(schedule)
    poll()
    return schedule


@pytest.fixture
def kinds_after(frozen_clock):
    """Return a function that waits, looks once, and returns the kinds of all notifications."""

    def wait(seconds):
        frozen_clock.advance(seconds)
        poll()
        return [row.kind for row in Notification.objects.order_by("pk")]

    return wait


def poll():
    scan(get_config())
    check_incidents(get_config())


@pytest.mark.parametrize("has_succeeded", [False, True])
def test_a_quiet_look_builds_no_search(schedule, frozen_clock, has_succeeded):
    frozen_clock.advance(10)
    if has_succeeded:
        make_finished_run(schedule, "succeeded")
    with CaptureQueriesContext(connection) as statements, at_most_calls(10_000):
        poll()
    on_tables = [each["sql"].split()[0] for each in statements if "distcron_" in each["sql"]]
    assert (len(on_tables), on_tables.count("UPDATE")) == (10, 2)


def test_a_quiet_look_advances_the_cursor(schedule, kinds_after):
    # Pruning and other environments read its age.
    kinds_after(10)
    cursor = NotificationLook.objects.get()
    assert (cursor.until, cursor.checked_at) == (database_now(), database_now())


def start_late(schedule):
    make_finished_run(schedule, "succeeded", NOW, due_at=database_now() - HOUR)


def pause_automatically(schedule):
    values = {"state_by": Schedule.SCHEDULER_ACTOR, "state_at": database_now()}
    update(schedule, state="paused", next_run_at=None, auto_pause_after=1, **values)


def finish_before_the_failure_limit(schedule):
    make_finished_run(schedule, "failed", HOUR)
    make_finished_run(schedule, "cancelled", NOW)
    update(schedule, alert_after=2, state="exhausted", next_run_at=None)


def start_late_and_be_deleted(schedule):
    start_late(schedule)
    schedules.delete("report", reason="Test")


@pytest.mark.parametrize(
    ("happen", "kind"),
    [
        (lambda schedule: make_finished_run(schedule, "failed", NOW), "failed"),
        (lambda schedule: make_finished_run(schedule, "lost", NOW), "lost"),
        (lambda schedule: make_finished_run(schedule, "skipped", NOW, reason="misfire"), "late"),
        (start_late, "late"),
        (start_late_and_be_deleted, "late"),
        (pause_automatically, "paused"),
        (finish_before_the_failure_limit, "failed"),
    ],
)
def test_an_event_that_another_process_stores_is_found_by_the_next_scan(
    schedule, kinds_after, happen, kind
):
    assert kinds_after(10) == []
    happen(schedule)
    assert kinds_after(4) == [kind]


def test_a_recovery_after_a_quiet_time_is_found_by_the_next_scan(schedule, kinds_after):
    update(schedule, notify_on="")
    make_finished_run(schedule, "failed", NOW)
    assert kinds_after(4) == kinds_after(120) == kinds_after(120) == ["failed"]
    make_finished_run(schedule, "succeeded", NOW)
    assert kinds_after(4) == ["failed", "recovered"]


def be_overdue(schedule):
    update(schedule, next_run_at=database_now() - HOUR)


def wait_for_a_claim(schedule):
    update(schedule, state_at=database_now() - HOUR)
    make_run(schedule=schedule, state="queued", due_at=database_now() - HOUR)


def lose_the_queue(schedule):
    Node.objects.update(queues=["other"])


def have_only_a_draining_node_for_the_queue(schedule):
    Node.objects.update(state="draining")
    make_node(queues=["other"], expires_at=database_now() + HOUR)


@pytest.mark.parametrize(
    "happen",
    [
        mark_invalid,
        be_overdue,
        wait_for_a_claim,
        lose_the_queue,
        have_only_a_draining_node_for_the_queue,
    ],
)
def test_a_stall_is_noted_by_the_next_check(schedule, kinds_after, happen):
    kinds_after(10)
    happen(schedule)
    kinds_after(10)
    assert Incident.objects.get().opened_at == database_now()


def test_a_stall_that_time_alone_causes_is_reported_and_resolved_on_time(schedule, kinds_after):
    update(schedule, next_run_at=database_now() + MINUTE)
    assert kinds_after(60 + get_config().misfire_grace_seconds - 5) == []
    assert (kinds_after(10), kinds_after(10)) == ([], ["overdue"])
    repair(schedule)
    assert kinds_after(10) == ["overdue", "recovered"]
