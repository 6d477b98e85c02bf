"""Explanations name maintenance mode, while it is on and for the runs missed during it."""

from datetime import timedelta

import pytest

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Maintenance, Schedule
from distcron_app.operations.maintenance import begin_maintenance, end_maintenance
from distcron_app.operations.tokens import create_token
from distcron_app.queries.time_explanations.explain import explain_time
from tests.factories import make_node, make_run, make_schedule, make_user
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

AUTHOR = {"actor": "siti", "via": "cli"}
HOUR = timedelta(hours=1)
CREDIT = "Turned on by siti: “new disks”."


@pytest.fixture
def hour():
    return database_now().replace(minute=0, second=0, microsecond=0)


@pytest.fixture
def schedule(hour):
    make_node(started_at=hour - 20 * HOUR)
    schedule = make_schedule("close", cron="0 * * * *", misfire="skip")
    earlier = hour - 20 * HOUR
    Schedule.objects.all()._write(created_at=earlier, planned_from=earlier, next_run_at=hour)
    return Schedule.objects.get(pk=schedule.pk)


def past_maintenance(since, until, *, has_expired=False):
    begin_maintenance(reason="new disks", **AUTHOR)
    started = AuditEntry.objects.filter(pk=AuditEntry.objects.latest("pk").pk)
    started.update(at=since)
    if has_expired:
        started.update(after={"is_on": True, "until": until.isoformat()})
        Maintenance.objects.update(until=until)
    else:
        end_maintenance(**AUTHOR)
        AuditEntry.objects.filter(pk=AuditEntry.objects.latest("pk").pk).update(at=until)


def missed(schedule, at, reason="misfire"):
    times = {"scheduled_at": at, "due_at": at, "finished_at": at + HOUR}
    return make_run(schedule, "skipped", reason=reason, **times)


def explain(schedule, at):
    return explain_time(schedule, at, now=database_now())


def test_while_it_is_on(schedule, hour):
    begin_maintenance(reason="new disks", until=hour + 3 * HOUR, **AUTHOR)
    due = ctl("explain", "close", "--at", hour.isoformat(), "--json").data
    assert due["code"] == "due_maintenance"
    assert CREDIT in due["text"]
    assert {"maintenance_from", "maintenance_until"} <= due["facts"].keys()
    assert CREDIT in explain(schedule, hour + 2 * HOUR).sentence
    assert CREDIT not in explain(schedule, hour + 3 * HOUR).sentence
    queued = make_run(schedule, "queued", trigger="manual")
    assert CREDIT in ctl("show", str(queued.pk), "--json").data["why"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("has_expired", [False, True])
@pytest.mark.parametrize("reason", ["misfire", "coalesced", "expired"])
def test_only_the_runs_missed_during_it_are_blamed_on_it(schedule, hour, reason, has_expired):
    past_maintenance(hour - 6.5 * HOUR, hour - 5.5 * HOUR, has_expired=has_expired)
    times = [missed(schedule, hour - ago * HOUR, reason).due_at for ago in (8, 6, 5)]
    before, during, after = (explain(schedule, at) for at in times)
    assert [CREDIT in each.sentence for each in (before, during, after)] == [False, True, False]
    assert during.code == f"skipped_{reason}"
    facts = {fact.code: fact.value for fact in during.facts}
    assert facts["maintenance_until"] == hour - 5.5 * HOUR
    assert "Nodes page" not in facts.get("advice", "")


@pytest.mark.tier("ci")
@pytest.mark.parametrize("may_audit", [False, True])
def test_the_user_and_reason_need_the_audit_permission(client, schedule, hour, may_audit):
    past_maintenance(hour - 6.5 * HOUR, hour - 5.5 * HOUR)
    run = missed(schedule, hour - 6 * HOUR)
    user = make_user("view_schedule", "view_run", *["view_auditentry"] * may_audit)
    client.force_login(user)
    _row, token = create_token(user, "script", **AUTHOR)
    api = client.get(f"/cron/api/runs/{run.pk}", headers={"Authorization": f"Bearer {token}"})
    page = client.get("/cron/explain/", {"schedule": "close", "at": run.due_at.isoformat()})
    for text in (client.get(run.get_absolute_url()).text, page.text, api.json()["why"]):
        assert "maintenance mode was on" in text
        assert ("siti" in text, "new disks" in text) == (may_audit, may_audit)
