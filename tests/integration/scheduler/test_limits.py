"""Timeouts and memory limits: storage, validation and display."""

import json
from datetime import timedelta
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.test import Client
from django.urls import reverse

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import ClaimedRun, Failure
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Node, Run, Schedule
from tests.factories import make_node, make_past_run, make_schedule, make_user
from tests.integration.lifecycle.attempts import failed, start_next_attempt, started
from tests.integration.lifecycle.fixtures import claim_next, due_schedule
from tests.integration.manual_retries import queue_retry
from tests.integration.schedulerctl import ctl
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db

TIMED_OUT = Failure(exceptions=(), timed_out=True)
LIMITS = {
    "isolation": "own",
    "run_timeout_seconds": 30,
    "total_timeout_seconds": 90,
    "kill_grace_seconds": 5,
    "memory_limit_mb": 256,
}


def record_timeout(run: ClaimedRun) -> Run:
    lifecycle.record_timeout_exceeded({run.run_id: (run.fencing_token, run.owner_token)})
    return Run.objects.get(pk=run.run_id)


# --- rows -------------------------------------------------------------------------


@pytest.mark.parametrize("delivery", ["at_most_once", "at_least_once"])
def test_a_claim_brings_the_limits_of_its_schedule(delivery: str) -> None:
    (run,) = claim_next(due_schedule(delivery=delivery, **LIMITS), make_node()).runs
    assert {name: getattr(run.schedule, name) for name in LIMITS} == LIMITS


def test_a_claim_of_a_queued_run_brings_the_limits_as_they_are_then() -> None:
    node = make_node()
    queued = lifecycle.queue_manual(make_schedule(), by="siti")
    Schedule.objects.update(**LIMITS)
    (run,) = lifecycle.claim_queued({queued.pk: new_owner_token()}, node.pk).runs
    assert {name: getattr(run.schedule, name) for name in LIMITS} == LIMITS
    assert run.first_started_at is None


@pytest.mark.parametrize("delivery", ["at_most_once", "at_least_once"])
def test_first_start_is_kept_until_a_manual_retry(
    delivery: str,
) -> None:
    node = make_node()
    first = started(node, delivery=delivery, retry_on_timeout=True, run_timeout_seconds=30)
    started_at = Run.objects.get().started_at
    assert Run.objects.get().first_started_at == started_at
    lifecycle.finish([failed(first, reason="timeout", failure=TIMED_OUT)])
    second = start_next_attempt(node, first.run_id)
    row = Run.objects.get()
    assert (second.first_started_at, row.first_started_at) == (started_at, started_at)
    assert row.started_at > started_at
    lifecycle.finish([failed(second, reason="timeout", failure=None)])
    queue_retry(first.run_id)
    assert start_next_attempt(node, first.run_id).first_started_at is None
    assert Run.objects.get().first_started_at > started_at


def test_a_run_over_its_limit_says_since_when_until_its_next_start() -> None:
    node = make_node()
    run = started(node, retry_on_timeout=True, run_timeout_seconds=30)
    before = database_now()
    row = record_timeout(run)
    assert before <= row.over_limit_at <= database_now()
    assert row.is_over_limit
    lifecycle.finish([failed(run, reason="timeout", failure=TIMED_OUT)])
    row.refresh_from_db()
    assert (row.over_limit_at is not None, row.is_over_limit) == (True, False)
    start_next_attempt(node, run.run_id)
    row.refresh_from_db()
    assert row.over_limit_at is None


def test_a_run_that_moved_on_is_not_noted_as_over_its_limit() -> None:
    run = started(make_node())
    lifecycle.finish([failed(run, failure=None)])
    assert record_timeout(run).over_limit_at is None


@pytest.mark.parametrize(("wanted", "state"), [(False, "failed"), (True, "queued")])
def test_a_timeout_is_retried_only_if_the_schedule_allows_it(wanted: bool, state: str) -> None:
    run = started(
        make_node(), retry_on_timeout=wanted, run_timeout_seconds=30, delivery="at_least_once"
    )
    lifecycle.finish([failed(run, reason="timeout", failure=TIMED_OUT)])
    assert Run.objects.get().state == state


def test_no_attempt_is_planned_past_the_time_of_all() -> None:
    run = started(make_node(), backoff_delays="20", total_timeout_seconds=60)
    Run.objects.update(first_started_at=database_now() - timedelta(seconds=41))
    lifecycle.finish([failed(run)])
    assert Run.objects.get().state == "failed"


# --- validation ---------------------------------------------------------------------


