"""Cancel and retry a run from its page."""

import dataclasses
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.lifecycle.policies.overlap import REPLACE_CAUSE
from distcron_app.models import Attempt, AuditEntry, Run, Schedule
from tests.factories import VIEWS, make_node, make_past_run, make_schedule, make_user
from tests.integration.views.run_page import run_page_html
from tests.messages import Terms, has_terms

pytestmark = [
    pytest.mark.django_db,
]

KEY = "0123456789abcdef"
BY_SITI = "by siti: wrong data"


def path(name: str, run: Run) -> str:
    return reverse(f"distcron:{name}", args=[run.pk])


def post(client: Client, name: str, run: Run, **given: str) -> Any:
    return client.post(path(name, run), {"idempotency_key": KEY, "reason": ""} | given)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("state", ["queued", "claimed"])
def test_cancel_ends_a_run_that_has_not_started(admin_client: Client, state: str) -> None:
    run = make_past_run(make_schedule("close"), state)
    assert "cancelled immediately" in admin_client.get(path("cancel_run", run)).text
    answer = post(admin_client, "cancel_run", run, reason="wrong data")
    run.refresh_from_db()
    assert (run.state, run.reason) == ("cancelled", "cancelled")
    assert answer["Location"] == run.get_absolute_url()
    entry = AuditEntry.objects.get()
    assert (entry.via, entry.verb, entry.reason) == ("dashboard", "cancel", "wrong data")
    html = run_page_html(admin_client, run)
    assert "admin: “wrong data”" in html and "had not started" in html
    assert "dc-pre--error" not in html


def test_cancel_asks_a_running_job_and_the_page_says_so(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "running", node=make_node("web-1"))
    assert "asked to stop" in admin_client.get(path("cancel_run", run)).text
    assert "Cancellation requested" not in run_page_html(admin_client, run)
    post(admin_client, "cancel_run", run, reason="wrong data")
    run.refresh_from_db()
    assert run.state == "running"
    html = run_page_html(admin_client, run)
    assert has_terms(html, ("requested by admin", "“wrong data”"))
    assert "<dt>Cancellation requested</dt>" in html
    again = admin_client.get(path("cancel_run", run)).text
    assert has_terms(again, ("requested by admin", "“wrong data”"))


def test_cancel_needs_a_reason(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "queued")
    answer = post(admin_client, "cancel_run", run, reason=" ")
    run.refresh_from_db()
    assert (answer.status_code, run.state) == (400, "queued")
    assert answer.context["form"].has_error("reason", "required")


def test_cancel_of_a_run_that_ended_meanwhile_says_so(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "succeeded")
    answer = post(admin_client, "cancel_run", run, reason="late")
    assert answer.status_code == 409
    assert f"Run {run.pk}: already ended (succeeded)" in answer.text


def test_cancel_sent_twice_acts_once(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "queued")
    answers = [post(admin_client, "cancel_run", run, reason="x") for _ in range(2)]
    assert [answer.status_code for answer in answers] == [302, 302]
    assert AuditEntry.objects.count() == 1


@pytest.mark.tier("ci")
@pytest.mark.parametrize("state", ["failed", "cancelled", "lost"])
def test_run_again_queues_the_same_run(admin_client: Client, state: str) -> None:
    run = make_past_run(make_schedule("close"), state, reason="error", error="boom")
    confirmation = admin_client.get(path("run_again", run)).text
    assert "one more attempt" in confirmation
    assert ("dc-caution" in confirmation) == (state == "lost")
    answer = post(admin_client, "run_again", run, reason="disk was full")
    stored = Run.objects.get()
    assert (stored.pk, stored.state, stored.reason) == (run.pk, "queued", "again")
    assert answer["Location"] == run.get_absolute_url()
    assert "Retried manually." in run_page_html(admin_client, run)


def test_run_again_sent_twice_acts_once(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "failed")
    answers = [post(admin_client, "run_again", run) for _ in range(2)]
    assert [answer.status_code for answer in answers] == [302, 302]
    assert AuditEntry.objects.count() == 1


def test_run_again_of_a_busy_schedule_links_the_blocking_run(admin_client: Client) -> None:
    schedule = make_schedule("close")
    failed, active = make_past_run(schedule, "failed"), make_past_run(schedule, "running")
    answer = post(admin_client, "run_again", failed)
    assert answer.status_code == 409
    assert f'href="{active.get_absolute_url()}"' in answer.text
    failed.refresh_from_db()
    assert failed.state == "failed"


def test_run_again_of_a_run_that_succeeded_says_so(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "succeeded")
    answer = post(admin_client, "run_again", run)
    assert answer.status_code == 409
    assert f"Run {run.pk}: its state is succeeded" in answer.text


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("state", "buttons"),
    [
        ("queued", {"cancel_run"}),
        ("claimed", {"cancel_run"}),
        ("running", {"cancel_run"}),
        ("failed", {"run_again"}),
        ("cancelled", {"run_again"}),
        ("lost", {"run_again"}),
        ("succeeded", set()),
        ("skipped", set()),
    ],
)
def test_each_state_has_its_buttons(admin_client: Client, state: str, buttons: set[str]) -> None:
    run = make_past_run(make_schedule("close"), state)
    assert offered_actions(admin_client, run) == buttons


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("held", "buttons"),
    [((), set()), (("cancel_run",), {"cancel_run"}), (("run_schedule",), {"run_again"})],
)
def test_buttons_require_their_permission(
    client: Client, held: tuple[str, ...], buttons: set[str]
) -> None:
    schedule = make_schedule("close")
    client.force_login(make_user(*VIEWS, *held, username="siti", is_staff=False))
    assert (
        offered_actions(client, make_past_run(schedule, "running"))
        | offered_actions(client, make_past_run(schedule, "failed"))
        == buttons
    )


