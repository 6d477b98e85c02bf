"""Lists name the filters that are set, and each can be removed."""

import html
import re
from datetime import UTC, datetime
from urllib.parse import urlencode

import pytest
from django.urls import reverse

from distcron_app.models import Schedule
from tests.factories import make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

ADMIN = "/admin/distcron"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("/cron/schedules/?q=&state=&sort=next&page=1", {}),
        (
            "/cron/schedules/?state=never&tag=a%26b&sort=next&page=2",
            {"State: never ran": "?tag=a%26b&sort=next", "Tag: a&b": "?state=never&sort=next"},
        ),
        (
            "/cron/runs/?state=failed&state=lost&before=9",
            {"State: failed": "?state=lost", "State: lost": "?state=failed"},
        ),
        ("/cron/runs/?failure=KeyError", {"Error type: KeyError": "?"}),
        ("/cron/runs/?since=never", {"Scheduled or due from: never": "?"}),
        ("/cron/audit/?actor=%3Cb%3E", {"User: <b>": "?"}),
        ("/cron/notifications/?run=4", {"Run: 4": "?"}),
        (f"{ADMIN}/schedule/?o=2&q=", {}),
        (
            f"{ADMIN}/schedule/?health=late&q=x&o=5",
            {"Search: x": "?health=late&o=5", "Health: Overdue": "?o=5&q=x"},
        ),
        (f"{ADMIN}/schedule/?job=project.demo.heartbeat", {"Job: project.demo.heartbeat": "?"}),
        (f"{ADMIN}/schedule/?state=paused", {"State: paused": "?"}),
        (f"{ADMIN}/schedule/?owner=nobody&_popup=1", {"Owner: nobody": "?_popup=1"}),
        (
            f"{ADMIN}/run/?schedule__id__exact=7&state__in=lost",
            {"Schedule: #7": "?state__in=lost", "State: lost": "?schedule__id__exact=7"},
        ),
    ],
)
def test_each_set_filter_links_to_the_list_without_it(admin_client, url, expected):
    make_schedule()
    pattern = r'class="dc-active-filter" href="([^"]*)" aria-label="Remove filter ([^"]*)"'
    links = re.findall(pattern, admin_client.get(url).text)
    assert {html.unescape(name): html.unescape(query) for query, name in links} == expected


@pytest.mark.parametrize(("backfill", "is_open"), [("1", False), ("never", True)])
def test_folded_filters_open_only_for_a_mistake(admin_client, backfill, is_open):
    page = admin_client.get("/cron/runs/", {"backfill": backfill}).text
    assert ('class="dc-more-filters" open' in page) is is_open


def test_admin_folds_all_but_the_main_and_the_set_filters(admin_client):
    make_schedule(tags="billing", owner="ops")
    page = admin_client.get(f"{ADMIN}/schedule/?tag=billing").text
    titles = re.findall(r'data-filter-title="([^"]*)"', page)
    assert titles[:4] == ["state", "health", "tag", "More filters"]
    assert "owner" in titles[4:]


def inputs(page):
    """Return what the filter form's text, date and time inputs would submit."""
    form = page.text.split('class="dc-list-filters"')[1].split("</form>")[0]
    found = re.findall(r'<input type="(?:text|date|time)" name="(\w+)"(?: value="([^"]*)")?', form)
    return {name: html.unescape(value) for name, value in found}


def test_picked_period_and_name_lead_to_the_parameters_of_exports_and_actions(admin_client):
    stock = make_schedule("stock", name="Night stock")
    times = [datetime(2026, 3, 1, hour, tzinfo=UTC) for hour in (17, 19, 21)]
    runs = [make_past_run(stock, "failed", due_at=at) for at in times]
    typed = {"schedule": "night STOCK", "since_date": "2026-03-02", "since_time": "01:00"}
    typed |= {"until_date": "2026-03-02", "until_time": "03:00", "q": ""}

    query = admin_client.get("/cron/runs/", typed)["Location"]

    assert query == f"?since=2026-03-02T01%3A00&until=2026-03-02T03%3A00&schedule_id={stock.pk}"
    assert admin_client.get(f"/cron/runs/{query}").context["page"].rows == [runs[1]]
    retry = admin_client.get(reverse("distcron:retry_matching") + query)
    assert (retry.context["subject"], "Night stock" in retry.text) == ("1 run", True)


