"""The notifications page."""

import re
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client

from distcron_app.database.instants import database_now
from distcron_app.models import Notification, Schedule
from tests.factories import VIEWS, make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

PATH = "/cron/notifications/"


def notification(
    schedule: Schedule, recipient: str = "ops", event: str = "failed", **given: Any
) -> Notification:
    """Insert a notification that was sent a minute ago."""
    now = database_now()
    facts = {"key": schedule.key, "name": schedule.name, "timezone": schedule.timezone, "error": ""}
    values = {
        "at": now - timedelta(minutes=2),
        "planned_at": now - timedelta(minutes=2),
        "sent_at": now - timedelta(minutes=1),
        "facts": facts | given.pop("facts", {}),
    }
    return Notification.objects.create(
        schedule=schedule, event=event, recipient=recipient, **(values | given)
    )


def rows(html: str) -> list[str]:
    """Return the text of each row, without marks and with single spaces."""
    found = re.findall(r"<tr>\s*<th scope=\"row\">.*?</tr>", html, re.DOTALL)
    return [" ".join(re.sub(r"<[^>]+>", " ", row).split()) for row in found]


@pytest.fixture
def reader(client: Client) -> Client:
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    return client


def test_rows_show_the_event_recipient_and_response(reader: Client) -> None:
    schedule = make_schedule("invoices")
    failed = make_past_run(schedule, "failed")
    notification(
        schedule, "room", answer="HTTP 200: ok", facts={"run": failed.pk, "error": "OSError: <b>"}
    )
    html = reader.get(PATH).text
    (row,) = rows(html)
    assert row.startswith(f"Invoices : run failed #{failed.pk} OSError: &lt;b&gt;")
    assert row.endswith("room sent 1 min ago HTTP 200: ok")
    assert schedule.get_absolute_url() in html and failed.get_absolute_url() in html


@pytest.mark.usefixtures("frozen_clock")
def test_undelivered_notification_shows_its_error_and_next_retry(reader: Client) -> None:
    schedule = make_schedule("close")
    later = database_now() + timedelta(minutes=5, seconds=30)
    notification(schedule, "pager", sent_at=None, due_at=later, tries=3, error="HTTP 503: busy")
    notification(schedule, "siti@example.com", sent_at=None, tries=12, error="550 User unknown")
    given_up, put_off = rows(reader.get(PATH).text)
    assert given_up.endswith("undeliverable 12 attempts · 550 User unknown")
    assert put_off.endswith("retrying next attempt in 5 min 3 attempts · HTTP 503: busy")


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("query", "recipients"),
    [
        ("schedule=close", ["c", "b", "a"]),
        ("recipient=D", ["d"]),
        ("run=7", ["d"]),
        ("event=lost", ["b"]),
        ("state=sent", ["d", "a"]),
        ("state=waiting", ["b"]),
        ("state=put_off", []),
        ("state=given_up", ["c"]),
    ],
)
def test_filters_narrow_the_list(reader: Client, query: str, recipients: list[str]) -> None:
    schedule = make_schedule("close")
    notification(schedule, "a")
    notification(schedule, "b", "lost", sent_at=None, due_at=database_now())
    notification(schedule, "c", sent_at=None, error="550 User unknown")
    notification(make_schedule("other"), "d", facts={"run": 7})
    html = reader.get(f"{PATH}?{query}").text
    assert re.findall(r'href="\?recipient=(\w)"', html) == recipients


def test_an_unknown_schedule_is_named(reader: Client) -> None:
    answer = reader.get(f"{PATH}?schedule=nope")
    assert answer.status_code == 400
    assert "“nope” does not identify" in answer.text


@pytest.mark.tier("ci")
def test_pages_continue_from_the_last_row(reader: Client) -> None:
    schedule = make_schedule("close")
    for number in range(120):
        notification(schedule, f"r{number}")
    seen: list[str] = []
    query = f"?schedule={schedule.key}"
    while query:
        html = reader.get(f"{PATH}{query}").text
        seen += re.findall(r"recipient=r(\d+)", html)
        older = re.search(r'rel="next" href="([^"]+)"', html)
        query = older[1].replace("&amp;", "&") if older else ""
    assert seen == [str(number) for number in reversed(range(120))]


def test_notifications_of_a_deleted_schedule_have_no_link(reader: Client) -> None:
    schedule = make_schedule("gone")
    notification(schedule)
    path = schedule.get_absolute_url()
    Schedule.objects.filter(pk=schedule.pk).delete()
    html = reader.get(PATH).text
    assert rows(html)[0].startswith("Gone")
    assert path not in html


def test_it_needs_the_permission_to_see_schedules(client: Client) -> None:
    client.force_login(make_user("view_dashboard", "view_run", username="budi", is_staff=False))
    answer = client.get(PATH)
    assert answer.status_code == 403
    assert "distcron.view_schedule" in answer.text


@pytest.mark.tier("ci")
def test_run_page_links_to_its_notifications(client: Client) -> None:
    schedule = make_schedule("close")
    failed, other = (
        make_past_run(schedule, "failed"),
        make_past_run(schedule, "failed", finished_at=database_now()),
    )
    for each, recipient in ((failed, "a"), (other, "b")):
        notification(schedule, recipient, at=each.finished_at, facts={"run": each.pk})
    unreported = make_past_run(schedule, "failed", finished_at=None)
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    link = f"{PATH}?schedule={schedule.pk}&amp;run={failed.pk}"
    assert link in client.get(failed.get_absolute_url()).text
    assert PATH + "?" not in client.get(unreported.get_absolute_url()).text
    assert len(rows(client.get(link.replace("&amp;", "&")).text)) == 1
    client.force_login(make_user("view_run", username="budi", is_staff=False))
    assert link not in client.get(failed.get_absolute_url()).text


def test_schedule_page_links_to_its_notifications(reader: Client, settings: Any) -> None:
    schedule = make_schedule("close", notify="siti@example.com")
    assert f'{PATH}?schedule={schedule.pk}"' in reader.get(schedule.get_absolute_url()).text


def test_empty_page_explains_how_to_set_up_alerts(reader: Client) -> None:
    html = reader.get(PATH).text
    assert 'id="setup" open' in html
    assert "schedulerctl test-notify" in html
