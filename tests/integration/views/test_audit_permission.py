"""Every page that shows a part of an audit entry requires view_auditentry."""

from datetime import timedelta

import pytest
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.models import AuditEntry, Calendar, Schedule
from tests.factories import make_node, make_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

ACTOR = "audited-user"


@pytest.fixture(params=[True, False], ids=["allowed", "denied"])
def allowed(request, client):
    names = ["view_schedule", "change_schedule", "view_run", "view_calendar", "view_node"]
    names += ["view_auditentry"] * request.param
    client.force_login(make_user(*(f"distcron.{name}" for name in names)))
    return request.param


def record(target, verb="change", **values):
    return audit.record(actor=ACTOR, via="cli", verb=verb, target=target, **values)


@pytest.mark.tier("ci")
def test_admin_history_and_its_link(client, allowed):
    for row in (make_schedule(), make_run(), make_node(), Calendar.objects.create(name="Holidays")):
        record(row)
        prefix = f"admin:distcron_{row._meta.model_name}"
        url = reverse(f"{prefix}_history", args=[row.pk])
        response = client.get(url)
        assert (response.status_code, ACTOR in response.text) == (200 if allowed else 403, allowed)
        assert (url in client.get(reverse(f"{prefix}_change", args=[row.pk])).text) is allowed


@pytest.mark.tier("ci")
def test_schedule_page_and_revert_page(client, allowed):
    schedule = make_schedule()
    entry = record(schedule, before={"cron": "0 1 * * *"}, after={"cron": schedule.cron})
    for url in (
        schedule.get_absolute_url(),
        reverse("distcron:revert", args=[schedule.pk, entry.pk]),
    ):
        assert (ACTOR in client.get(url).text) is allowed


@pytest.mark.parametrize(
    ("verb", "after", "days_ago"),
    [("change", {"cron": "30 2 * * *"}, 1), ("pause", {"state": "paused"}, 9)],
)
def test_explain_page(client, allowed, verb, after, days_ago):
    now, schedule = database_now(), make_schedule()
    Schedule.objects.update(created_at=now - timedelta(days=20))
    record(schedule, verb, before={}, after=after)
    AuditEntry.objects.update(at=now - timedelta(days=days_ago))
    query = {"schedule": schedule.key, "at": f"{now - timedelta(days=5):%Y-%m-%d}T02:30"}
    response = client.get(reverse("distcron:explain"), query)
    assert (response.status_code, ACTOR in response.text) == (200, allowed)
