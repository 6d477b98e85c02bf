"""Every page and command shows the same figures, and upcoming dates have their weekday."""

import re
from datetime import UTC, datetime

import pytest
from django.template import Context, Template
from django.utils import translation

from tests.factories import make_node, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


def text_of(response):
    return " ".join(re.sub("<[^>]+>", " ", response.text).split())


@pytest.mark.tier("ci")
def test_runs_that_wait_in_a_worker_do_not_count_as_busy_slots(admin_client):
    make_schedule()
    make_node("full", slots=16, running=47)
    make_node("quiet", slots=16, running=2)
    assert "18 of 32 slots busy" in text_of(admin_client.get("/cron/queue/"))
    assert "14 slots free" in text_of(admin_client.get("/cron/queue/"))
    for page in ("/cron/queue/", "/cron/nodes/", "/admin/distcron/node/"):
        assert "16 of 16" in text_of(admin_client.get(page))
    assert "16/16" in ctl("nodes").out
    assert sorted(node["running"] for node in ctl("nodes", "--json").data["nodes"]) == [2, 16]


@pytest.mark.parametrize(
    ("language", "at", "shown"),
    [
        ("en", datetime(2027, 1, 3, 20, tzinfo=UTC), ">Mon 4 Jan 03:00 WIB<"),
        ("id", datetime(2027, 1, 3, 20, tzinfo=UTC), ">Sen 4 Jan 03:00 WIB<"),
        ("en", datetime(2028, 1, 3, tzinfo=UTC), ">Mon 3 Jan 2028 07:00 WIB<"),
        ("en", datetime(2027, 1, 1, tzinfo=UTC), ">1 Jan 07:00 WIB<"),
    ],
)
def test_upcoming_time_shows_its_local_weekday(language, at, shown):
    template = Template('{% load distcron %}{% instant at "Asia/Jakarta" %}')
    with translation.override(language):
        assert shown in template.render(
            Context({"at": at, "now": datetime(2027, 1, 2, tzinfo=UTC)})
        )
