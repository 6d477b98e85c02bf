"""Admin actions on whole schedules: confirmation, previews and results."""

import re
from datetime import UTC, datetime, timedelta
from io import StringIO
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.core.management import call_command
from django.test import Client
from django.urls import reverse

from distcron_app.admin.schedule_actions import ADMIN_ACTIONS
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations import batches
from distcron_app.operations.pauses import pause
from distcron_app.transfer.documents import read_document
from distcron_app.transfer.loading import parse_document
from tests.factories import make_run, make_schedule, make_user
from tests.integration.admin.schedule_pages import action_url
from tests.messages import has_terms

pytestmark = pytest.mark.django_db

LIST = "admin:distcron_schedule_changelist"


def action_data(*schedules: Schedule, **answers: Any) -> dict[str, Any]:
    ids = ",".join(str(schedule.pk) for schedule in schedules)
    return {"ids": ids, "idempotency_key": "key-of-the-form", "confirm": "yes"} | answers


def fields(page: Any) -> dict[str, str]:
    """Return the confirmation page's hidden fields and its main button's value."""
    found = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page.text)
    return dict(found) | dict(
        re.findall(r'<button [^>]*name="(agreed)" value="([^"]*)"', page.text)
    )


def listed(client: Client, query: str) -> list[str]:
    return [each.key for each in client.get(reverse(LIST) + query).context["cl"].result_list]


# --- confirmation -----------------------------------------------------------


def test_the_button_of_a_row_only_asks_and_each_confirmation_acts_once(admin: Client) -> None:
    schedule = make_schedule()
    for visits in range(2):
        page = admin.post(action_url("run"), {"ids": schedule.pk})
        assert page.status_code == 200 and Run.objects.count() == visits
        for _click in range(2):
            admin.post(action_url("run"), fields(page))
            Run.objects.update(state="succeeded")
    assert Run.objects.count() == AuditEntry.objects.count() == 2


@pytest.mark.tier("ci")
def test_all_that_match_are_counted_and_changed_beyond_the_page(admin: Client) -> None:
    for number in range(53):
        make_schedule(name=f"Wanted {number}")
    other = make_schedule(name="Other")
    chosen = {
        "action": "pause_selected",
        "select_across": "1",
        "_selected_action": [Schedule.objects.exclude(pk=other.pk).values_list("pk", flat=True)[0]],
    }
    page = admin.post(f"{reverse(LIST)}?q=Wanted", chosen)
    assert "Pause: 53 schedules" in page.text
    admin.post(action_url("pause"), fields(page) | {"reason": "release"})
    assert list(Schedule.objects.filter(state="active")) == [other]
    assert LogEntry.objects.count() == 53


def test_any_number_is_changed_a_part_in_each_request(
    admin: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "_BATCH_SIZE", 2)
    monkeypatch.setattr(batches, "_REQUEST_SECONDS", 0)
    zones = ("Asia/Jakarta", "Asia/Jakarta", "Europe/Riga", "Europe/Riga", "Europe/Riga")
    wanted = [make_schedule(name=f"Row {zone}", timezone=zone) for zone in zones]
    page = admin.post(
        action_url("pause"), action_data(*wanted, reason="move", until="2090-01-01T09:00:00")
    )
    assert 'max="5" value="2"' in page.text
    Schedule.objects.filter(pk__in=[each.pk for each in wanted[2:4]]).delete()
    answer = admin.post(action_url("pause"), fields(page))
    assert answer.status_code == 302
    paused = Schedule.objects.filter(state="paused")
    assert {each.pk for each in paused} == {each.pk for each in (*wanted[:2], wanted[4])}
    # In the time zone of the first batch, as entered there.
    ends = {f"{each.paused_until:%Y-%m-%d %H:%M}" for each in paused}
    assert ends == {"2090-01-01 02:00"}


def test_a_plan_for_more_than_can_be_agreed_to_at_once_is_refused(
    admin: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ADMIN_ACTIONS["zone"], "preview_limit", 1)
    chosen = action_data(make_schedule(), make_schedule(), timezone="Europe/Riga")
    page = admin.post(action_url("zone"), chosen, follow=True)
    assert has_terms(page.text, ("2 schedules", "maximum", " 1."))
    assert not Schedule.objects.filter(timezone="Europe/Riga").exists()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("verb", list(ADMIN_ACTIONS))
