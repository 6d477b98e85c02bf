"""Status badges and their signed URLs."""

import re
from datetime import timedelta
from typing import Any
from xml.etree import ElementTree

import pytest
from django.test import Client

from distcron_app.database.instants import database_now
from distcron_app.models import Schedule
from tests.factories import make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db


def url_of(schedule: Schedule, name: str = "badge") -> str:
    """Return the badge or feed URL shown on the schedule page."""
    client = Client()
    client.force_login(
        make_user("view_schedule", "change_schedule", username="ratna", is_staff=False)
    )
    found = re.search(
        rf'<pre class="dc-pre">(http\S+/{name}/\S+)</pre>',
        client.get(schedule.get_absolute_url()).text,
    )
    assert found
    return found[1]


def svg_text(client: Client, address: str) -> list[str]:
    """Parse the SVG and return its text."""
    answer = client.get(address)
    assert answer.status_code == 200, answer.text
    assert answer["Content-Type"] == "image/svg+xml; charset=utf-8"
    assert answer["Cache-Control"] == "public, max-age=30"
    assert not answer.cookies
    root = ElementTree.fromstring(answer.text)
    return [text.text or "" for text in root.iter("{http://www.w3.org/2000/svg}text")]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "states", "said"),
    [
        ({}, [], "never ran"),
        ({}, ["failed", "succeeded", "skipped"], "ok"),
        ({}, ["succeeded", "failed"], "failing"),
        ({}, ["succeeded", "failed", "lost"], "failing ×2"),
        ({"state": "paused"}, ["failed"], "paused"),
        ({"state": "invalid"}, ["succeeded"], "invalid"),
        ({"state": "exhausted"}, ["succeeded"], "finished"),
    ],
)
def test_it_says_the_one_thing_that_matters(
    client: Client, values: dict[str, Any], states: list[str], said: str
) -> None:
    schedule = make_schedule("close")
    if values:
        Schedule.objects.filter(pk=schedule.pk).update(**values)
    for state in states:
        make_past_run(schedule, state)
    assert svg_text(client, url_of(schedule)) == ["Close", said]


def test_an_unclaimed_schedule_is_overdue(client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule)
    late = database_now() - timedelta(hours=1)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=late)
    assert svg_text(client, url_of(schedule)) == ["Close", "overdue"]


@pytest.mark.tier("ci")
def test_uses_only_the_requested_language(client: Client) -> None:
    address = url_of(make_schedule("close", state="paused"))
    assert svg_text(client, f"{address}&lang=id") == ["Close", "dijeda"]
    client.cookies["django_language"] = "id"
    assert svg_text(client, address) == ["Close", "paused"]
    refused = client.get(f"{address}&lang=fr")
    assert refused.status_code == 400
    assert "en, id" in refused.text


def test_a_name_is_text_and_not_a_part_of_the_picture(client: Client) -> None:
    name = "</text><script>alert(1)</script>"
    assert svg_text(client, url_of(make_schedule("close", name=name)))[0] == name


def test_a_url_opens_only_its_own_badge(client: Client) -> None:
    address = url_of(make_schedule("close"))
    make_schedule("other")
    assert client.get(address.replace("close.svg", "other.svg")).status_code == 404
    assert client.get(address[:-1]).status_code == 404
    assert client.get(address.partition("?")[0]).status_code == 404
    assert client.get(address.replace("close.svg", "none.svg")).status_code == 404


def test_a_url_stays_valid_while_the_key_is_changed(client: Client, settings: Any) -> None:
    address = url_of(make_schedule("close"))
    settings.SECRET_KEY, settings.SECRET_KEY_FALLBACKS = "newer", [settings.SECRET_KEY]
    assert svg_text(client, address) == ["Close", "never ran"]
    settings.SECRET_KEY_FALLBACKS = []
    assert client.get(address).status_code == 404


def test_showing_the_url_requires_the_change_permission(client: Client) -> None:
    schedule = make_schedule("close")
    client.force_login(make_user("view_schedule", username="siti", is_staff=False))
    page = client.get(schedule.get_absolute_url()).text
    assert "/badge/" not in page
    assert "/feed/" not in page


def test_a_calendar_has_the_next_runs(client: Client) -> None:
    schedule = make_schedule("close", name="Close; then, mail " + "é" * 60)
    answer = client.get(url_of(schedule, "feed"))
    assert answer["Content-Type"] == "text/calendar; charset=utf-8"
    assert max(len(line) for line in answer.content.split(b"\r\n")) <= 75
    lines = answer.text.replace("\r\n ", "").split("\r\n")
    starts = [line.partition(":")[2] for line in lines if line.startswith("DTSTART:")]
    assert starts == [f"{at:%Y%m%dT%H%M%SZ}" for at in schedule.upcoming(50)]
    assert len({line for line in lines if line.startswith("UID:")}) == 50
    assert "SUMMARY:Close\\; then\\, mail " + "é" * 60 in lines


def test_a_badge_url_does_not_open_the_calendar(client: Client) -> None:
    address = url_of(make_schedule("close"))
    assert client.get(address.replace("/badge/close.svg", "/feed/close.ics")).status_code == 404


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("language", "state"), [("en-us", "paused"), ("id-ID", "dijeda")])
def test_badge_accepts_a_regional_language_code(client, language, state):
    address = url_of(make_schedule("close", state="paused"))
    assert svg_text(client, f"{address}&lang={language}") == ["Close", state]
