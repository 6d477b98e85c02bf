"""Admin pages other than the form: mobile lists, history and tokens."""

import re
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.models import Attempt, AuditEntry, Calendar, CalendarEntry, Schedule
from distcron_app.operations.nodes import drain_node
from distcron_app.operations.pauses import pause
from distcron_app.operations.tokens import create_token
from tests.factories import make_node, make_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

LIST = "admin:distcron_schedule_changelist"


def page(client: Client, model: str, view: str, *args: Any) -> str:
    return client.get(reverse(f"admin:distcron_{model}_{view}", args=args)).text


def visible_text(html: str) -> str:
    """Return the page's visible text."""
    return " ".join(re.sub("<[^>]+>", " ", html).split())


# --- lists -----------------------------------------------------------------------------------


def test_each_cell_has_a_label_for_narrow_screens(admin: Client) -> None:
    make_schedule()
    cells = re.findall(r'class="field-(\w+)"', page(admin, "schedule", "changelist"))
    labelled = re.findall(
        r'data-label="([^"]+)" class="field', page(admin, "schedule", "changelist")
    )
    assert len(labelled) == len(cells) == 4
    assert "Next run" in labelled
    make_run()
    assert 'data-label="Schedule"' in page(admin, "run", "changelist")


def empty_notice(html: str) -> str:
    return html.partition('<p class="distcron-empty">')[2].partition("</p>")[0].strip()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "model", ["schedule", "run", "attempt", "node", "auditentry", "calendar", "apitoken"]
)
def test_an_empty_list_says_why_it_is_empty(admin: Client, model: str) -> None:
    response = admin.get(reverse(f"admin:distcron_{model}_changelist"))
    assert empty_notice(response.text) == response.context["cl"].model_admin.when_empty != ""


def test_a_list_without_a_match_leads_to_all_rows(admin: Client) -> None:
    make_schedule()
    assert '<a href="?">' in empty_notice(admin.get(reverse(LIST), {"state": "invalid"}).text)


def test_a_cell_without_anything_can_be_left_out_of_a_card(admin: Client) -> None:
    make_schedule(kind="manual", cron="")
    empty = re.findall(r'data-empty data-label="([^"]+)"', page(admin, "schedule", "changelist"))
    assert empty == ["Next run"]


@pytest.mark.tier("ci")
def test_a_filter_is_offered_if_schedules_differ(admin: Client) -> None:
    make_schedule(key="first", timezone="Asia/Jakarta")
    assert "?timezone=" not in page(admin, "schedule", "changelist")
    make_schedule(key="second", timezone="Europe/Riga")
    assert "?timezone=Europe%2FRiga" in page(admin, "schedule", "changelist")
    Schedule.objects.filter(key="second").delete()
    listed = admin.get(reverse(LIST), {"timezone": "Europe/Riga"}).context["cl"].result_list
    assert list(listed) == []


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("frozen_clock")
def test_excluded_time_is_not_shown_as_the_next_run(admin: Client) -> None:
    calendar, today = (
        Calendar.objects.create(name="Holidays", timezone="UTC"),
        database_now().date(),
    )
    CalendarEntry.objects.create(
        calendar=calendar, first=today, last=today + timedelta(days=1), summary="Natal"
    )
    schedule = make_schedule(cron="0 12 * * *", timezone="UTC", calendar=calendar)
    assert schedule.next_run_at is not None
    day = schedule.next_run_at.date()
    said = f"Skipped: {day} is excluded: Natal"
    times = re.findall(r'<time datetime="([^"]+)"', page(admin, "schedule", "changelist"))
    assert times == [f"{today + timedelta(days=2)}T12:00:00+00:00"]
    assert page(admin, "schedule", "change", schedule.pk).count(said) == 1


# --- history ---------------------------------------------------------------------------------