@pytest.mark.parametrize(
    ("values", "field", "problem"),
    [
        ({"run_timeout_seconds": 0}, "run_timeout_seconds", "at least 1"),
        ({"run_timeout_seconds": 40_000_000}, "run_timeout_seconds", "31536000"),
        ({"total_timeout_seconds": 0}, "total_timeout_seconds", "at least 1"),
        ({"kill_grace_seconds": 3601}, "kill_grace_seconds", "0 to 3600"),
        ({"retry_on_timeout": True}, "retry_on_timeout", "No timeout"),
        ({"memory_limit_mb": 256}, "memory_limit_mb", "new process"),
        ({"isolation": "own", "memory_limit_mb": 63}, "memory_limit_mb", "64 to 1048576"),
        ({"isolation": "container"}, "isolation", "container"),
    ],
)
def test_a_limit_that_cannot_be_used_names_its_field(
    values: dict[str, Any], field: str, problem: str
) -> None:
    schedule = make_schedule()
    for name, value in values.items():
        setattr(schedule, name, value)
    with pytest.raises(ValidationError) as refused:
        schedule.full_clean()
    assert problem in str(refused.value.message_dict[field])


@pytest.mark.tier("ci")
def test_the_form_takes_every_limit() -> None:
    client = Client()
    client.force_login(make_user(username="siti", is_superuser=True))
    typed = {
        "name": "Report",
        "key": "report",
        "job": "project.demo.heartbeat",
        "arguments": "",
        "kind": "cron",
        "cron": "30 2 * * *",
        "timezone": "Asia/Jakarta",
        "delivery": "at_most_once",
        "retry_on_timeout": "on",
        **LIMITS,
    }
    url = reverse("admin:distcron_schedule_add")
    html = client.get(url).text
    assert [name for name in LIMITS if f'name="{name}"' not in html] == []
    assert client.post(url, typed).status_code == 302
    saved = Schedule.objects.get(key="report")
    assert {name: getattr(saved, name) for name in LIMITS} == LIMITS
    assert saved.retry_on_timeout is True


# --- display -----------------------------------------------------------------------------


@pytest.fixture
def holder() -> Node:
    return make_node("web-1")


def over_limit(holder: Node, **values: Any) -> Run:
    schedule = make_schedule("close", run_timeout_seconds=30, **values)
    since = database_now() - timedelta(minutes=3)
    return make_past_run(schedule, "running", node=holder, over_limit_at=since)


def run_page_html(client: Client, run: Run) -> str:
    return client.get(run.get_absolute_url()).text


@pytest.mark.tier("ci")
def test_a_run_over_its_limit_is_shown_with_the_consequence(
    admin_client: Client, holder: Node
) -> None:
    html = run_page_html(admin_client, over_limit(holder))
    assert "dc-state--over_limit" in html
    assert "exceeded its timeout" in html
    assert "grace period is 10 s" in html
    for page in ("/cron/", "/cron/runs/"):
        assert "dc-state--over_limit" in admin_client.get(page).text


def test_a_process_over_its_limit_is_shown_with_when_it_is_killed(
    admin_client: Client, holder: Node
) -> None:
    html = run_page_html(admin_client, over_limit(holder, isolation="own", kill_grace_seconds=7))
    assert "grace period is 7 s" in html
    assert "SIGTERM" in html


def test_a_run_in_time_is_not_called_over_its_limit(admin_client: Client, holder: Node) -> None:
    run = make_past_run(make_schedule("close"), "running", node=holder)
    assert "over_limit" not in run_page_html(admin_client, run)
    ended = over_limit(holder, key="ended")
    Run.objects.filter(pk=ended.pk).update(state="failed", reason="timeout")
    html = run_page_html(admin_client, ended)
    assert "dc-state--over_limit" not in html
    assert str(Run.Reason.TIMEOUT.label) in html


def test_the_schedule_page_says_its_limits(admin_client: Client) -> None:
    schedule = make_schedule("close", **LIMITS)
    html = admin_client.get(schedule.get_absolute_url()).text
    assert schedule.get_isolation_display() in html
    assert "256 MB" in html
    assert "for all attempts" in html
    assert f"grace period of {schedule.kill_grace_seconds} s" in html


@pytest.mark.tier("ci")
def test_the_command_line_shows_runs_over_their_limit(holder: Node) -> None:
    run = over_limit(holder)
    assert "timeout exceeded" in ctl("list").out
    (line,) = json.loads(ctl("list", "--json").out)["schedules"]
    assert line["active_run_id"] == run.pk
    assert line["over_limit_at"] is not None
    assert "timeout exceeded" in ctl("status").out
    assert json.loads(ctl("status", "--json").out)["over_limit"] == 1


@pytest.mark.parametrize(
    ("threads", "isolation", "text"),
    [
        (1, "shared", ("7 s", "killed")),
        (8, "shared", "checks for cancellation"),
        (8, "own", ("7 s", "killed")),
    ],
)
def test_cancellation_shows_whether_the_job_can_be_killed(
    admin_client: Client, holder: Node, settings, threads: int, isolation: str, text: Terms
) -> None:
    settings.DISTCRON = settings.DISTCRON | {"THREADS": threads}
    schedule = make_schedule("close", isolation=isolation, kill_grace_seconds=7)
    run = make_past_run(schedule, "running", node=holder)
    assert has_terms(admin_client.get(reverse("distcron:cancel_run", args=[run.pk])).text, text)