@pytest.mark.parametrize(
    "until", ["2026-03-02", "2026-03-02T00:00:30", "2026-03-02T03:00+02:00", "2026-03-02 03:00"]
)
def test_period_survives_submitting_the_form_again(admin_client, until):
    page = admin_client.get("/cron/runs/", {"until": until})
    assert page.status_code == 200
    query = admin_client.get("/cron/runs/", inputs(page))["Location"]
    assert query == f"?{urlencode({'until': until})}"


def test_time_without_a_date_is_kept_and_refused(admin_client):
    page = admin_client.get("/cron/audit/?since_date=&since_time=01:00&until_date=", follow=True)
    assert (inputs(page)["since_time"], "Enter a date" in page.text) == ("01:00", True)


@pytest.mark.parametrize(
    ("name", "has_id"), [("<b>Shop #1", False), ("Twin", True), ("other", True), ("2026", True)]
)
def test_schedule_is_shown_by_a_name_that_leads_back_to_it(admin_client, name, has_id):
    make_schedule("other", name="Twin")
    pk = make_schedule("own", name=name).pk
    shown = f"{name} (ID {pk})" if has_id else name

    page = admin_client.get("/cron/runs/", {"schedule_id": pk})

    assert inputs(page)["schedule"] == shown
    assert f"Schedule: <bdi>{html.escape(shown)}</bdi>" in page.text
    assert f'<option value="{html.escape(shown)}"' in page.text
    assert "schedule_id" not in inputs(page)
    assert admin_client.get("/cron/runs/", inputs(page))["Location"] == f"?schedule_id={pk}"


def test_deleted_schedule_is_named_by_its_runs(admin_client):
    pk = make_past_run(make_schedule(name="Gone")).schedule_id
    Schedule.objects.all().delete()
    assert inputs(admin_client.get(f"/cron/runs/?schedule={pk}"))["schedule"] == f"Gone (ID {pk})"


@pytest.mark.parametrize("name", ["runs", "calendar", "notifications"])
def test_shared_name_offers_each_schedule(admin_client, name):
    ids = [str(make_schedule(key, name="Twin").pk) for key in ("eu", "us")]
    page = admin_client.get(f"/cron/{name}/?schedule=Twin")
    assert re.findall(r'href="\?schedule(?:_id)?=(\d+)"', page.text) == ids


def test_viewer_of_runs_sees_only_the_names_on_runs(client):
    pk = make_past_run(make_schedule(name="Old name")).schedule_id
    Schedule.objects.update(name="Secret merger")
    client.force_login(make_user("view_run"))
    page = client.get("/cron/runs/", {"schedule_id": pk})
    assert inputs(page)["schedule"] == f"Old name (ID {pk})"
    assert "merger" not in page.text + client.get("/cron/runs/?schedule=Secret").text


def test_admin_names_the_schedule_of_the_listed_runs(admin_client):
    pk = make_past_run(make_schedule(name="Stock")).schedule_id
    assert "Schedule: Stock" in admin_client.get(f"{ADMIN}/run/?schedule__id__exact={pk}").text


@pytest.mark.parametrize("url", ["/cron/runs/?q=INV-7", "/cron/runs/?q=stock", f"{ADMIN}/run/?q=7"])
def test_run_search_says_that_output_is_not_searched(admin_client, url):
    make_past_run(make_schedule("stock"))
    assert "Output is not searched" in admin_client.get(url).text


@pytest.mark.parametrize("name", ["runs", "calendar", "notifications"])
def test_a_very_long_schedule_name_is_refused(admin_client, name):
    assert admin_client.get(f"/cron/{name}/", {"schedule": "x" * 60_000}).status_code == 400
