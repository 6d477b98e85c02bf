"""Acting on everything that matches a filter, in the dashboard, the admin and the API."""

import html
import re
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations import batches
from distcron_app.operations.pauses import pause
from distcron_app.operations.runs import run_now
from distcron_app.operations.tokens import create_token
from tests.factories import make_past_run, make_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

RETRY, CANCEL = "/cron/runs/matching/retry/", "/cron/runs/matching/cancel/"
PAUSE, RESUME = "/cron/schedules/chosen/pause/", "/cron/schedules/chosen/resume/"
ADMIN = "/admin/distcron/schedule/"


@pytest.fixture(autouse=True)
def customers(monkeypatch: pytest.MonkeyPatch) -> list[Schedule]:
    """Three customers and another schedule, each with a failed run. A request changes one."""
    monkeypatch.setattr(batches, "_REQUEST_SECONDS", 0)
    monkeypatch.setattr(batches, "_BATCH_SIZE", 1)
    made = [make_schedule(f"digest-{n}", tags="mail eu", owner="Growth") for n in range(3)]
    other = make_schedule("close", job="project.demo.invoice_close", arguments={"batch": 5})
    for schedule in (*made, other):
        make_past_run(schedule, "failed")
    return made


@pytest.fixture
def api(client: Client, admin_user: Any) -> Any:
    def send(path: str, body: Any = None, status: int = 200, user: Any = admin_user) -> Any:
        token = create_token(user, f"t{AuditEntry.objects.count()}", actor="o", via="cli")
        call = client.get if body is None else client.post
        headers = {"Authorization": f"Bearer {token[1]}"}
        answer = call(f"/cron/api/{path}", body, content_type="application/json", headers=headers)
        assert answer.status_code == status, answer.text
        return answer.json()

    return send


def hidden(answer: Any) -> dict[str, str]:
    found = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', answer.text)
    return {name: html.unescape(value) for name, value in found}


def finish(client: Client, url: str, page: Any, **values: str) -> Any:
    """Confirm the page and continue until the end. Return the page with the results."""
    answer = client.post(url, hidden(page) | values, follow=True)
    while "data-distcron-next" in answer.text:
        answer = client.post(url, hidden(answer), follow=True)
    return answer


def pause_for_two_reasons(customers: list[Schedule]) -> None:
    pause(customers[:1], reason="on holiday", actor="ops", via="cli")
    pause(customers, reason="outage & <more>", actor="ops", via="cli")


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("name", "value", "count"),
    [
        ("job", "project.demo.heartbeat", 3),
        ("tag", "eu", 3),
        ("owner", "growth", 3),
        ("key_prefix", "digest-", 3),
        ("key_prefix", "digest_", 0),
        ("pause_reason", "on holiday", 1),
        ("pause_reason", "holiday", 0),
    ],
)
def test_every_interface_matches_the_same(
    admin_client: Client, api: Any, customers: list[Schedule], name: str, value: str, count: int
) -> None:
    pause_for_two_reasons(customers)
    flag, query = f"--{name.replace('_', '-')}", {name: value}
    counts = [
        len(admin_client.get("/cron/schedules/", query).context["rows"]),
        len(admin_client.get("/cron/runs/", query).context["page"].rows),
        admin_client.get(RETRY, query).context["batch"].total,
        len(api(f"schedules?{name}={value}")["schedules"]),
        len(api(f"runs?{name}={value}")["runs"]),
        api("bulk/resume", {"filter": query})["total"],
        len(ctl("list", flag, value, "--json").data["schedules"]),
        len(ctl("runs", flag, value, "--json").data["runs"]),
        ctl("retry", "--all", flag, value, "--dry-run", "--json").data["total"],
        len(ctl("resume", "--all", flag, value, "--dry-run", "--json").data["schedules"]),
    ]
    assert counts == [count] * len(counts)


