"""Start jitter, run limits, calendars, DST and tzdata in the dashboard."""

from datetime import UTC, date, datetime, time, timedelta
from typing import Any

import pytest
from django.test import Client

from distcron_app.models import Calendar, CalendarEntry, Run, Schedule
from tests.factories import make_node, make_past_run, make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("frozen_clock")]


def page_html(client: Client, target: Run | Schedule) -> str:
    answer = client.get(target.get_absolute_url())
    assert answer.status_code == 200
    return " ".join(answer.text.split())


def planned(at: datetime, **given: Any) -> Schedule:
    """Insert a schedule whose next run is at ``at``."""
    schedule = make_schedule("close", **{"cron": "0 2 * * *"} | given)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=at)
    return schedule


def test_an_excluded_day_is_skipped_with_the_reason(admin_client: Client) -> None:
    calendar = Calendar.objects.create(name="Holidays & days off", timezone="Asia/Jakarta")
    day = date(2090, 1, 2)
    CalendarEntry.objects.create(calendar=calendar, first=day, last=day, summary="Closed <b>")
    at = datetime(2090, 1, 1, 19, tzinfo=UTC)
    html = page_html(admin_client, planned(at, calendar=calendar, timezone="Asia/Jakarta"))
    assert "2090-01-02 is excluded: Closed &lt;b&gt;" in html
    assert html.count('class="dc-state dc-state--skipped"') == 1
    assert "<bdi>Holidays &amp; days off</bdi>" in html


def test_dst_changes_are_marked_beside_their_scheduled_time(admin_client: Client) -> None:
    at = datetime(2055, 3, 13, 7, 30, tzinfo=UTC)
    html = page_html(admin_client, planned(at, cron="30 2 * * *", timezone="America/New_York"))
    assert html.count("dc-mark--gap") == 1
    assert "02:30 does not exist" in html and "14 March 2055" in html


def test_schedule_wide_warnings_are_shown_once(admin_client: Client) -> None:
    html = page_html(admin_client, make_schedule("close", cron="0 0 1 * mon"))
    assert html.count("or the weekday") == 1


def test_a_jittered_schedule_shows_when_its_occurrences_are_due(admin_client: Client) -> None:
    at = datetime(2090, 1, 1, 2, tzinfo=UTC)
    own = planned(at, timezone="UTC", spread_seconds=600, spread_key="tenant-7")
    html = page_html(admin_client, own)
    assert "up to 600 s" in html
    assert "<code>tenant-7</code>" in html
    assert f"{own.spread(at):%H:%M:%S} UTC" in html


def test_the_limit_says_how_many_runs_there_were(admin_client: Client) -> None:
    schedule = make_schedule("close", max_runs=10)
    Schedule.objects.filter(pk=schedule.pk).update(runs_planned=7)
    html = page_html(admin_client, schedule)
    assert "<dd>7 of 10 runs</dd>" in html
    listed = html.partition("dc-list--times")[2].partition("</ol>")[0]
    assert listed.count("<li>") == 3


@pytest.mark.tier("ci")
def test_non_default_policies_are_listed(admin_client: Client) -> None:
    usual = page_html(admin_client, make_schedule("usual"))
    assert "DST: skipped times" not in usual
    html = page_html(admin_client, make_schedule("own", gap="skip", fold="both"))
    assert "<dt>DST: skipped times</dt><dd>skip the run</dd>" in html
    assert "<dt>DST: repeated times</dt><dd>run both times</dd>" in html


def test_a_calendar_interval_is_described(admin_client: Client) -> None:
    schedule = make_schedule(
        "close",
        kind="calendar",
        cron="",
        timezone="UTC",
        calendar_every=2,
        calendar_unit="weeks",
        calendar_date=date(2027, 1, 31),
        calendar_time=time(9),
    )
    words = "Every 2 weeks on Sunday at 09:00 from 31 January 2027"
    assert f'<span class="dc-words">{words}</span>' in page_html(admin_client, schedule)


def test_a_run_skipped_by_a_calendar_says_which_day(admin_client: Client) -> None:
    details = {"why": "2027-01-01 is excluded: New Year"}
    run = make_past_run(make_schedule("close"), "skipped", reason="calendar", details=details)
    html = page_html(admin_client, run)
    assert "2027-01-01 is excluded: New Year" in html
    assert "calendar excludes" in html


@pytest.mark.tier("ci")
@pytest.mark.parametrize("details", [None, [], {"why": 3}, {"why": ""}])
def test_a_run_skipped_by_a_calendar_needs_no_details(admin_client: Client, details: Any) -> None:
    run = make_past_run(make_schedule("close"), "skipped", reason="calendar", details=details)
    assert "Skipped: the date" in page_html(admin_client, run)


def test_a_run_skipped_while_paused_says_so(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "skipped", reason="paused")
    html = page_html(admin_client, run)
    assert "paused when" in html


@pytest.mark.parametrize("reason", ["calendar", "paused"])
def test_the_filter_of_runs_finds_the_new_reasons(admin_client: Client, reason: str) -> None:
    run = make_past_run(make_schedule("close"), "skipped", reason=reason)
    html = admin_client.get("/cron/runs/?state=skipped&job=project.demo.heartbeat").text
    assert run.get_absolute_url() in html
    assert str(Run.Reason(reason).label) in html


def test_nodes_with_other_zone_data_are_shown(admin_client: Client) -> None:
    make_node("web-1", zone_data="2025b")
    make_node("web-2", zone_data="2026f")
    html = admin_client.get("/cron/nodes/").text
    assert "zone data: 2026f, 2025b" in html
    assert ("tzdata 2025b" in html, "tzdata 2026f" in html) == (True, True)


def test_a_silent_node_does_not_count_for_zone_data(admin_client: Client) -> None:
    make_node("web-1", zone_data="2025b", lease_seconds=-1)
    make_node("web-2", zone_data="2026f")
    assert "zone data" not in admin_client.get("/cron/nodes/").text


def test_runs_longer_than_the_period_are_marked(admin_client: Client) -> None:
    schedule = make_schedule("close", cron="* * * * *")
    began = datetime(2027, 1, 1, tzinfo=UTC)
    make_past_run(schedule, started_at=began, finished_at=began + timedelta(seconds=61))
    assert "up to 61 s" in page_html(admin_client, schedule)
