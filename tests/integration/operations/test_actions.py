"""The shared action definitions, and the dashboard's delete and test alert pages."""

from __future__ import annotations

import inspect

import pytest
from django.contrib.messages import get_messages

from distcron_app import notifications
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations import actions
from tests.factories import make_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

ALL = [action for action in vars(actions).values() if isinstance(action, actions.Action)]
RESTRICTED = {"job": "tests.call_api", "arguments": {"api_key": "secret"}}
KEY = {"idempotency_key": "0123456789"}
TEST_ALERT = "/cron/notifications/test/"


def perform(action, **given):
    """Perform an action with None for each required argument that is not given."""
    parameters = inspect.signature(action.operation).parameters.values()
    required = [p.name for p in parameters if p.default is p.empty and p.kind != p.VAR_KEYWORD]
    return action.perform(**dict.fromkeys(required) | {"actor": "siti", "via": "cli"} | given)


def test_every_action_checks_its_permission():
    user = make_user()
    for action in ALL:
        with pytest.raises(actions.MissingPermission) as raised:
            perform(action, user=user)
        assert raised.value.permission == action.permission


@pytest.mark.parametrize(
    ("name", "parameter"),
    [
        ("RUN_NOW", "schedule"),
        ("BACKFILL", "schedule"),
        ("DUPLICATE", "schedule"),
        ("REPLAN", "schedules"),
        ("RETRY_RUN", "run"),
        ("RETRY_RUNS", "runs"),
    ],
)
def test_an_action_that_can_start_a_job_needs_the_jobs_permission(name, parameter):
    action = getattr(actions, name)
    schedule = make_schedule(**RESTRICTED)
    run = make_run(schedule=schedule, state="failed")
    # In a batch, the restricted job is not the first.
    targets = {
        "schedule": schedule,
        "schedules": [make_schedule(), schedule],
        "run": run,
        "runs": [make_run(state="failed"), run],
    }

    with pytest.raises(actions.MissingPermission) as raised:
        perform(action, user=make_user(action.permission), **{parameter: targets[parameter]})

    assert raised.value.permission == "auth.view_group"


def test_required_reasons_are_enforced_without_a_form():
    for action in (action for action in ALL if action.requires_reason):
        with pytest.raises(actions.InvalidInput) as raised:
            perform(action, reason=" ")
        assert raised.value.field == "reason"


def test_catching_up_needs_the_backfill_and_job_permissions():
    batch = [make_schedule(**RESTRICTED)]
    pauser = make_user("distcron.pause_schedule")
    backfiller = make_user("distcron.pause_schedule", "distcron.backfill_schedule")

    assert actions.RESUME.allows(pauser, batch)
    for user, missing in ((pauser, "distcron.backfill_schedule"), (backfiller, "auth.view_group")):
        with pytest.raises(actions.MissingPermission) as raised:
            perform(actions.RESUME, schedules=batch, missed="all", user=user)
        assert raised.value.permission == missing


def test_the_permission_check_does_not_exhaust_an_iterator(admin_user):
    run = make_run(state="failed")

    assert perform(actions.RETRY_RUNS, runs=iter([run]), user=admin_user).queued == (run,)


def test_deleting_from_the_dashboard_needs_permission_and_a_reason(client):
    run = make_run()
    url = f"/cron/schedules/{run.schedule_id}/delete/"
    client.force_login(make_user("distcron.change_schedule"))
    assert client.post(url, KEY | {"reason": "obsolete"}).status_code == 403

    client.force_login(make_user("distcron.delete_schedule"))
    assert client.post(url, KEY).status_code == 400
    assert client.post(url, KEY | {"reason": "obsolete"}).url == "/cron/schedules/"

    assert not Schedule.objects.exists()
    assert Run.objects.get() == run
    assert AuditEntry.objects.values_list("verb", "via").get() == ("delete", "dashboard")


def test_a_schedule_defined_in_code_is_not_deleted(admin_client):
    url = f"/cron/schedules/{make_schedule(defined_in='shop.jobs').pk}/delete/"

    assert not admin_client.get(url).context["is_possible"]
    admin_client.post(url, KEY | {"reason": "obsolete"})

    assert Schedule.objects.exists()


def test_a_test_alert_is_sent_and_audited_once(admin_client, settings, mailoutbox):
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "NOTIFY": ["ops@example.com"]}

    for _ in range(2):
        response = admin_client.post(TEST_ALERT, KEY | {"recipient": "ops@example.com"})
        assert response.status_code == 302

    assert [mail.to for mail in mailoutbox] == [["ops@example.com"]]
    assert AuditEntry.objects.get(verb="test_alert").after == {"recipients": ["ops@example.com"]}
    assert "ops@example.com" in admin_client.get("/cron/audit/").text
    assert admin_client.get("/admin/distcron/auditentry/").status_code == 200


def test_a_test_alert_only_goes_to_configured_recipients(admin_client, mailoutbox):
    url = f"{TEST_ALERT}?schedule={make_schedule(notify='ops@example.com').pk}"

    assert not admin_client.get(TEST_ALERT).context["is_possible"]
    assert admin_client.get(f"{TEST_ALERT}?schedule=x").status_code == 404
    assert admin_client.post(url, KEY | {"recipient": "other@example.com"}).status_code == 400
    assert mailoutbox == []


def test_a_failed_test_alert_shows_the_error(admin_client, monkeypatch):
    def reject(*args):
        raise notifications.NotSent("550 no such mailbox")

    monkeypatch.setattr(notifications, "send", reject)
    url = f"{TEST_ALERT}?schedule={make_schedule(notify='ops@example.com').pk}"

    response = admin_client.post(url, KEY | {"recipient": "ops@example.com"})

    (message,) = get_messages(response.wsgi_request)
    assert message.level_tag == "error"
    assert "550 no such mailbox" in message.message
