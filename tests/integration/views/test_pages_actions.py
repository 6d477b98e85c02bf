"""Run now, pause and resume in the dashboard."""

import re
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.jobs.registry import get
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations.pauses import pause
from tests.factories import VIEWS, make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

KEY = "0123456789abcdef"


def post(client: Client, name: str, schedule: Schedule, **given: str) -> Any:
    return client.post(
        reverse(f"distcron:{name}", args=[schedule.pk]),
        {"idempotency_key": KEY, "reason": ""} | given,
    )


def test_run_now_queues_a_run_and_shows_it(admin_client: Client) -> None:
    schedule = make_schedule("close")
    answer = post(admin_client, "run_now", schedule, reason="month end")
    queued = Run.objects.get()
    assert (queued.state, queued.trigger, queued.triggered_by) == ("queued", "manual", "admin")
    assert answer["Location"] == queued.get_absolute_url()
    entry = AuditEntry.objects.get()
    assert (entry.via, entry.verb, entry.reason) == ("dashboard", "run_now", "month end")


def test_an_unpaused_schedule_has_nothing_to_resume(admin_client: Client) -> None:
    schedule = make_schedule("close")
    page = admin_client.get(reverse("distcron:resume", args=[schedule.pk])).text
    assert "nothing to resume" in page
    assert "idempotency_key" not in page
    pause([schedule], reason="x", actor="siti", via="dashboard")
    page = admin_client.get(reverse("distcron:resume", args=[schedule.pk])).text
    assert '<option value="" selected>Schedule setting: ' in page


def test_without_maintenance_there_is_none_to_end(admin_client: Client) -> None:
    page = admin_client.get(reverse("distcron:end_maintenance")).text
    assert "already off" in page
    assert "idempotency_key" not in page


def test_time_uses_a_picker_and_keeps_values_that_it_cannot_show(admin_client: Client) -> None:
    schedule = make_schedule("close")
    empty = admin_client.get(reverse("distcron:run_now", args=[schedule.pk])).text
    assert '<input type="date" name="nominal_at_date"' in empty
    refused = post(admin_client, "run_now", schedule, nominal_at="soon").text
    assert '<input type="text" name="nominal_at" value="soon"' in refused


def test_form_sent_twice_queues_one_run(admin_client: Client) -> None:
    schedule = make_schedule("close")
    first, second = (post(admin_client, "run_now", schedule) for _ in range(2))
    assert Run.objects.count() == 1
    assert first["Location"] == second["Location"]


def test_each_confirmation_has_its_own_key(admin_client: Client) -> None:
    path = reverse("distcron:run_now", args=[make_schedule("close").pk])
    pattern = r'name="idempotency_key" value="([0-9a-f]{32})"'
    first, second = (re.search(pattern, admin_client.get(path).text) for _ in range(2))
    assert first and second
    assert first[1] != second[1]


def test_run_now_of_a_busy_schedule_links_the_blocking_run(admin_client: Client) -> None:
    schedule = make_schedule("close")
    active = make_past_run(schedule, "running")
    answer = post(admin_client, "run_now", schedule)
    assert answer.status_code == 409
    assert f'href="{active.get_absolute_url()}"' in answer.text
    assert Run.objects.count() == 1


def test_run_now_of_an_unknown_job_says_so(admin_client: Client) -> None:
    answer = post(admin_client, "run_now", make_schedule("close", job="shop.export"))
    assert answer.status_code == 409
    assert "Job &#x27;shop.export&#x27;: not registered." in answer.text


