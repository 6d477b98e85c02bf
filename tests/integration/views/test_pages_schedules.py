"""The schedule list, bulk actions and the schedule page."""

import re
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.models import AuditEntry, Calendar, Run, Schedule
from distcron_app.operations import batches
from tests.factories import make_node, make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

KEY = "0123456789abcdef"


def listed(client: Client, query: str) -> list[str]:
    """Return the names in the list, in its order."""
    html = client.get(f"/cron/schedules/?{query}").text
    return re.findall(r'<th scope="row"><a href="[^>]+><bdi>([^<]+)</bdi>', html)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("state=failing", ["Broken", "Lost"]),
        ("state=never", ["Fresh", "Idle"]),
        ("state=overdue", ["Idle"]),
        ("state=paused", ["Lost"]),
        ("tag=eu", ["Broken"]),
        ("tag=eur", []),
        ("owner=finance", ["Broken"]),
        ("queue=slow", ["Mended"]),
        ("node=web-2", ["Mended"]),
        ("q=FINANCE", ["Broken"]),
        ("q=billing", ["Broken"]),
        ("q=demo.heartbeat&state=never", ["Fresh", "Idle"]),
        ("sort=next", ["Idle", "Broken", "Mended", "Fresh", "Lost"]),
    ],
)
def test_schedules_are_found_by_how_they_do_and_whose_they_are(
    admin_client: Client, query: str, names: list[str]
) -> None:
    broken = make_schedule("broken", tags="billing eu", owner="Finance")
    mended, lost = make_schedule("mended", queue="slow"), make_schedule("lost")
    make_schedule("fresh")
    idle = make_schedule("idle")
    make_past_run(idle, "skipped")
    Schedule.objects.filter(pk=idle.pk).update(next_run_at=database_now() - timedelta(hours=1))
    (
        make_past_run(broken, node=make_node("web-2", lease_seconds=-60)),
        make_past_run(broken, "failed"),
        make_past_run(broken, "skipped"),
    )
    make_past_run(mended, "failed"), make_past_run(mended, node=make_node("web-2"))
    make_past_run(lost, "lost")
    Schedule.objects.filter(pk=lost.pk).update(state="paused", next_run_at=None)
    assert listed(admin_client, query) == names


def test_a_row_says_how_it_went_wrong_and_how_often(admin_client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule)
    for _number in range(3):
        make_past_run(schedule, "failed", error="SMTPTimeout: <no answer>")
    make_past_run(schedule, "skipped")
    make_past_run(schedule, "running")
    html = admin_client.get("/cron/schedules/").text
    assert "3 consecutive failures" in html
    assert html.count("dc-state--running") == 1
    assert "SMTPTimeout: &lt;no answer&gt;" in html


def shown_form(html: str) -> dict[str, str]:
    """Return the confirmation page's form data."""
    return dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', html))


@pytest.mark.tier("ci")
def test_all_that_match_are_paused_as_they_were_listed(admin_client: Client) -> None:
    wanted = [make_schedule(f"mail-{number}") for number in range(60)]
    other = make_schedule("report")
    html = admin_client.get("/cron/schedules/chosen/pause/?q=mail&all=yes").text
    assert "Pause · 60 schedules" in html
    late = make_schedule("mail-late")
    form = shown_form(html) | {"reason": "vendor outage"}
    answer = admin_client.post("/cron/schedules/chosen/pause/", form)
    assert answer["Location"] == "/cron/schedules/?q=mail"
    paused = Schedule.objects.filter(state="paused", state_reason="vendor outage")
    assert set(paused) == set(wanted)
    assert {other, late} == set(Schedule.objects.filter(state="active"))
    assert AuditEntry.objects.filter(verb="pause", reason="vendor outage").count() == 60


@pytest.mark.tier("ci")
def test_selected_schedules_run_once_each_and_a_busy_one_says_why_not(admin_client: Client) -> None:
    free, busy, other = make_schedule("free"), make_schedule("busy"), make_schedule("other")
    active = make_past_run(busy, "running", node=make_node("web-1"))
    path = f"/cron/schedules/chosen/run/?id={free.pk}&id={busy.pk}"
    form = shown_form(admin_client.get(path).text)
    for _click in range(2):
        answer = admin_client.post("/cron/schedules/chosen/run/", form, follow=True)
        assert Run.objects.get(state="queued").get_absolute_url() in answer.text
        assert "Busy: busy" in answer.text and active.get_absolute_url() in answer.text
    assert Run.objects.filter(trigger="manual").count() == 1
    assert not Run.objects.filter(schedule=other.pk).exists()


