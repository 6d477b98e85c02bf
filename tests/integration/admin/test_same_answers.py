"""The admin gives the same answers as the dashboard and the CLI."""

import re
from datetime import timedelta

import pytest
from django.urls import reverse

from distcron_app.conf.routes import page_url
from distcron_app.database.instants import database_now
from distcron_app.models import Schedule
from distcron_app.operations.maintenance import begin_maintenance
from distcron_app.operations.pauses import pause
from distcron_app.queries.documents.runs import read_run_details
from tests.factories import make_node, make_run, make_schedule

pytestmark = pytest.mark.django_db

AUTHOR = {"reason": "test", "actor": "operator", "via": "cli"}


def confirmations(client, verb, schedule):
    return [
        client.get(reverse("admin:distcron_schedule_act", args=[verb]), {"ids": schedule.pk}).text,
        client.get(page_url(verb, schedule.pk)).text,
    ]


@pytest.mark.parametrize(
    ("bound", "days", "counts"),
    [
        ("ends_at", 5, ["10"]),
        ("ends_at", -8, ["2"]),
        ("starts_at", -3, ["3"]),
        ("starts_at", 5, []),
    ],
)
@pytest.mark.usefixtures("frozen_clock")
def test_missed_runs_are_counted_within_the_bounds(admin_client, bound, days, counts):
    schedule, now = make_schedule(), database_now()
    pause([schedule], **AUTHOR)
    Schedule.objects.update(
        planned_from=now - timedelta(days=10), **{bound: now + timedelta(days=days)}
    )

    for page in confirmations(admin_client, "resume", schedule):
        assert re.findall(r"(\d+) missed runs", page) == counts


def test_pausing_says_that_retries_continue(admin_client):
    for page in confirmations(admin_client, "pause", make_schedule()):
        assert "their retries continue" in page


def in_maintenance():
    begin_maintenance(**AUTHOR)
    return {}


def on_an_unserved_queue():
    return {"queue": "reports"}


def behind_another_schedule():
    other = make_run(make_schedule("ledger"), "running", concurrency_key="books")
    return {"reason": "overlap", "concurrency_key": "books", "details": {"blocked_by": other.pk}}


def with_start_jitter():
    now = database_now()
    return {"scheduled_at": now, "due_at": now + timedelta(minutes=20)}


@pytest.mark.parametrize(
    ("arrange", "answer"),
    [
        (in_maintenance, "It cannot start while maintenance mode is on."),
        (on_an_unserved_queue, "no active node serves the queue “reports”"),
        (behind_another_schedule, "Waiting for a run of “Ledger”"),
        (with_start_jitter, "delayed by start jitter"),
    ],
)
def test_a_waiting_run_names_its_cause(admin_client, arrange, answer):
    make_node(queues=["default"])
    run = make_run(state="queued", **arrange())

    explanation = read_run_details(run.pk).explanation

    assert answer in explanation.why + explanation.warning
    assert answer in admin_client.get(page_url("run", run.pk)).text
    assert answer in admin_client.get(reverse("admin:distcron_run_change", args=[run.pk])).text
