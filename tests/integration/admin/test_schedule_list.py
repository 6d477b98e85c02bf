"""The columns of the admin's schedule list, and what a subclass can change."""

import re
from datetime import timedelta

import pytest
from django.contrib import admin
from django.utils.html import strip_tags

from distcron_app import schedules
from distcron_app.admin import ScheduleAdmin, display
from distcron_app.models import Schedule
from distcron_app.queries.scheduling.schedules import next_effective_run
from tests.factories import make_past_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

LIST = "/admin/distcron/schedule/"


def cell(page, column):
    found = re.search(rf'class="field-{column}_listed"[^>]*>(.*?)</t[dh]>', page.text, re.DOTALL)
    return " ".join(strip_tags(found[1]).split())


def render(rf, user, query="", **options):
    request = rf.get(LIST + query)
    request.user = user
    model_admin = type("OwnAdmin", (ScheduleAdmin,), options)(Schedule, admin.site)
    return model_admin.changelist_view(request).render()


@pytest.mark.parametrize(
    ("zone", "note", "time"), [("Asia/Jakarta", "", "02:30"), ("UTC", " · UTC", "02:30 UTC")]
)
def test_the_zone_is_named_only_if_it_differs(admin_client, settings, zone, note, time):
    settings.TIME_ZONE = "Asia/Jakarta"
    make_schedule("close", timezone=zone)
    page = admin_client.get(LIST)
    assert cell(page, "name") == f"Close At 02:30 every day{note}"
    assert f" {time} in " in cell(page, "next_run")
    assert f"At 02:30 every day{note}  " in ctl("list").out


def test_a_timed_pause_shows_its_reason_and_the_run_after_it(admin_client):
    make_schedule("close")
    paused = schedules.pause("close", reason="<b>Audit", until=timedelta(days=3))
    time = display.local_time(next_effective_run(paused), display.display_zone(paused))
    expected = f"paused &lt;b&gt;Audit {time.removesuffix(' WIB')}"
    assert cell(admin_client.get(LIST), "next_run").startswith(expected)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("states", "expected"),
    [
        (["failed"], "failed 5 min ago"),
        (["failed", "failed"], "failed \N{MULTIPLICATION SIGN}2 5 min ago"),
        (["failed", "cancelled"], "cancelled failing"),
        (["succeeded", "running"], "succeeded running"),
    ],
)
def test_the_last_outcome_is_said_once(admin_client, states, expected):
    schedule = make_schedule()
    for state in states:
        make_past_run(schedule, state)
    assert cell(admin_client.get(LIST), "last_run") == expected


def test_a_subclass_can_add_the_state_and_the_recent_runs(rf, admin_user):
    make_past_run(make_schedule("close"), "failed")
    make_schedule("calm")
    names = ("name", "state", "runs", "last_run", "next_run", "actions")
    page = render(rf, admin_user, "?o=3", list_display=[f"{name}_listed" for name in names])
    assert [each.key for each in page.context_data["cl"].result_list] == ["close", "calm"]
    assert re.fullmatch("active ?failed", cell(page, "state"))
    assert "1 failed in 24 h" in cell(page, "runs")
    assert "column-runs_listed sorted" in page.text


def test_a_subclass_can_search_other_fields(rf, admin_user):
    wanted = make_schedule(queue="mail")
    make_schedule("mail")
    page = render(rf, admin_user, "?q=mail", search_fields=["queue"])
    assert list(page.context_data["cl"].result_list) == [wanted]


def test_a_tag_for_each_customer_does_not_crowd_out_the_shared_tags(admin_client):
    for number in range(60):
        make_schedule(tags=f"customer-{number} {'weekly' if number % 2 else ''}".strip())
    page = admin_client.get(LIST, {"tag": "customer-7"})
    offered = page.text.partition('data-filter-title="tag"')[2].partition("</details>")[0]
    assert re.findall(r'href="\?tag=([\w-]+)"', offered) == ["customer-7", "weekly"]
