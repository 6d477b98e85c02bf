"""Backfills in the dashboard, and manual runs with arguments and a scheduled time."""

import re
from datetime import UTC, datetime
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Backfill, Run, Schedule
from distcron_app.queries.time_explanations.explain import explain_time
from tests.factories import VIEWS, make_past_run, make_user
from tests.integration.views.backfills import make_daily, start_backfill
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db

KEY = "0123456789abcdef"
ASKED = {
    "idempotency_key": KEY,
    "reason": "after the outage",
    "first_at": "2026-06-01",
    "last_at": "2026-06-03",
    "overlap": "one_by_one",
    "repeat": "none",
}


def path(schedule: Schedule, name: str = "backfill_schedule") -> str:
    return reverse(f"distcron:{name}", args=[schedule.pk])


def test_the_first_step_counts_and_queues_nothing(admin_client: Client) -> None:
    schedule = make_daily()
    assert "Step 1 of 2" in admin_client.get(path(schedule)).text
    answer = admin_client.post(path(schedule), ASKED)
    assert answer.status_code == 200
    assert "Step 2 of 2" in answer.text
    assert "Queue 3 runs" in answer.text
    assert re.search(r"1 Jun( 2026)? 02:00 WIB", answer.text)
    assert not Run.objects.exists()


def test_the_second_step_queues_the_counted_runs(admin_client: Client) -> None:
    schedule = make_daily()
    counted = admin_client.post(path(schedule), ASKED).text
    hidden = dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', counted))
    hidden.pop("csrfmiddlewaretoken", None)
    answer = admin_client.post(path(schedule), hidden | {"expected": "3", "arguments": ""})
    backfill = Backfill.objects.get()
    assert answer["Location"] == backfill.get_absolute_url()
    assert (backfill.planned, backfill.by, backfill.reason) == (3, "admin", "after the outage")
    assert (AuditEntry.objects.get().verb, AuditEntry.objects.get().via) == (
        "backfill",
        "dashboard",
    )


def test_a_form_sent_twice_begins_one_backfill(admin_client: Client) -> None:
    schedule = make_daily()
    first, second = (admin_client.post(path(schedule), ASKED | {"expected": "3"}) for _ in range(2))
    assert first["Location"] == second["Location"]
    assert (Backfill.objects.count(), Run.objects.count()) == (1, 3)


def test_another_count_by_now_is_shown_and_asked_again(admin_client: Client) -> None:
    schedule = make_daily()
    answer = admin_client.post(path(schedule), ASKED | {"expected": "7"})
    assert answer.status_code == 409
    assert "3 runs instead of 7" in answer.text
    assert "Queue 3 runs" in answer.text
    assert not Run.objects.exists()


def test_change_returns_to_the_form_with_its_input(admin_client: Client) -> None:
    answer = admin_client.post(path(make_daily()), ASKED | {"change": "yes", "per_minute": "6"})
    assert "Step 1 of 2" in answer.text
    assert 'value="2026-06-03"' in answer.text
    assert 'name="per_minute" value="6"' in answer.text


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"first_at": "soon"}, ("soon", "not a date", "2027-03-12T06:00")),
        ({"last_at": "2026-05-01"}, "before the start"),
        ({"first_at": "2097-01-01", "last_at": "2098-01-01"}, "is in the future"),
        ({"per_minute": "9999"}, "1 to 6000, got 9999"),
        ({"most_active": "3"}, ("concurrency limit", "concurrent backfill")),
        ({"overlap": "both"}, "one_by_one, side_by_side."),
        ({"arguments": "{"}, "must be JSON"),
        ({"arguments": '{"nobody": 1}'}, ("nobody:", "not a parameter")),
    ],
)
def test_invalid_input_is_reported_and_kept(
    admin_client: Client, given: dict[str, str], text: Terms
) -> None:
    answer = admin_client.post(path(make_daily()), ASKED | given)
    assert answer.status_code == 400
    assert has_terms(answer.text, text)
    assert "after the outage" in answer.text
    assert not Run.objects.exists()


def test_empty_backfill_offers_no_button(admin_client: Client) -> None:
    schedule = make_daily()
    start_backfill(schedule)
    html = admin_client.post(path(schedule), ASKED).text
    assert "nothing to run" in html
    assert "Excluded: 3 scheduled" in html
    assert 'name="expected"' not in html


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", ["backfill_schedule", "cancel_backfill"])
def test_post_without_the_permission_changes_nothing(client: Client, name: str) -> None:
    schedule = make_daily()
    backfill = start_backfill(schedule)
    client.force_login(make_user(*VIEWS, "run_schedule", username="siti", is_staff=False))
    address = (
        path(schedule)
        if name == "backfill_schedule"
        else reverse(f"distcron:{name}", args=[backfill.pk])
    )
    assert client.post(address, ASKED | {"expected": "3"}).status_code == 403
    assert client.get(address).status_code == 403
    assert Backfill.objects.get().state == "active"
    assert path(schedule) not in client.get(schedule.get_absolute_url()).text