@pytest.mark.tier("ci")
def test_any_number_of_schedules_is_paused_a_part_in_each_request(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "_BATCH_SIZE", 2)
    monkeypatch.setattr(batches, "_REQUEST_SECONDS", 0)
    wanted = [make_schedule(f"mail-{number}") for number in range(5)]
    make_schedule("report")
    path = "/cron/schedules/chosen/pause/"
    html = admin_client.get(f"{path}?q=mail&all=yes").text
    assert ("Pause · 5 schedules" in html, "and 3 more" in html) == (True, True)
    until = (timezone.localtime() + timedelta(days=2)).strftime("%Y-%m-%dT%H:%M:%S")
    form = shown_form(html) | {"reason": "vendor outage", "until": until}
    for done in (2, 4):
        answer = admin_client.post(path, form)
        assert f"{done} of 5 are done" in answer.text
        again = admin_client.post(path, form)  # a reload of that page changes nothing more
        assert shown_form(again.text)["ids"] == shown_form(answer.text)["ids"]
        form = shown_form(answer.text)
    assert admin_client.post(path, form)["Location"] == "/cron/schedules/?q=mail"
    paused = Schedule.objects.filter(state="paused", state_reason="vendor outage")
    assert set(paused) == set(wanted)
    assert len(set(paused.values_list("paused_until", flat=True))) == 1
    assert AuditEntry.objects.filter(verb="pause").count() == 5


def bulk_action_links(html: str) -> list[str]:
    """Return the URLs of the bulk action buttons."""
    return re.findall(r'<button class="dc-button" formaction="([^"]+)"', html)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("choice", ["id={0}&id={1}", "all=yes&q=mail"])
def test_the_list_links_to_the_admin_for_admin_only_actions(
    admin_client: Client, choice: str
) -> None:
    wanted = [make_schedule("mail-a"), make_schedule("mail-b")]
    make_schedule("report")
    bar = bulk_action_links(admin_client.get("/cron/schedules/").text)
    duplicate, backfill, export = bar[-3:]
    chosen = choice.format(*(each.pk for each in wanted))
    for path in (duplicate, backfill):
        listed = admin_client.get(f"{path}?{chosen}").context["lines"]
        assert [line["schedule"] for line in listed] == wanted
    assert Schedule.objects.count() == 3
    exported = admin_client.get(f"{export}?{chosen}")
    assert "attachment" in exported["Content-Disposition"]
    assert ("mail-a" in exported.text, "mail-b" in exported.text) == (True, True)
    assert "report" not in exported.text


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("is_staff", "permissions", "offered"),
    [
        (False, ["view_schedule", "add_schedule", "backfill_schedule"], []),
        (True, ["view_schedule"], ["export"]),
        (True, ["view_schedule", "add_schedule"], ["duplicate", "export"]),
        (True, ["view_schedule", "backfill_schedule"], ["backfill", "export"]),
        (False, ["view_schedule", "run_schedule"], ["run"]),
    ],
)
def test_the_list_offers_only_permitted_actions(
    client: Client, is_staff: bool, permissions: list[str], offered: list[str]
) -> None:
    reader = make_user(*permissions, username="siti", is_staff=False)
    reader.is_staff = is_staff
    reader.save()
    client.force_login(reader)
    make_schedule("close")
    html = client.get("/cron/schedules/").text
    assert [path.strip("/").split("/")[-1] for path in bulk_action_links(html)] == offered
    assert ('name="id"' in html) == bool(offered)


def test_the_export_of_selected_schedules_asks_for_permission(client: Client) -> None:
    reader = make_user("view_run", username="siti", is_staff=False)
    reader.is_staff = True
    reader.save()
    client.force_login(reader)
    path = reverse("admin:distcron_schedule_export")
    assert client.get(f"{path}?id={make_schedule('close').pk}").status_code == 403


@pytest.mark.tier("ci")
def test_a_schedule_shows_slow_runs_and_skip_reasons(admin_client: Client) -> None:
    schedule = make_schedule("close")
    due = database_now() - timedelta(hours=1)
    for seconds in (10, 10, 10, 10, 31):
        make_past_run(
            schedule, due_at=due, started_at=due, finished_at=due + timedelta(seconds=seconds)
        )
    skipped = make_past_run(schedule, "skipped", reason="overlap", scheduled_at=due)
    html = admin_client.get(schedule.get_absolute_url()).text
    assert "median: 10.0 s" in html
    assert "1 slow run (over 30.0 s)" in html
    assert f'href="/cron/explain/?schedule=close&amp;at={due:%Y-%m-%dT%H}' in html
    only = admin_client.get(schedule.get_absolute_url(), {"show": "skipped"}).text
    rows = only.split('dc-table--runs">')[1].split("</table>")[0]
    assert re.findall(r"/cron/runs/(\d+)/", rows) == [str(skipped.pk)]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("count", "seconds", "days"), [(200, 3600, "90 days"), (200, 1, "1 day"), (3, 1, "90 days")]
)
def test_a_schedule_that_runs_very_often_is_counted_over_fewer_days(
    admin_client: Client, count: int, seconds: int, days: str
) -> None:
    schedule, now = make_schedule("close"), database_now()
    for number in range(count):
        make_past_run(
            schedule, scheduled_at=now - timedelta(seconds=seconds * number), finished_at=now
        )
    assert f"{days} (UTC)" in admin_client.get(schedule.get_absolute_url()).text


