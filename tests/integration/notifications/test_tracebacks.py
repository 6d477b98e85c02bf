"""Failure emails include the traceback and output only for users who may view output."""

import pytest
from django.contrib.auth.models import User
from django.core import mail
from django.core.management import CommandError

from distcron_app import job, lifecycle
from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.models import Notification, Run, RunOutput, Schedule
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.scanner import scan
from distcron_app.notifications.tracebacks import (
    MAX_OUTPUT_LENGTH,
    MAX_TRACEBACK_LENGTH,
    MAX_TRACEBACKS,
)
from distcron_app.workers.attempts.runner import Assignment, execute
from distcron_app.workers.output.capture import write
from tests.factories import make_node, make_user
from tests.integration.lifecycle.fixtures import report, started_run
from tests.integration.manual_retries import queue_retry

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

ADDRESS = "siti@example.com"
FRAME = "in reject_login"
VIEW_OUTPUT = "distcron.view_output"


@job(name="tests.reject_login")
def reject_login(password: str) -> None:
    raise PermissionError(password)


@job(name="tests.load_prices")
def load_prices(password: str, ending: str) -> None:
    write("first line" + "." * MAX_OUTPUT_LENGTH)
    write(f"\x1b[31mThe feed refused {password}\x07\n")
    raise {"exit": SystemExit(1), "command": CommandError(), "bug": KeyError()}[ending]


@pytest.fixture(autouse=True)
def _channel(settings):
    channels = {"ops": {"mail": [ADDRESS, "list@example.com"]}}
    settings.DISTCRON = {**settings.DISTCRON, "NOTIFY_CHANNELS": channels, "NOTIFY": ["ops"]}


def fail_run(traceback: str = FRAME, fingerprint: str = "") -> int:
    run = started_run(make_node())
    error = {"reason": "error", "traceback": traceback, "fingerprint": fingerprint}
    lifecycle.finish([report(run, "failed", **error)])
    return run.run_id


def send_emails() -> dict[str, str]:
    scan(get_config())
    deliver(get_config())
    return {email.to[0]: str(email.body) for email in mail.outbox}


def test_only_the_permitted_address_gets_the_masked_traceback():
    make_user(VIEW_OUTPUT, email=ADDRESS.title())
    arguments = {"password": "hunter22"}
    attempt = Assignment(1, 1, "login", "tests.reject_login", arguments, utc_now(), 1, 1)
    fail_run(execute(attempt, context=attempt.context(), output_limit_bytes=100).traceback)
    emails = send_emails()
    assert FRAME in emails[ADDRESS]
    assert f"PermissionError: {MASK}" in emails[ADDRESS]
    assert "hunter22" not in emails[ADDRESS]
    assert FRAME not in emails["list@example.com"]
    assert FRAME not in str(Notification.objects.get().facts)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("permission", "values"),
    [
        ("distcron.change_schedule", {}),
        (VIEW_OUTPUT, {"is_active": False}),
        (VIEW_OUTPUT, {"email": "siti@exämple.com"}),
    ],
    ids=["no permission", "inactive", "lookalike address"],
)
def test_other_recipients_get_no_traceback(permission, values):
    make_user(permission, **{"email": ADDRESS} | values)
    fail_run()
    assert FRAME not in send_emails()[ADDRESS]


def test_a_retry_before_delivery_does_not_replace_the_traceback():
    make_user(VIEW_OUTPUT, email=ADDRESS)
    run_id, node = fail_run(), make_node()
    scan(get_config())
    queue_retry(run_id)
    assert lifecycle.start(lifecycle.claim_queued({run_id: "token"}, node.pk).runs, node.pk)
    RunOutput.objects.create(run_id=run_id, traceback="second attempt")
    assert send_emails()[ADDRESS].endswith(FRAME)


def test_number_and_length_are_limited():
    make_user(VIEW_OUTPUT, email=ADDRESS)
    for number in range(MAX_TRACEBACKS + 1):
        fail_run("outermost" + "x" * MAX_TRACEBACK_LENGTH + FRAME, f"Error{number}")
    body = send_emails()[ADDRESS]
    assert body.count(FRAME) == MAX_TRACEBACKS
    assert "outermost" not in body


def test_a_summarized_outage_has_one_traceback():
    make_user(VIEW_OUTPUT, email=ADDRESS)
    for _ in range(4):
        fail_run()
    assert send_emails()[ADDRESS].count(FRAME) == 1


def test_the_alert_is_sent_if_the_permission_check_fails(monkeypatch):
    make_user(VIEW_OUTPUT, email=ADDRESS)
    monkeypatch.setattr(User, "has_perm", lambda *args: 1 / 0)
    fail_run()
    assert FRAME not in send_emails()[ADDRESS]


@pytest.mark.parametrize(
    ("ending", "is_retried", "is_shown"),
    [("exit", False, True), ("exit", True, True), ("command", False, True), ("bug", False, False)],
)
def test_the_end_of_a_failed_commands_output_is_included(ending, is_retried, is_shown):
    make_user(VIEW_OUTPUT, email=ADDRESS)
    arguments = {"password": "hunter22", "ending": ending}
    attempt = Assignment(1, 1, "prices", "tests.load_prices", arguments, utc_now(), 1, 1)
    outcome = execute(attempt, context=attempt.context(), output_limit_bytes=10_000)
    texts = {name: getattr(outcome, name) for name in ("reason", "error", "output", "traceback")}
    run = started_run(make_node())
    lifecycle.finish([report(run, "failed", **texts)])
    scan(get_config())
    if is_retried:
        queue_retry(run.run_id)

    emails = send_emails()

    assert (f"The feed refused {MASK}\\x07" in emails[ADDRESS]) == is_shown
    assert "in load_prices" in emails[ADDRESS]
    assert not any(text in emails[ADDRESS] for text in ("hunter22", "first line", "\x1b"))
    assert "The feed" not in emails["list@example.com"] + str(Notification.objects.get().facts)


def test_a_management_commands_output_is_included_whatever_it_raises():
    make_user(VIEW_OUTPUT, email=ADDRESS)
    run = started_run(make_node())
    Schedule.objects.all()._write(job="distcron.management_command")
    Run.objects.update(job="distcron.management_command")
    failure = {"reason": "error", "error": "FeedError: stopped", "output": "Row 7 has no price"}
    lifecycle.finish([report(run, "failed", **failure)])
    assert "Row 7 has no price" in send_emails()[ADDRESS]
