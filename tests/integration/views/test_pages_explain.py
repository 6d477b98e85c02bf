"""The Explain page."""

import re
from datetime import timedelta
from html import unescape
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.models import Schedule
from tests.factories import make_node, make_past_run, make_schedule

pytestmark = pytest.mark.django_db


def explained(client: Client, **asked: Any) -> str:
    return " ".join(client.get(reverse("distcron:explain"), asked).text.split())


def test_an_overlap_names_the_run_the_node_and_the_field_to_change(admin_client: Client) -> None:
    schedule = make_schedule("close", cron="* * * * *")
    at = database_now().replace(second=0, microsecond=0) - timedelta(minutes=5)
    Schedule.objects.filter(pk=schedule.pk).update(created_at=at - timedelta(days=1))
    active = make_past_run(
        schedule, "running", started_at=at - timedelta(minutes=1), node=make_node("web-1")
    )
    skipped = make_past_run(
        schedule,
        "skipped",
        scheduled_at=at,
        reason="overlap",
        details={"blocked_by": active.pk},
        claimed_at=at,
        node=make_node("web-2"),
    )
    link = re.search(r'"(/cron/explain/[^"]+)"', admin_client.get(skipped.get_absolute_url()).text)
    assert link
    html = " ".join(admin_client.get(unescape(link[1])).text.split())
    assert "Skipped: the previous run" in html
    assert f'<a href="{active.get_absolute_url()}">Run #{active.pk}</a> was active from' in html
    assert "Recorded by web-2" in html
    change = reverse("admin:distcron_schedule_change", args=[schedule.pk])
    assert re.search(rf'href="{change}\?next=/cron/explain/[^"]*#id_overlap"', html)
    assert "“<bdi>skip the new run</bdi>”" in html


def test_the_picker_keeps_the_time_in_the_zone_of_the_schedule(admin_client: Client) -> None:
    make_schedule("close", timezone="Asia/Jakarta")
    html = explained(admin_client, schedule="close", at="2027-03-12T20:30:00Z")
    assert 'type="datetime-local" step="1" value="2027-03-13T03:30:00"' in html


def test_a_part_of_a_name_offers_the_schedules_that_have_it(admin_client: Client) -> None:
    make_schedule("mail-digest"), make_schedule("mail-report"), make_schedule("close")
    html = explained(admin_client, schedule="mail", at="2027-03-12T06:00")
    assert 'href="?schedule=mail-digest&amp;at=2027-03-12T06%3A00"' in html
    assert "mail-report" in html
    assert "schedule=close" not in html


def test_an_invalid_time_is_refused_with_an_example(admin_client: Client) -> None:
    make_schedule("close")
    answer = admin_client.get("/cron/explain/?schedule=close&at=yesterday")
    assert answer.status_code == 400
    assert "Write 2027-03-12T06:00" in answer.text


def test_without_any_schedule_it_says_how_to_make_one(admin_client: Client) -> None:
    html = explained(admin_client)
    assert "No schedules yet." in html
    assert 'name="at"' not in html
