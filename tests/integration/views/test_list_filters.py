"""Lists name the filters that are set, and each can be removed."""

from __future__ import annotations

import html
import re

import pytest

from tests.factories import make_schedule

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


@pytest.mark.parametrize(("since", "is_open"), [("2090-01-01", False), ("never", True)])
def test_folded_filters_open_only_for_a_mistake(admin_client, since, is_open):
    page = admin_client.get("/cron/runs/", {"since": since}).text
    assert ('class="dc-more-filters" open' in page) is is_open


def test_admin_folds_all_but_the_main_and_the_set_filters(admin_client):
    make_schedule(tags="billing", owner="ops")
    page = admin_client.get(f"{ADMIN}/schedule/?tag=billing").text
    titles = re.findall(r'data-filter-title="([^"]*)"', page)
    assert titles[:4] == ["state", "health", "tag", "More filters"]
    assert "owner" in titles[4:]