def test_the_permission_of_the_job_is_needed_as_well(client: Client) -> None:
    schedule = make_daily(job="tests.call_api", arguments={"api_key": "s3cr3t"})
    client.force_login(make_user("distcron.backfill_schedule", "distcron.view_schedule"))
    answer = client.post(path(schedule), ASKED | {"expected": "3"})
    assert answer.status_code == 403
    assert "auth.view_group" in answer.text


def test_the_token_of_the_form_is_needed() -> None:
    client = Client(enforce_csrf_checks=True)
    client.force_login(make_user("backfill_schedule", username="siti", is_staff=False))
    assert client.post(path(make_daily()), ASKED | {"expected": "3"}).status_code == 403
    assert not Run.objects.exists()


def test_the_empty_list_shows_how_to_start_a_backfill(admin_client: Client, client: Client) -> None:
    schedule = make_daily()
    html = admin_client.get(path(schedule, "backfills")).text
    assert "No backfills yet." in html
    assert path(schedule) in html
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert "distcron.backfill_schedule" in client.get(path(schedule, "backfills")).text


def test_the_list_and_the_page_show_how_far_it_is(admin_client: Client) -> None:
    schedule = make_daily()
    backfill = start_backfill(schedule)
    first = backfill.runs.order_by("due_at").first()
    Run.objects.filter(pk=first.pk).update(state="succeeded", finished_at=database_now())
    listed = admin_client.get(path(schedule, "backfills")).text
    assert 'value="33"' in listed
    assert "1 of 3 runs" in listed
    html = admin_client.get(backfill.get_absolute_url()).text
    assert "1 of 3 runs finished." in html
    assert first.get_absolute_url() in html
    assert "“<bdi>after the outage</bdi>”" in html
    assert 'data-dc-seconds="2"' in html
    assert "sequentially" in html


def test_its_page_stays_when_the_schedule_is_gone(admin_client: Client) -> None:
    schedule = make_daily()
    backfill = start_backfill(schedule)
    schedule.delete()
    assert admin_client.get(backfill.get_absolute_url()).status_code == 200
    assert admin_client.get(reverse("distcron:backfill", args=[999])).status_code == 404


def test_runs_are_filtered_by_backfill(admin_client: Client) -> None:
    schedule = make_daily()
    backfill, other = start_backfill(schedule), make_past_run(schedule)
    html = admin_client.get(reverse("distcron:runs") + f"?backfill={backfill.pk}").text
    assert f"#{backfill.runs.first().pk} " in html
    assert other.get_absolute_url() not in html
    assert f"backfill #{backfill.pk}, siti" in html


def test_the_page_of_its_run_leads_to_it(admin_client: Client) -> None:
    backfill = start_backfill(make_daily())
    html = admin_client.get(backfill.runs.first().get_absolute_url()).text
    assert f'href="{backfill.get_absolute_url()}"' in html
    assert f"line in backfill {backfill.pk}" in html
    assert "Scheduled time" in html


def test_cancel_asks_first_needs_a_reason_and_acts_once(admin_client: Client) -> None:
    backfill = start_backfill(make_daily())
    address = reverse("distcron:cancel_backfill", args=[backfill.pk])
    assert "3 queued runs" in admin_client.get(address).text
    assert admin_client.post(address, {"idempotency_key": KEY}).status_code == 400
    given = {"idempotency_key": KEY, "reason": "wrong month"}
    first, second = (admin_client.post(address, given) for _ in range(2))
    assert first["Location"] == second["Location"] == backfill.get_absolute_url()
    backfill.refresh_from_db()
    assert (backfill.state, backfill.state_by, backfill.state_reason) == (
        "cancelled",
        "admin",
        "wrong month",
    )
    assert AuditEntry.objects.filter(verb="cancel_backfill").count() == 1
    late = admin_client.post(address, given | {"idempotency_key": KEY[::-1]})
    assert late.status_code == 409
    assert "it has ended" in late.text


def test_names_and_reasons_are_escaped(admin_client: Client) -> None:
    schedule = make_daily(name="<script>alert(1)</script>")
    backfill = start_backfill(schedule)
    Backfill.objects.update(state="cancelled", state_by="x", state_reason="<img src=x>")
    for address in (backfill.get_absolute_url(), path(schedule, "backfills"), path(schedule)):
        html = admin_client.get(address).text
        assert "<script>alert" not in html
        assert "<img" not in html