def test_an_open_page_of_a_schedule_counts_no_history(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    schedule = make_schedule("close")
    monkeypatch.delattr("distcron_app.views.schedules.daily_counts")
    assert admin_client.get(schedule.get_absolute_url(), {"fragment": "live"}).status_code == 200


# --- reverting a change -------------------------------------------------------------------


def edited(schedule: Schedule, **changed: Any) -> AuditEntry:
    """Change the schedule as the admin does, and return the audit entry."""
    before = audit.snapshot(schedule)
    for name, value in changed.items():
        setattr(schedule, name, value)
    schedule.save()
    old, new = audit.changes(before, audit.snapshot(schedule))
    return audit.record(
        actor="budi", via="admin", verb="change", target=schedule, before=old, after=new
    )


def revert(client: Client, schedule: Schedule, entry: AuditEntry, **given: Any) -> Any:
    path = reverse("distcron:revert", args=[schedule.pk, entry.pk])
    form = {"idempotency_key": KEY, "reason": "too late"}
    return client.post(path, form | given)


def test_a_revert_is_recorded_as_a_new_edit(admin_client: Client) -> None:
    calendar = Calendar.objects.create(name="Holidays", timezone="Asia/Jakarta")
    schedule = make_schedule("close", calendar=calendar, starts_at=database_now())
    old = Schedule.objects.get(pk=schedule.pk)
    entry = edited(schedule, cron="0 5 * * *", calendar=None, starts_at=None, notes="new")
    edited(schedule, owner="Finance")
    answer = revert(admin_client, schedule, entry)
    assert answer["Location"] == schedule.get_absolute_url()
    now = Schedule.objects.get(pk=schedule.pk)
    names = ("cron", "calendar", "starts_at", "notes", "next_run_at")
    assert [getattr(now, name) for name in names] == [getattr(old, name) for name in names]
    assert now.owner == "Finance"
    newest = AuditEntry.objects.first()
    assert newest is not None
    assert (newest.actor, newest.verb, newest.reason) == ("admin", "change", "too late")


def test_a_change_that_someone_else_has_reverted_is_not_audited_again(admin_client: Client) -> None:
    schedule = make_schedule("close")
    entry = edited(schedule, notes="new")
    edited(schedule, notes="")
    assert "nothing to revert" in revert(admin_client, schedule, entry).text
    assert AuditEntry.objects.count() == 2


def test_a_secret_is_never_replaced_by_its_mask(admin_client: Client) -> None:
    greet = {"job": "project.demo.greet", "arguments": {"name": "team"}}
    schedule = make_schedule("close", **greet)
    entry = edited(schedule, notes="x")
    AuditEntry.objects.filter(pk=entry.pk).update(
        before={"arguments": {"name": "team", "api_token": "••••"}}
    )
    answer = revert(admin_client, schedule, entry)
    assert answer.status_code == 409
    assert "secret values" in answer.text
    assert Schedule.objects.get(pk=schedule.pk).arguments == {"name": "team"}


def test_a_revert_needs_the_permissions_to_edit_and_to_view_the_audit(client: Client) -> None:
    schedule = make_schedule("close")
    entry = edited(schedule, cron="0 5 * * *")
    client.force_login(
        make_user("view_schedule", "view_auditentry", username="siti", is_staff=False)
    )
    assert revert(client, schedule, entry).status_code == 403
    client.force_login(
        make_user("view_schedule", "change_schedule", username="ratna", is_staff=False)
    )
    assert revert(client, schedule, entry).status_code == 403
    client.force_login(
        make_user(
            "view_schedule", "change_schedule", "view_auditentry", username="budi", is_staff=False
        )
    )
    assert revert(client, schedule, entry).status_code == 302


def test_change_history_shows_a_pause_with_its_reason(admin_client: Client) -> None:
    schedule = make_schedule("close")
    before, after = {"state": "active"}, {"state": "paused"}
    audit.record(
        actor="ratna",
        via="cli",
        verb="pause",
        target=schedule,
        reason="Stock",
        before=before,
        after=after,
    )
    changes = (
        admin_client.get(schedule.get_absolute_url()).content.decode().split(">Change history<")[1]
    )
    assert "“<bdi>Stock</bdi>”" in changes
    assert "<del>" not in changes


def test_list_does_not_explain_the_word_finished(admin_client: Client) -> None:
    make_schedule()
    Schedule.objects.update(
        state="exhausted", state_reason=str(Schedule.EXHAUSTED_REASON), next_run_at=None
    )
    assert "No scheduled times" not in admin_client.get("/cron/schedules/").text


@pytest.mark.parametrize(
    ("values", "label"),
    [
        ({"priority": 5}, "Queue"),
        ({"queue": "reports"}, "Queue"),
        ({"total_timeout_seconds": 60}, "Timeout"),
        ({"notify": "ops@shop.test"}, "Alert recipients"),
    ],
)
def test_a_setting_is_folded_only_while_it_has_its_default(admin_client, values, label):
    def is_shown(schedule):
        html = admin_client.get(schedule.get_absolute_url()).text
        return f"<dt>{label}</dt>" in html.partition('id="more-settings"')[0]

    assert (is_shown(make_schedule()), is_shown(make_schedule(**values))) == (False, True)