@pytest.mark.tier("ci")
def test_only_the_counted_runs_are_retried_and_each_once(
    admin_client: Client, customers: list[Schedule]
) -> None:
    url = f"{RETRY}?key_prefix=digest-"
    make_past_run(customers[0], "failed", job="gone")
    assert f'href="{url}"' in admin_client.get("/cron/runs/?key_prefix=digest-&q=").text
    page = admin_client.get(url)
    assert "Retry · 4 runs" in page.text
    make_past_run(customers[0], "failed")
    assert "1 of 4 are done" in admin_client.post(url, hidden(page)).text
    # The first retry fails, and then the user confirms the same page again.
    Run.objects.filter(state="queued").update(state="failed", finished_at=database_now())
    answer = finish(admin_client, url, page)
    assert "3 runs are queued" in answer.text
    assert "1 was skipped. Job &#x27;gone&#x27;: not registered." in answer.text
    assert Run.objects.filter(state="queued").count() == 2
    assert AuditEntry.objects.filter(verb="run_again", via="dashboard").count() == 3


@pytest.mark.tier("ci")
def test_matching_runs_are_cancelled_with_a_reason(
    admin_client: Client, customers: list[Schedule]
) -> None:
    queued, running = make_past_run(customers[0], "queued"), make_past_run(customers[1], "running")
    url = f"{CANCEL}?tag=mail"
    page = admin_client.get(url)
    refused = admin_client.post(url, hidden(page))
    assert refused.status_code == 400
    assert "2 runs were cancelled" in finish(admin_client, url, refused, reason="wrong").text
    assert Run.objects.get(state="cancelled") == queued
    assert Run.objects.get(cancel_requested_at__isnull=False) == running


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "query", ["tga=mail", "tag=", "tag=%20", "tag=%00", "state=x", "tag=a&tag=mail", "before=2"]
)
@pytest.mark.parametrize("url", [f"{RETRY}?", f"{CANCEL}?", f"{PAUSE}?all=yes&"])
def test_a_bad_filter_selects_nothing(admin_client: Client, url: str, query: str) -> None:
    page = admin_client.get(url + query)
    assert (page.status_code, page.context["batch"].ids) == (400, [])
    assert query.split("=")[0] in dict(page.context["filter_errors"])
    admin_client.post(url + query, {"reason": "x", "idempotency_key": "12345678"})
    assert not AuditEntry.objects.exists()


def test_runs_are_not_selected_without_a_filter(admin_client: Client) -> None:
    assert admin_client.get(RETRY, {"sort": "oldest"}).context["batch"].ids == []
    assert RETRY not in admin_client.get("/cron/runs/").text


@pytest.mark.tier("ci")
@pytest.mark.parametrize("query", ["health=typo", "paused=reason:", "node=gone"])
def test_a_bad_filter_of_the_admin_matches_nothing(admin_client: Client, query: str) -> None:
    assert not admin_client.get(f"{ADMIN}?{query}").context["cl"].result_list


@pytest.mark.tier("ci")
def test_one_pause_reason_is_resumed_from_the_confirmation(
    admin_client: Client, customers: list[Schedule]
) -> None:
    pause_for_two_reasons(customers)
    page = admin_client.get(f"{RESUME}?all=yes&tag=mail")
    (reason, count, link), other = page.context["pause_reasons"]
    assert (reason, count, other[:2]) == ("outage & <more>", 2, ("on holiday", 1))
    assert "outage &amp; &lt;more&gt;" in page.text
    page = admin_client.get(RESUME + link)
    Schedule.objects.filter(key="digest-2").update(state_reason="unpaid")
    page = admin_client.post(RESUME + link, hidden(page))
    assert page.context["is_outdated"]
    answer = finish(admin_client, RESUME + link, page)
    assert "1 schedule was resumed." in answer.text and "1 was skipped." in answer.text
    paused = Schedule.objects.filter(state="paused").values_list("state_reason", flat=True)
    assert sorted(paused) == ["on holiday", "unpaid"]


