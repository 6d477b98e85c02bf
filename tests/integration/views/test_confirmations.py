"""A confirmation page carries what it showed to its POST, in the dashboard and in the admin."""

import html
import re

import pytest
from django.urls import reverse

from distcron_app.models import Run, Schedule
from distcron_app.views.actions.flow import Confirmation
from tests.factories import make_run, make_schedule

pytestmark = pytest.mark.django_db


def hidden_fields(page):
    found = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page.text)
    return {name: html.unescape(value) for name, value in found}


def shown_in(page):
    """Return the ``shown`` of a view that handles the request of this response."""
    flow = Confirmation()
    flow.setup(page.wsgi_request)
    return flow.shown


@pytest.mark.parametrize(
    "url",
    [
        "/cron/schedules/{}/pause/",
        "/cron/schedules/chosen/pause/?id={}",
        "/admin/distcron/schedule/act/pause/?ids={}",
    ],
)
def test_a_post_has_the_state_that_its_page_showed(admin_client, url):
    schedule = make_schedule()
    url = url.format(schedule.pk)
    fields = hidden_fields(admin_client.get(url))
    Schedule.objects.update(version=schedule.version + 1)

    again = admin_client.post(url, fields)  # without the required reason

    assert shown_in(again) == {f"schedule {schedule.pk}": f"active {schedule.version}"}
    done = admin_client.post(url, hidden_fields(again) | {"reason": "Test"})
    assert shown_in(done) == {f"schedule {schedule.pk}": f"active {schedule.version + 1}"}
    assert Schedule.objects.get().state == "paused"


def test_a_page_for_a_run_names_its_attempt(admin_client):
    run = make_run(state="failed", attempt=2)
    url = reverse("distcron:run_again", args=[run.pk])
    done = admin_client.post(url, hidden_fields(admin_client.get(url)))
    assert shown_in(done) == {f"run {run.pk}": "failed 2"}
    assert Run.objects.get().state == "queued"


@pytest.mark.parametrize(("sent", "shown"), [({}, None), ({"shown": "damaged"}, {})])
def test_a_missing_value_differs_from_a_damaged_one(admin_client, sent, shown):
    url = reverse("distcron:pause", args=[make_schedule().pk])
    assert shown_in(admin_client.post(url, sent)) == shown
