"""The admin's pages of a run, an attempt and a node, in a project without the dashboard."""

import re
from datetime import timedelta

import pytest
from django.contrib import admin
from django.contrib.admin.sites import all_sites
from django.urls import path

from distcron_app.database.instants import database_now
from distcron_app.models import Attempt, Node, Run, RunOutput, Schedule, ended_attempt
from tests.factories import make_node, make_run, make_user

pytestmark = [pytest.mark.django_db, pytest.mark.urls(__name__)]

site = admin.AdminSite(name="ops")
for model in (Attempt, Node, Run, Schedule):
    site.register(model, type(admin.site.get_model_admin(model)))  # type: ignore[arg-type]
# Otherwise the system checks of other tests would include this site.
all_sites.discard(site)

urlpatterns = [path("ops/", site.urls)]


def retried_run(state="failed", **values):
    """Return a run in its second attempt, and its first attempt."""
    started_at = database_now() - timedelta(minutes=1)
    run = make_run(state=state, node=make_node(), attempt=2, started_at=started_at, **values)
    attempt = ended_attempt(run, Run.Reason.ERROR, started_at, "OSError: at first")
    attempt.number, attempt.fencing_token = 1, 987654
    attempt.output, attempt.traceback = "private output 1", "private traceback 1"
    attempt.save()
    RunOutput.objects.update_or_create(
        run=run, defaults={"output": "private output 2", "traceback": "private traceback 2"}
    )
    return run, attempt


def page_of(client, row):
    response = client.get(f"/ops/distcron/{row._meta.model_name}/{row.pk}/change/")
    assert response.status_code == 200
    return response.text


@pytest.mark.parametrize("more", [[], ["view_attempt"], ["change_attempt"]])
def test_a_run_lists_its_earlier_attempts_only_to_their_viewers(client, more):
    run, _attempt = retried_run(fencing_token=987655)
    client.force_login(make_user("view_run", "view_output", *more))

    page = page_of(client, run)

    for text in ("OSError: at first", "private output 1", "private traceback 1", "987654"):
        assert (text in page) == bool(more), text
    assert "private output 2" in page


@pytest.mark.parametrize("more", [[], ["view_output"]])
def test_output_and_tracebacks_need_view_output(client, more):
    rows = retried_run()
    client.force_login(make_user("view_run", "view_attempt", *more))

    for row in rows:
        page = page_of(client, row)
        assert ["private output" in page, "private traceback" in page] == [bool(more)] * 2


@pytest.mark.parametrize("state", Run.State.values)
def test_no_link_leads_to_the_missing_dashboard(admin_client, state):
    run, attempt = retried_run(state, details={Run.LOGGED_ERRORS: 1})

    for row in (run, attempt, run.node):
        for link in re.findall(r'href="(/ops/[^"]*)"', page_of(admin_client, row)):
            assert "dashboard" not in link