@pytest.mark.parametrize(
    ("name", "possible", "other"),
    [("cancel_run", "running", "failed"), ("run_again", "failed", "succeeded")],
)
def test_a_run_in_another_state_has_nothing_to_confirm(
    admin_client: Client, name: str, possible: str, other: str
) -> None:
    one = make_schedule("close")
    asks = admin_client.get(path(name, make_past_run(one, possible))).text
    assert 'name="reason"' in asks
    says = admin_client.get(path(name, make_past_run(one, other))).text
    assert 'name="reason"' not in says


@pytest.mark.parametrize(("name", "state"), [("cancel_run", "queued"), ("run_again", "failed")])
@pytest.mark.parametrize("method", ["get", "post"])
def test_without_the_permission_nothing_happens(
    client: Client, name: str, state: str, method: str
) -> None:
    run = make_past_run(make_schedule("close"), state)
    other = {"cancel_run": "run_schedule", "run_again": "cancel_run"}[name]
    client.force_login(make_user(*VIEWS, other, username="siti", is_staff=False))
    answer = getattr(client, method)(path(name, run), {"idempotency_key": KEY, "reason": "because"})
    assert answer.status_code == 403
    run.refresh_from_db()
    assert run.state == state
    assert not AuditEntry.objects.exists()


def test_run_again_needs_the_permission_of_the_job_too(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    guarded = dataclasses.replace(
        registry.get("project.demo.heartbeat"), permission="billing.close_books"
    )
    monkeypatch.setitem(registry._jobs, guarded.name, guarded)
    run = make_past_run(make_schedule("close"), "failed")
    client.force_login(make_user(*VIEWS, "run_schedule", username="siti", is_staff=False))
    answer = post(client, "run_again", run)
    assert answer.status_code == 403
    assert "billing.close_books" in answer.text
    assert offered_actions(client, run) == set()


def test_a_run_without_its_schedule_cannot_run_again(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "failed")
    Schedule.objects.all().delete()
    assert offered_actions(admin_client, run) == set()
    answer = post(admin_client, "run_again", run)
    assert answer.status_code == 409
    assert "its schedule was deleted" in answer.text


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "terms"),
    [
        (
            {"state": "cancelled", "reason": "cancelled", "error": BY_SITI},
            ("Cancelled by siti", "“wrong data”", "not started"),
        ),
        (
            {
                "state": "cancelled",
                "reason": "cancelled",
                "error": "RunStopped: Run 5: told to stop",
                "cancel_cause": BY_SITI,
                "started": True,
            },
            ("Cancelled by siti", "“wrong data”", "already started"),
        ),
        (
            {"state": "cancelled", "reason": "cancelled", "cancel_cause": REPLACE_CAUSE},
            ("Cancelled:", "newer run"),
        ),
        (
            {"state": "lost", "cancel_cause": BY_SITI, "asked": True, "delivery": "at_least_once"},
            ("by siti", "“wrong data”", "not be restarted"),
        ),
        (
            {"state": "cancelled", "reason": "deleted"},
            ("Cancelled:", "deleted"),
        ),
        (
            {"state": "running", "cancel_cause": REPLACE_CAUSE, "asked": True},
            ("running", "web-1", "Cancellation requested", "newer run"),
        ),
    ],
)
def test_a_cancel_is_explained(admin_client: Client, values: dict[str, Any], terms: Terms) -> None:
    now = database_now()
    given = dict(values)
    if given.pop("started", False):
        given["started_at"] = now - timedelta(seconds=3)
    if given.pop("asked", False):
        given["cancel_requested_at"] = now
    run = make_past_run(
        make_schedule("close"), given.pop("state"), node=make_node("web-1"), **given
    )
    assert has_terms(run_page_html(admin_client, run), terms)


def test_attempts_show_their_error(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "running", attempt=2)
    Attempt.objects.create(
        run=run,
        number=1,
        fencing_token=1,
        ended_at=database_now(),
        reason="error",
        error="SMTPTimeout: <b>no answer</b>",
    )
    html = run_page_html(admin_client, run)
    assert "SMTPTimeout: &lt;b&gt;no answer&lt;/b&gt;" in html


def test_run_now_of_a_busy_schedule_may_queue_behind_it(admin_client: Client) -> None:
    schedule = make_schedule("close")
    active = make_past_run(schedule, "running")
    answer = admin_client.post(
        reverse("distcron:run_now", args=[schedule.pk]),
        {"idempotency_key": KEY, "reason": "", "behind": "on"},
    )
    queued = Run.objects.get(state="queued")
    assert (queued.reason, queued.details) == ("overlap", {"blocked_by": active.pk})
    assert answer["Location"] == queued.get_absolute_url()
    assert "for an earlier run" in run_page_html(admin_client, queued)


def test_run_now_offers_to_queue_only_when_asked(admin_client: Client) -> None:
    html = admin_client.get(reverse("distcron:run_now", args=[make_schedule("close").pk])).text
    assert 'type="checkbox" name="behind"' in html
    assert "checked" not in html


def offered_actions(client: Client, run: Run) -> set[str]:
    html = run_page_html(client, run)
    return {name for name in ("cancel_run", "run_again") if f'href="{path(name, run)}"' in html}
