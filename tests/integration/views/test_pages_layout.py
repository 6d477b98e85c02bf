"""Navigation, search, admin links, and the information that each page leads with."""

import re
from datetime import timedelta
from html import unescape
from urllib.parse import parse_qs, urlsplit

import pytest
from django.contrib import admin
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.models import Calendar, Run, RunOutput, Schedule
from distcron_app.views.navigation import SECTIONS
from tests.factories import VIEWS, make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db


def element(html: str, attribute: str) -> str:
    """Return the content of the first element with this attribute."""
    return re.search(rf"<(\w+) [^>]*{attribute}[^>]*>(.*?)</\1>", html, re.DOTALL)[2]


def links(html: str) -> list[str]:
    return [unescape(url) for url in re.findall(r'href="([^"]*)"', html)]


@pytest.mark.tier("ci")
def test_five_sections_link_to_all_their_tabs(admin_client):
    landing_pages = links(element(admin_client.get("/cron/").text, 'class="dc-nav"'))
    assert len(landing_pages) == 5
    with_tabs = [section for section in SECTIONS if len(section.tabs) > 1]
    for url, section in zip(landing_pages[1:], with_tabs, strict=True):
        tabs = links(element(admin_client.get(url).text, 'class="dc-tabs"'))
        assert tabs == [reverse(f"distcron:{tab.route}") for tab in section.tabs]


def test_section_opens_the_first_permitted_tab(client):
    client.force_login(make_user("view_dashboard", username="siti", is_staff=False))
    html = client.get("/cron/").text
    assert links(element(html, 'class="dc-nav"')) == ["/cron/", "/cron/queue/", "/cron/health/"]
    assert "dc-search" not in html


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("states", "health"),
    [
        ([], "waiting"),
        (["failed", "succeeded"], "healthy"),
        (["succeeded", "failed", "skipped", "running"], "failed"),
        (["succeeded", "lost"], "failed"),
    ],
)
def test_schedule_health_follows_the_last_outcome(admin_client, states, health):
    schedule = make_schedule("close")
    for state in states:
        make_past_run(schedule, state)
    assert f"dc-verdict--{health}" in admin_client.get(schedule.get_absolute_url()).text


def test_retrying_an_old_run_does_not_change_schedule_health(admin_client):
    schedule = make_schedule("close")
    retried = make_past_run(schedule)
    make_past_run(schedule, "failed")
    Run.objects.filter(pk=retried.pk).update(finished_at=database_now())
    assert admin_client.get(schedule.get_absolute_url()).context["health"] == "failed"


def test_schedule_page_leads_with_last_error_and_last_success(admin_client):
    schedule = make_schedule("close", max_attempts=3)
    success = make_past_run(schedule)
    failure = make_past_run(schedule, "failed", error="OSError: <disk>")
    html = admin_client.get(schedule.get_absolute_url()).text
    summary = element(html, 'id="health"')
    assert links(summary) == [failure.get_absolute_url(), success.get_absolute_url()]
    assert "OSError: &lt;disk&gt;" in summary
    assert "dc-state--active" not in summary
    assert html.index('id="health"') < html.index("dc-table--runs") < html.index("dc-list--times")
    assert "3 attempts" in element(html, 'id="retries"')
    assert element(html, 'id="overlap"') == schedule.get_overlap_display()


def test_last_error_requires_permission_to_view_runs(client):
    schedule = make_schedule("close")
    make_past_run(schedule, "failed", error="OSError")
    client.force_login(make_user("view_schedule", username="siti", is_staff=False))
    assert "OSError" not in client.get(schedule.get_absolute_url()).text


@pytest.mark.tier("ci")
def test_next_run_omits_a_holiday(admin_client):
    calendar = Calendar.objects.create(name="Holidays", timezone="UTC")
    schedule = make_schedule("close", timezone="UTC", calendar=calendar)
    holiday = schedule.next_run_at
    calendar.entries.create(first=holiday.date(), last=holiday.date())
    # Editing a calendar clears the planned time until a node plans it again.
    Schedule.objects.update(next_run_at=holiday)
    expected = f'datetime="{holiday + timedelta(days=1):%Y-%m-%dT%H:%M}'
    assert expected in element(admin_client.get(schedule.get_absolute_url()).text, 'id="next-run"')
    assert expected in admin_client.get("/cron/schedules/").text


def test_run_page_leads_with_error_and_output(admin_client):
    run = make_past_run(make_schedule("close"), "failed", error="<!--dc-break-->")
    RunOutput.objects.create(run=run, output="closing")
    html = admin_client.get(run.get_absolute_url()).text
    assert html.index("&lt;!--dc-break") < html.index('id="log"') < html.index("dc-steps")


def test_search_finds_a_schedule_without_runs_only_with_permission(admin_client, client):
    schedule = make_schedule("invoices")
    make_schedule("other")
    html = admin_client.get("/cron/runs/?q=VOICE").text
    assert links(element(html, 'id="matching-schedules"')) == [schedule.get_absolute_url()]
    assert html.count('name="q"') == 1
    client.force_login(make_user("view_run", username="siti", is_staff=False))
    assert schedule.name not in client.get("/cron/runs/?q=VOICE").text


@pytest.mark.parametrize("suffix", ["", "&fragment=live"])
def test_add_and_edit_links_return_to_the_filtered_list(admin_client, suffix):
    make_schedule("close")
    url = "/cron/schedules/?state=active&sort=next"
    targets = map(urlsplit, links(admin_client.get(url + suffix).text))
    forms = [target for target in targets if target.path.endswith(("/add/", "/change/"))]
    assert {parse_qs(form.query)["next"][0] for form in forms} == {url}


def test_non_staff_editor_sees_no_admin_links(client):
    schedule = make_schedule("close")
    client.force_login(
        make_user(*VIEWS, "add_schedule", "change_schedule", username="siti", is_staff=False)
    )
    for url in ("/cron/schedules/", schedule.get_absolute_url()):
        assert not re.search('(href|formaction)="/admin/', client.get(url).text)


def test_admin_links_follow_the_admin_sites_access_rule(admin_client, monkeypatch):
    monkeypatch.setattr(admin.site, "has_permission", lambda request: False)
    assert 'href="/admin/' not in admin_client.get("/cron/schedules/").text


@pytest.mark.tier("ci")
def test_test_alert_button_requires_permission(admin_client, client):
    url = reverse("distcron:test_alert")
    schedule = make_schedule("close", notify="ops@example.com")
    assert url in links(admin_client.get("/cron/notifications/").text)
    assert f"{url}?schedule={schedule.pk}" in admin_client.get(schedule.get_absolute_url()).text
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert url not in client.get("/cron/notifications/").text