def test_a_page_that_asks_has_no_inline_style_or_script(admin: Client, verb: str) -> None:
    page = admin.get(action_url(verb), {"ids": make_schedule().pk}).text
    ours = page[
        page.index('<div class="distcron-page">') : page.index("</form>", page.index("csrf"))
    ]
    assert " style=" not in ours and "<script" not in ours and " onclick" not in ours


# --- results ----------------------------------------------------------------


def test_copy_is_paused_and_user_managed(admin: Client) -> None:
    schedule = make_schedule(key="report", name="Report", notes="Ask Ratna")
    for _click in range(2):
        admin.post(action_url("duplicate"), action_data(schedule, reason="for Riga"))
    admin.post(action_url("duplicate"), action_data(schedule, idempotency_key="another-key"))
    first, second = Schedule.objects.exclude(pk=schedule.pk).order_by("pk")
    assert (first.key, first.name, first.notes) == ("report-copy", "Report (copy)", "Ask Ratna")
    assert (first.state, first.next_run_at) == ("paused", None)
    assert (second.key, second.name) == ("report-copy-2", "Report (copy 2)")
    entry = AuditEntry.objects.get(object_id=str(first.pk))
    assert (entry.verb, entry.reason, entry.after["copy_of"]) == ("add", "for Riga", "report")


def test_a_move_shows_the_next_run_in_both_zones_before_it_changes_any(admin: Client) -> None:
    schedule = make_schedule(cron="30 2 1 1 *", timezone="Asia/Jakarta")
    page = admin.post(
        action_url("zone"), action_data(schedule, timezone="Europe/Riga", reason="moved")
    )
    assert "02:30\N{NO-BREAK SPACE}WIB" in page.text
    assert "02:30\N{NO-BREAK SPACE}EET" in page.text
    assert Schedule.objects.get().timezone == "Asia/Jakarta"

    admin.post(action_url("zone"), fields(page))

    moved = Schedule.objects.get()
    assert moved.timezone == "Europe/Riga"
    assert moved.next_run_at is not None and moved.next_run_at.hour == 0
    entry = AuditEntry.objects.get()
    assert (entry.before, entry.after) == (
        {"timezone": "Asia/Jakarta"},
        {"timezone": "Europe/Riga"},
    )


def test_a_zone_that_is_not_known_is_refused_with_a_similar_one(admin: Client) -> None:
    page = admin.post(action_url("zone"), action_data(make_schedule(), timezone="Jakrta"))
    assert "Did you mean Asia/Jakarta?" in page.text


def test_a_backfill_of_several_is_counted_first_and_asked_again_when_that_has_changed(
    admin: Client,
) -> None:
    daily, hourly = make_schedule(cron="0 4 * * *"), make_schedule(cron="0 * * * *")
    Schedule.objects.update(created_at=datetime(2026, 1, 1, tzinfo=UTC))
    answers = {
        "first_at": "2026-03-01",
        "last_at": "2026-03-02",
        "overlap": "one_by_one",
        "repeat": "none",
    }
    page = admin.post(action_url("backfill"), action_data(daily, hourly, **answers))
    assert "This would queue 50 runs." in page.text and Run.objects.count() == 0
    assert re.search(r"Sun 0?1 Mar( 2026)? 00:00 WIB – Mon 0?2 Mar( 2026)? 23:59:59 WIB", page.text)

    make_run(schedule=daily, scheduled_at=datetime(2026, 3, 1, 21, tzinfo=UTC))
    page = admin.post(action_url("backfill"), fields(page))
    assert page.context["is_outdated"]
    assert "This would queue 49 runs." in page.text

    admin.post(action_url("backfill"), fields(page))
    assert Run.objects.filter(trigger="backfill").count() == 49
    assert AuditEntry.objects.filter(verb="backfill").count() == 2


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("missed", "is_decided_later", "queued"),
    [("", False, 0), ("from_now", False, 0), ("misfire", True, 0), ("all", False, 30)],
)
@pytest.mark.usefixtures("frozen_clock")
def test_resume_can_override_the_missed_run_policy_once(
    admin: Client, missed: str, is_decided_later: bool, queued: int
) -> None:
    schedule = make_schedule(cron="* * * * *")
    pause([schedule], reason="r", actor="a", via="cli")
    since = database_now() - timedelta(minutes=30)
    Schedule.objects.filter(pk=schedule.pk).update(planned_from=since)
    asked = admin.get(action_url("resume"), {"ids": schedule.pk}).text
    assert "30 missed runs: skipped" in asked

    admin.post(action_url("resume"), action_data(schedule, missed=missed))

    resumed = Schedule.objects.get()
    assert resumed.next_run_at is not None
    assert (resumed.next_run_at < database_now()) is is_decided_later
    assert resumed.on_resume == "from_now"
    assert Run.objects.filter(trigger="backfill").count() == queued


