"""The status tile for a project's admin index."""

import re
from pathlib import Path

import pytest
from django.conf import settings
from django.contrib import admin
from django.http import HttpRequest
from django.template import engines
from django.test import RequestFactory
from django.utils.html import strip_tags

from distcron_app.database.instants import database_now
from tests.factories import make_node, make_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

DOCUMENT = Path(settings.BASE_DIR) / "docs/reference/dashboard.md"


def request(*permissions: str, **values: bool) -> HttpRequest:
    made = RequestFactory().get("/admin/")
    made.user = make_user(*(f"distcron.{each}" for each in permissions), **values)
    return made


def index(asked: HttpRequest) -> str:
    """Return the admin index, rendered with the documented template."""
    found = re.search(r"```html\n(.*?cron_tile.*?)```", DOCUMENT.read_text(), re.DOTALL)
    assert found
    context = admin.site.each_context(asked) | {"app_list": admin.site.get_app_list(asked)}
    return engines["django"].from_string(found[1]).render(context, asked)


def tile(asked: HttpRequest) -> str:
    """Return the tile's text as one line."""
    found = re.search(r'<div class="module distcron-tile">.*?</div>', index(asked), re.DOTALL)
    return " ".join(strip_tags(found[0].replace("<td", " <td")).split()) if found else ""


@pytest.mark.tier("ci")
def test_the_tile_shows_overall_health() -> None:
    asked = request(is_superuser=True)
    shown = tile(asked)
    assert "⚠ No scheduler" in shown and "0 of 0 nodes" in shown
    make_node()
    schedule = make_schedule()
    make_run(schedule=schedule)
    well = "distcron ✔ Healthy 1 of 1 nodes alive Schedules 1 Overdue 0 Failed or lost (24 h) 0"
    assert tile(asked) == well
    make_run(schedule=schedule, state="failed", finished_at=database_now())
    assert tile(asked).startswith("distcron ⚠") and tile(asked).endswith(" 1")


def test_the_tile_shows_and_links_only_permitted_data() -> None:
    make_node()
    assert tile(request("view_schedule")) == ""
    page = index(request("view_dashboard", "view_node"))
    linked = re.findall(r'href="[^"]*/(\w+/)"', page.split("distcron-tile")[1].split("</div>")[0])
    assert linked == ["cron/", "nodes/"]
    page = index(request(is_superuser=True)).split("distcron-tile")[1].split("</div>")[0]
    assert "/schedules/?state=overdue" in page and "/runs/?state=failed&amp;state=lost" in page
