"""Who hears of a node that cannot start, and what the sender keeps between its runs."""

import io
import json
import os
import shutil
from datetime import timedelta

import pytest
from django.db import OperationalError, connection

from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.management.parent import alert_sender
from distcron_app.management.parent.plan import ParentLog
from distcron_app.models import Schedule
from distcron_app.notifications.node_alerts import find_audiences
from distcron_app.operations.maintenance import begin_maintenance, end_maintenance
from distcron_app.platforms.origin import Invocation
from tests.factories import make_run, make_schedule

pytestmark = pytest.mark.django_db


@pytest.fixture
def start_parent(request, settings, tmp_path, monkeypatch, mailoutbox):
    """Each parent is a function that sends an error or the recovery, and returns the recipients."""
    settings.DISTCRON = {**settings.DISTCRON, "LOCK_DIRECTORY": str(tmp_path / "locks")}
    # It would change the connections of all later tests.
    monkeypatch.setattr(alert_sender, "limit_connections", lambda: None)

    def start():
        log = ParentLog(messages={}, as_json=True, node_name="web")
        plan = alert_sender.plan_alarm(get_config(), Invocation(["python"], {}), log)
        request.addfinalizer(lambda: os.close(plan.state_file))

        def send(error=None, **fields):
            failure = error and {"error": error, "code": 1, "since": "2090-01-01T00:00:00Z"}
            fields = {**plan.request, "failure": failure, "state_file": plan.state_file, **fields}
            text = json.dumps({"audiences": [], **fields})
            monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
            mailoutbox.clear()
            alert_sender.send_from_project()
            return sorted(message.to[0].partition("@")[0] for message in mailoutbox)

        return send

    return start


def make_with_recipient(key, hours=-1, **values):
    schedule = make_schedule(key, notify=f"{key}@example.com")
    at = None if hours is None else utc_now() + timedelta(hours=hours)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=at, **values)
    return schedule


@pytest.mark.every_database
def test_it_tells_those_who_would_have_heard_of_a_failed_run(start_parent):
    past = utc_now() - timedelta(minutes=1)
    make_with_recipient("due")
    make_with_recipient("terse", notify_on="failed")
    make_with_recipient("resumed", None, state="paused", paused_until=past)
    make_run(
        make_with_recipient("queued", 1),
        "queued",
        trigger="timetable",
        scheduled_at=past,
        due_at=past,
    )
    make_run(make_with_recipient("manual", 1), "queued", trigger="manual", due_at=past)
    make_with_recipient("later", 1)
    make_with_recipient("paused", None, state="paused")
    make_with_recipient("uninterested", notify_on="late")
    make_with_recipient("unserved", queue="reports")
    make_with_recipient("elsewhere", environments="staging")

    send = start_parent()
    assert send("boom", queues=["default"]) == ["due", "queued", "resumed", "terse"]
    Schedule.objects.filter(key="due").delete()
    assert send() == ["due", "queued", "resumed"]


def test_without_the_database_it_uses_the_list_of_the_parent(start_parent):
    def refuse(*_arguments):
        raise OperationalError("refused")

    with connection.execute_wrapper(refuse):
        assert start_parent()("boom", audiences=[[0, "siti@example.com", ""]]) == ["siti"]


def test_the_next_command_sends_the_recovery_after_a_cleanup_of_temporary_files(start_parent):
    make_with_recipient("due")
    send = start_parent()
    shutil.rmtree(get_config().lock_path)
    assert send("boom") == ["due"]
    assert start_parent()() == ["due"]
    assert start_parent()() == []


def test_a_webhook_url_in_the_error_is_masked(start_parent, settings, mailoutbox):
    path = "/services/Zq81LmXw02PvTr55"
    url = f"https://hooks.example.com{path}"
    settings.DISTCRON = {**settings.DISTCRON, "NOTIFY_CHANNELS": {"unused": {"webhook": url}}}
    make_with_recipient("due")
    start_parent()(f"cannot reach {url}, too many retries for {path}")
    assert "cannot reach" in mailoutbox[0].body
    assert "Zq81" not in mailoutbox[0].body


def test_it_tells_of_a_run_that_the_next_node_has_already_skipped(start_parent):
    since = utc_now() - timedelta(minutes=2)
    for key, seconds in (("missed", 10), ("earlier", -3600)):
        at = since + timedelta(seconds=seconds)
        values = {"trigger": "timetable", "reason": "misfire", "scheduled_at": at, "due_at": at}
        make_run(make_with_recipient(key, 1), "skipped", **values)
    failure = {"error": "hung", "code": 137, "since": since.isoformat()}
    assert start_parent()(failure=failure) == ["missed"]


def test_a_schedules_recipients_hear_only_once_maintenance_has_ended(start_parent):
    make_with_recipient("due")
    send = start_parent()
    begin_maintenance(reason="deploy", actor="tests", via="cli")
    assert send("boom") == []
    assert len(find_audiences(())) == 1
    end_maintenance(actor="tests", via="cli")
    assert send("boom") == ["due"]