def test_run_now_needs_the_permission_of_the_job_too(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    import dataclasses

    from distcron_app.jobs import registry

    guarded = dataclasses.replace(get("project.demo.heartbeat"), permission="billing.close_books")
    monkeypatch.setitem(registry._jobs, guarded.name, guarded)
    client.force_login(make_user("run_schedule", username="siti", is_staff=False))
    answer = post(client, "run_now", make_schedule("close"))
    assert answer.status_code == 403
    assert "billing.close_books" in answer.text
    assert not Run.objects.exists()


def test_pause_shows_actor_and_reason(admin_client: Client) -> None:
    schedule = make_schedule("close")
    post(admin_client, "pause", schedule, reason="vendor outage")
    schedule.refresh_from_db()
    assert (schedule.state, schedule.state_reason, schedule.state_by) == (
        "paused",
        "vendor outage",
        "admin",
    )
    html = admin_client.get(schedule.get_absolute_url()).text
    assert "Paused by admin" in html
    assert "vendor outage" in html
    assert "paused are skipped" in html


def test_pause_needs_a_reason(admin_client: Client) -> None:
    schedule = make_schedule("close")
    answer = post(admin_client, "pause", schedule, reason=" ")
    schedule.refresh_from_db()
    assert (answer.status_code, schedule.state) == (400, "active")
    assert answer.context["form"].has_error("reason", "required")


def test_resume_continues_from_now(admin_client: Client) -> None:
    schedule = make_schedule("close")
    post(admin_client, "pause", schedule, reason="vendor outage")
    post(admin_client, "resume", schedule)
    schedule.refresh_from_db()
    assert schedule.state == "active"
    assert schedule.next_run_at is not None


def paused_for_three_days() -> Schedule:
    """Return a schedule that missed three runs while it was paused."""
    schedule = make_schedule("close")
    pause([schedule], reason="vendor outage", actor="siti", via="cli")
    since = database_now() - timedelta(days=3)
    Schedule.objects.filter(pk=schedule.pk).update(planned_from=since)
    return schedule


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("missed", "count"), [("", 0), ("from_now", 0), ("latest", 1), ("all", 3)])
def test_a_resume_runs_missed_times_once_on_request(
    admin_client: Client, missed: str, count: int
) -> None:
    schedule = paused_for_three_days()
    for _click in range(2):
        post(admin_client, "resume", schedule, missed=missed, reason="vendor is back")
    schedule.refresh_from_db()
    assert schedule.state == "active"
    queued = Run.objects.filter(trigger="backfill")
    assert queued.count() == count
    reasons = AuditEntry.objects.filter(verb="backfill").values_list("reason", flat=True)
    assert list(reasons) == ["vendor is back"] * bool(count)


def test_a_resume_says_before_how_much_was_missed(admin_client: Client) -> None:
    schedule = paused_for_three_days()
    path = f"/cron/schedules/{schedule.pk}/resume/"
    assert "3 missed runs" in admin_client.get(path).text
    Schedule.objects.filter(pk=schedule.pk).update(planned_from=database_now())
    assert "missed runs:" not in admin_client.get(path).text


def test_running_missed_times_on_resume_requires_the_backfill_permission(client: Client) -> None:
    schedule = paused_for_three_days()
    client.force_login(make_user(*VIEWS, "pause_schedule", username="budi", is_staff=False))
    page = client.get(f"/cron/schedules/{schedule.pk}/resume/").text
    assert ('value="misfire"' in page, 'value="all"' in page) == (True, False)
    answer = post(client, "resume", schedule, missed="all")
    schedule.refresh_from_db()
    assert (answer.status_code, schedule.state) == (400, "paused")


def test_a_resume_that_would_run_too_much_changes_nothing_and_says_so(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("distcron_app.operations.backfills.MAX_BACKFILL", 2)
    schedule = paused_for_three_days()
    answer = post(admin_client, "resume", schedule, missed="all")
    schedule.refresh_from_db()
    assert (answer.status_code, schedule.state) == (409, "paused")
    assert "more than 2 scheduled times" in answer.text


@pytest.mark.parametrize("name", ["run_now", "pause", "resume"])
def test_post_without_the_permission_changes_nothing(client: Client, name: str) -> None:
    schedule = make_schedule("close")
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert post(client, name, schedule, reason="because").status_code == 403
    schedule.refresh_from_db()
    assert schedule.state == "active"
    assert not Run.objects.exists()
    assert not AuditEntry.objects.exists()


def test_post_without_the_token_of_the_form_is_refused() -> None:
    schedule = make_schedule("close")
    client = Client(enforce_csrf_checks=True)
    client.force_login(make_user("run_schedule", username="siti", is_staff=False))
    assert post(client, "run_now", schedule).status_code == 403
    assert not Run.objects.exists()


def test_secret_arguments_are_masked_before_a_run(admin_client: Client) -> None:
    schedule = make_schedule("close")
    Schedule.objects.filter(pk=schedule.pk).update(arguments={"api_key": "s3cr3t-value"})
    html = admin_client.get(reverse("distcron:run_now", args=[schedule.pk])).text
    assert "s3cr3t-value" not in html
    assert "••••" in html
