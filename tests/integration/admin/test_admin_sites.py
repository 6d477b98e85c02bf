"""Links stay within an admin site that has a custom name and path."""

import re
from typing import Any

import pytest
from django.contrib import admin
from django.contrib.admin.sites import all_sites
from django.test import Client
from django.test.utils import override_script_prefix
from django.urls import include, path

from distcron_app.admin.schedule_actions import ADMIN_ACTIONS
from distcron_app.models import Schedule
from tests.factories import make_node, make_run, make_schedule, make_user

pytestmark = [pytest.mark.django_db, pytest.mark.urls(__name__)]

ops = admin.AdminSite(name="ops")
for model, options in admin.site._registry.items():
    ops.register(model, type(options))  # type: ignore[type-var]
# Otherwise the system checks of other tests would include this site.
all_sites.discard(ops)

urlpatterns = [
    path("admin/", admin.site.urls),
    path("ops/", ops.urls),
    path("cron/", include("distcron_app.urls")),
    path("i18n/", include("django.conf.urls.i18n")),
]


@pytest.fixture
def schedule() -> Schedule:
    schedule = make_schedule()
    make_run(schedule=schedule, state="failed", node=make_node())
    return schedule


def pages(schedule: Schedule) -> list[str]:
    of_schedule = "distcron/schedule"
    return [
        f"{of_schedule}/",
        f"{of_schedule}/{schedule.pk}/change/",
        f"{of_schedule}/{schedule.pk}/history/",
        *(f"{of_schedule}/act/{verb}/?ids={schedule.pk}" for verb in ADMIN_ACTIONS),
        "distcron/run/",
        f"distcron/run/{schedule.runs.get().pk}/change/",
        "distcron/node/",
        "distcron/auditentry/",
        "distcron/calendar/",
    ]


def links(page: Any) -> set[str]:
    found = re.findall(r'(?:href|action|formaction|data-[\w-]+)="(/[^"]*)"', page.text)
    return {link for link in found if "/static/" not in link}


@pytest.mark.tier("ci")
def test_links_stay_within_a_custom_admin_site(schedule: Schedule) -> None:
    client = Client()
    client.force_login(make_user(is_superuser=True))
    for address in pages(schedule):
        page = client.get(f"/ops/{address}")
        assert page.status_code == 200, address
        assert {link for link in links(page) if link.startswith("/admin/")} == set(), address
    sent = {"ids": schedule.pk, "idempotency_key": "a-key-of-it", "confirm": "yes", "reason": "r"}
    answer = client.post("/ops/distcron/schedule/act/pause/", sent)
    assert answer.headers["Location"] == f"/ops/distcron/schedule/{schedule.pk}/change/"


# A real request handler does this, but the test client does not.
@pytest.mark.tier("ci")
@override_script_prefix("/tools/shop/")
def test_every_link_keeps_the_path_that_the_project_is_mounted_at(schedule: Schedule) -> None:
    client = Client(SCRIPT_NAME="/tools/shop")
    client.force_login(make_user(is_superuser=True))
    for address in pages(schedule):
        page = client.get(f"/admin/{address}")
        assert page.status_code == 200, address
        assert {link for link in links(page) if not link.startswith("/tools/shop")} == set()