def test_audit_entry_uses_field_labels(admin: Client) -> None:
    pause([make_schedule()], reason="r", actor="ratna", via="cli")
    entry = AuditEntry.objects.get()
    admin.cookies["django_language"] = "id"
    for shown in (
        page(admin, "auditentry", "change", entry.pk),
        page(admin, "auditentry", "changelist"),
    ):
        assert "Status aktif → dijeda" in visible_text(shown)


def test_a_node_that_is_gone_shows_nothing_of_its_last_load(admin: Client) -> None:
    now = database_now()
    vitals = {"running": 3, "slots": 8, "tick_lag_ms": 4711, "alert": "host clock is off"}
    make_node(name="web-1", **vitals)
    lapsed = make_node(name="web-2", expires_at=now - timedelta(seconds=1), **vitals)
    text = visible_text(page(admin, "node", "changelist"))
    assert "alive web-1" in text and "dead web-2" in text
    assert text.count("3 of 8") == text.count("4711") == text.count("host clock is off") == 1
    details = visible_text(page(admin, "node", "change", lapsed.pk))
    assert not any(each in details for each in ("3 of 8", "4,711", "host clock is off"))


def test_the_admin_says_how_long_ago_as_the_dashboard_does(admin: Client) -> None:
    beat = database_now() - timedelta(hours=2, minutes=59, seconds=30)
    make_node(heartbeat_at=beat)
    assert "2 h 59 min ago" in visible_text(page(admin, "node", "changelist"))
    assert "2 h 59 min ago" in visible_text(admin.get("/cron/nodes/").text)


def test_node_history_shows_the_drain_and_its_actor(admin: Client) -> None:
    node = make_node()
    drain_node(node, reason="New kernel", actor="ratna", via="cli")
    assert "ratna command line drain node New kernel" in visible_text(
        page(admin, "node", "history", node.pk)
    )


def test_read_only_rows_offer_no_history(admin: Client) -> None:
    run = make_run(node=make_node(), attempt=2)
    attempt = Attempt.objects.create(
        run=run, number=1, fencing_token=1, ended_at=run.due_at, reason="node_died"
    )
    assert "/history/" in page(admin, "run", "change", run.pk)
    assert "/history/" not in page(admin, "attempt", "change", attempt.pk)


def test_a_run_shows_no_field_that_is_empty(admin: Client) -> None:
    plain = make_run()
    failed = make_run(state="failed", error="Boom", late=True, details={"a": 1})
    for text in ('id="error"', "reported late", "field-details_shown"):
        assert text not in page(admin, "run", "change", plain.pk)
        assert text in page(admin, "run", "change", failed.pk)


def test_the_details_do_not_link_to_a_dashboard_that_the_user_may_not_open(client: Client) -> None:
    run = make_run(state="failed", error="Boom")
    client.force_login(make_user("change_run", "run_schedule"))
    html = page(client, "run", "change", run.pk)
    assert "Boom" in html and "/cron/" not in html


# --- tokens ----------------------------------------------------------------------------------


def test_a_token_says_until_when_it_is_valid(admin: Client) -> None:
    siti, now = make_user(username="budi"), database_now()
    for name, expires_at in (("endless", None), ("short", now + timedelta(days=1))):
        token, _text = create_token(siti, name, expires_at=expires_at, actor="budi", via="cli")
    assert "endless budi" in visible_text(page(admin, "apitoken", "changelist"))
    assert ">expired<" not in page(admin, "apitoken", "changelist")
    type(token).objects.filter(name="short").update(expires_at=now - timedelta(days=1))
    assert page(admin, "apitoken", "changelist").count(">expired<") == 1


def test_a_new_token_comes_with_a_command_that_tries_it(admin: Client) -> None:
    add = reverse("admin:distcron_apitoken_add")
    user = make_user(username="robot").pk
    shown = admin.post(add, {"name": "script", "user": user, "days": 1}).text
    text = re.findall(r"dct_[\w-]{43}", shown)[0]
    assert f"Bearer {text}&quot; http://testserver/cron/api/schedules</code>" in shown
    assert shown.count("data-dc-copy=") == 2
