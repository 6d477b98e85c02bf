"""The shared action definitions, and the dashboard's delete and test alert pages."""

import pytest
from django.contrib.messages import get_messages

from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.notifications.sending import NotSent
from distcron_app.operations import actions
from tests.factories import make_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

BY = {"actor": "siti", "via": "cli"}
RESTRICTED = {"job": "tests.call_api", "arguments": {"api_key": "secret"}}
KEY = {"idempotency_key": "0123456789"}
TEST_ALERT = "/cron/notifications/test/"


def test_catching_up_needs_the_backfill_and_job_permissions():
    batch = [make_schedule(**RESTRICTED)]
    pauser = make_user("distcron.pause_schedule")
    backfiller = make_user("distcron.pause_schedule", "distcron.backfill_schedule")

    for user, missing in ((pauser, "distcron.backfill_schedule"), (backfiller, "auth.view_group")):
        with pytest.raises(actions.MissingPermission) as raised:
            actions.RESUME.perform(batch, missed="all", user=user, **BY)
        assert raised.value.permission == missing


def test_the_permission_check_does_not_exhaust_an_iterator(admin_user):
    schedule = make_schedule(state="paused")

    assert actions.RESUME.perform(iter([schedule]), user=admin_user, **BY).changed == (schedule,)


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
        raise NotSent("550 no such mailbox")

    monkeypatch.setattr("distcron_app.notifications.sending.send", reject)
    url = f"{TEST_ALERT}?schedule={make_schedule(notify='ops@example.com').pk}"

    response = admin_client.post(url, KEY | {"recipient": "ops@example.com"})

    (message,) = get_messages(response.wsgi_request)
    assert message.level_tag == "error"
    assert "550 no such mailbox" in message.message