# --- run now ----------------------------------------------------------------------


def run_now(client: Client, schedule: Schedule, **given: str) -> Any:
    return client.post(path(schedule, "run_now"), {"idempotency_key": KEY, "reason": ""} | given)


def test_run_now_with_custom_arguments_and_scheduled_time(admin_client: Client) -> None:
    schedule = make_daily(job="project.demo.invoice_close", arguments={"batch": 5})
    assert "&quot;batch&quot;: 5" in admin_client.get(path(schedule, "run_now")).text
    run_now(admin_client, schedule, arguments='{"batch": 7}', nominal_at="2026-06-01T02:30")
    queued = Run.objects.get()
    assert queued.arguments == {"batch": 7}
    assert queued.instant == datetime(2026, 5, 31, 19, 30, tzinfo=UTC)
    html = admin_client.get(queued.get_absolute_url()).text
    assert re.search(r"1 Jun( 2026)? 02:30 WIB", html)


def test_run_now_keeps_the_input_and_names_the_parameter(admin_client: Client) -> None:
    schedule = make_daily(job="project.demo.invoice_close", arguments={"batch": 5})
    answer = run_now(
        admin_client, schedule, arguments='{"batch": "x"}', nominal_at="2026-06-01T02:30"
    )
    assert answer.status_code == 400
    assert "batch: " in answer.text
    assert "{&quot;batch&quot;: &quot;x&quot;}" in answer.text
    assert 'value="2026-06-01"' in answer.text and 'value="02:30"' in answer.text
    assert not Run.objects.exists()


def test_run_now_leaves_a_masked_secret_as_it_is(admin_client: Client) -> None:
    schedule = make_daily(job="tests.call_api", arguments={"api_key": "s3cr3t", "batch": 1})
    assert "s3cr3t" not in admin_client.get(path(schedule, "run_now")).text
    run_now(admin_client, schedule, arguments='{"api_key": "••••", "batch": 2}')
    assert Run.objects.get().arguments == {"api_key": "s3cr3t", "batch": 2}


def test_run_now_for_a_time_that_dst_skips_is_refused(admin_client: Client) -> None:
    schedule = make_daily(timezone="Europe/Riga")
    answer = run_now(admin_client, schedule, nominal_at="2026-03-29T03:30")
    assert answer.status_code == 400
    assert "does not exist in Europe/Riga" in answer.text


def test_the_admin_offers_both_for_one_schedule(admin_client: Client) -> None:
    first, second = make_daily(), make_daily(key="other")
    address = reverse("admin:distcron_schedule_act", args=["run"])
    one = admin_client.get(f"{address}?ids={first.pk}").text
    both = admin_client.get(f"{address}?ids={first.pk},{second.pk}").text
    assert 'name="nominal_at_date"' in one
    assert 'name="nominal_at_date"' not in both
    given = {"ids": str(first.pk), "idempotency_key": KEY, "confirm": "yes"}
    wrong = admin_client.post(address, given | {"nominal_at": "soon"}).text
    assert has_terms(wrong, ("soon", "not a date"))
    admin_client.post(address, given | {"nominal_at": "2026-06-01T02:30"})
    assert Run.objects.get().instant == datetime(2026, 5, 31, 19, 30, tzinfo=UTC)


# --- explain ----------------------------------------------------------------------


def test_explain_says_which_backfill_ran_a_scheduled_time() -> None:
    schedule = make_daily()
    backfill = start_backfill(schedule)
    first = backfill.runs.order_by("due_at").first()
    Run.objects.filter(pk=first.pk).update(state="succeeded", started_at=database_now())
    answer = explain_time(schedule, first.instant, now=database_now())
    assert answer.code == "ran"
    assert f"backfill {backfill.pk}" in answer.sentence and "siti" in answer.sentence
    assert {fact.code: fact.value for fact in answer.facts}["backfill"] == backfill.pk


def test_explain_puts_a_run_on_request_before_a_skipped_occurrence() -> None:
    schedule = make_daily()
    at = datetime(2026, 6, 1, 19, tzinfo=UTC)
    make_past_run(schedule, "skipped", reason="misfire", scheduled_at=at)
    backfill = start_backfill(schedule)
    answer = explain_time(schedule, at, now=database_now())
    assert answer.code == "queued"
    facts = {fact.code: fact.value for fact in answer.facts}
    assert facts["timetable"] == f"skipped: {Run.Reason.MISFIRE.label}"
    Run.objects.filter(backfill=backfill).delete()
    assert explain_time(schedule, at, now=database_now()).code == "skipped_misfire"