def test_export_can_be_imported_and_masks_secrets(admin: Client) -> None:
    make_schedule(key="report")
    make_schedule(key="secret", job="tests.call_api", arguments={"api_key": "s3cret"})
    ids = list(Schedule.objects.values_list("pk", flat=True))
    answer = admin.post(reverse(LIST), {"action": "export_selected", "_selected_action": ids})
    assert 'filename="schedules.' in answer.headers["Content-Disposition"]
    assert "s3cret" not in answer.text
    wanted = read_document(parse_document(answer.text))
    assert {each.key for each in wanted} == {"report", "secret"}


# --- the list ---------------------------------------------------------------


@pytest.mark.tier("ci")
def test_list_filters_schedules_that_need_attention(admin: Client) -> None:
    now = database_now()
    failing, mended, late, paused = (
        make_schedule(key=key) for key in ("failing", "mended", "late", "paused")
    )
    for schedule, states in ((failing, "succeeded failed skipped"), (mended, "failed succeeded")):
        for state in states.split():
            make_run(schedule=schedule, state=state, started_at=now, finished_at=now)
    make_run(schedule=late, state="skipped", finished_at=now)
    Schedule.objects.filter(pk=late.pk).update(next_run_at=now - timedelta(hours=1))
    pause([paused], reason="r", actor="ratna", via="cli")
    assert listed(admin, "?health=failing") == ["failing"]
    assert listed(admin, "?health=late") == ["late"]
    assert sorted(listed(admin, "?health=never")) == ["late", "paused"]
    assert listed(admin, "?paused=by:ratna") == listed(admin, "?paused=open") == ["paused"]
    assert listed(admin, "?paused=long") == []


@pytest.mark.tier("ci")
def test_tag_filter_matches_whole_words_and_owner_filter_needs_an_owner(admin: Client) -> None:
    assert "?owner=" not in admin.get(reverse(LIST)).text
    make_schedule(key="till", tags="shop money", owner="Ratna")
    make_schedule(key="bench", tags="workshop")
    assert "?owner=Ratna" in admin.get(reverse(LIST)).text
    assert listed(admin, "?tag=shop") == listed(admin, "?owner=Ratna") == ["till"]
    assert listed(admin, "?q=workshop") == ["bench"]


@pytest.mark.tier("ci")
def test_the_list_sorts_by_last_and_next_run_with_nothing_last(admin: Client) -> None:
    now = database_now()
    for key, failures in (("none", 0), ("two", 2), ("one", 1)):
        schedule = make_schedule(key=key)
        for _failure in range(failures):
            make_run(schedule=schedule, state="failed", finished_at=now)
    Schedule.objects.filter(key="two").update(next_run_at=None)
    Schedule.objects.filter(key="one").update(next_run_at=now)
    assert listed(admin, "?o=-2") == ["one", "two", "none"]
    assert listed(admin, "?o=3") == ["one", "none", "two"]
    assert listed(admin, "?o=-3") == ["none", "one", "two"]


def test_the_history_shows_the_reason_and_each_field_that_differs(admin: Client) -> None:
    schedule = make_schedule()
    pause([schedule], reason="Vendor outage", actor="a shell", via="cli")
    page = admin.get(reverse("admin:distcron_schedule_history", args=[schedule.pk])).text
    shown = " ".join(re.sub("<[^>]+>", " ", page).split())
    assert "a shell command line pause Vendor outage" in shown
    assert "State active → paused" in shown


def test_cli_actions_of_a_user_appear_in_the_admin_log() -> None:
    schedule, user = make_schedule(), make_user(username="budi", is_superuser=True)
    words = ("pause", schedule.key, "--reason", "Vendor outage", "--user", "budi")
    call_command("schedulerctl", *words, stdout=StringIO(), stderr=StringIO())
    entry = LogEntry.objects.get()
    assert (entry.user, entry.object_id) == (user, str(schedule.pk))
    assert "Vendor outage" in entry.change_message