def test_the_admin_links_to_each_pause_reason(
    admin_client: Client, customers: list[Schedule]
) -> None:
    pause_for_two_reasons(customers)
    page = admin_client.get(f"{ADMIN}act/resume/?all=yes")
    link = re.findall(r'href="([^"]*paused=reason[^"]*)"', page.text)[0]
    assert set(admin_client.get(link).context["cl"].result_list) == set(customers[1:])


@pytest.mark.tier("ci")
def test_a_confirmed_preview_lasts_for_all_requests(admin_client: Client) -> None:
    url = f"{ADMIN}act/backfill/"
    period = {"first_at": "2025-06-01", "last_at": "2025-06-02"}
    form = hidden(admin_client.get(f"{url}?all=yes&tag=mail")) | period
    preview = admin_client.post(url, form | {"overlap": "one_by_one", "repeat": "none"})
    answer = finish(admin_client, url, preview, agreed=preview.context["preview"].token)
    assert answer.text.count("2 runs are queued") == 3
    assert Run.objects.filter(state="queued").count() == 6


def test_the_api_counts_and_then_follows_the_cursor(api: Any, customers: list[Schedule]) -> None:
    body = {"filter": {"tag": "mail", "state": ["failed", "lost"]}, "reason": "fixed"}
    counted = api("bulk/retry", body)
    assert (counted["total"], counted["changed"]) == (3, 0)
    make_past_run(customers[0], "failed")
    for _repeat in range(2):
        answer = counted
        while answer["cursor"]:
            answer = api("bulk/retry", body | {"cursor": answer["cursor"]})
        assert (answer["changed"], answer["remaining"], answer["skipped"]) == (3, 0, [])
        Run.objects.filter(state="queued").update(state="failed", finished_at=database_now())
    assert AuditEntry.objects.filter(verb="run_again", via="api", reason="fixed").count() == 3
    api("bulk/cancel", body | {"cursor": counted["cursor"]}, 400)
    api("bulk/retry", {"filter": {"tag": "eu"}, "cursor": counted["cursor"]}, 400)


def test_the_api_resumes_by_reason(api: Any, customers: list[Schedule]) -> None:
    pause_for_two_reasons(customers)
    reasons = api("bulk/resume", {"filter": {"tag": "mail"}})["pause_reasons"]
    assert [each["count"] for each in reasons] == [2, 1]
    answer = api("bulk/resume", {"filter": {"pause_reason": reasons[0]["reason"]}})
    while answer["cursor"]:
        answer = api("bulk/resume", {"cursor": answer["cursor"]})
    assert Schedule.objects.get(state="paused") == customers[0]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "body",
    [
        {},
        {"tag": "mail"},
        {"cursor": ""},
        {"cursor": ["é"]},
        *({"filter": each} for each in ("tag=mail", {}, {"tga": "mail"}, {"sort": "next"})),
        *({"filter": {"tag": each}} for each in ("", " ", None, [], {}, False, ["a", "b"])),
    ],
)
def test_the_api_refuses_a_bad_filter(api: Any, body: dict[str, Any]) -> None:
    assert api("bulk/pause", body | {"reason": "x"}, 400)["problems"]


def test_a_clean_up_spares_a_new_run_for_an_old_time(api, admin_client, customers):
    past = database_now() - timedelta(days=3)
    old = make_run(customers[0], "queued", due_at=past)
    new = run_now(customers[1], nominal_at=past, actor="ops", via="cli")
    until = {"state": ["queued"], "until": (past + timedelta(days=1)).isoformat()}
    period = until | {"since": (past - timedelta(days=1)).isoformat()}
    counts = [api("bulk/cancel", {"filter": x, "reason": "Old"})["total"] for x in (until, period)]
    assert counts == [1, 2]
    assert hidden(admin_client.get(CANCEL, until))["ids"] == str(old.pk)
    assert f"/cron/runs/{new.pk}/" in admin_client.get("/cron/runs/", until).text
