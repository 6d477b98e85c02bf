"""The doctor warns exactly if an inherited log handler emails a failed attempt."""

import logging

import django
import pytest
from django.utils.log import AdminEmailHandler, RequireDebugFalse

from distcron_app.checks.doctor.log_emails import check_log_emails
from distcron_app.jobs.execution.failure_log import FailureRecord, failure_logger

ADMIN = "ops@example.com" if django.VERSION >= (6,) else ("Ops", "ops@example.com")


@pytest.fixture
def handler(settings):
    settings.ADMINS = [ADMIN]
    handler = AdminEmailHandler()
    handler.addFilter(RequireDebugFalse())
    return handler


@pytest.mark.parametrize(
    ("logger", "change", "emails"),
    [
        ("", "", 1),
        ("distcron", "", 1),
        ("django", "", 0),
        *(("", each, 0) for each in ("propagate", "debug", "admins", "level", "filter")),
    ],
)
def test_it_warns_if_an_email_is_sent(
    handler, settings, monkeypatch, mailoutbox, logger, change, emails
):
    monkeypatch.setattr(logging.getLogger(logger), "handlers", [handler])
    monkeypatch.setattr(failure_logger(), "propagate", change != "propagate")
    settings.DEBUG = change == "debug"
    if change == "admins":
        settings.ADMINS = []
    elif change == "level":
        handler.setLevel(logging.CRITICAL)
    elif change == "filter":
        handler.addFilter(lambda record: not hasattr(record, "run_id"))

    findings = check_log_emails()
    FailureRecord("close", 1, "shop.close", 1, "failed", "error", "OSError").log()

    assert (len(findings), len(mailoutbox)) == (emails, emails)


def test_a_handler_on_the_failure_logger_is_deliberate(handler, monkeypatch):
    monkeypatch.setattr(failure_logger(), "handlers", [handler])
    assert check_log_emails() == []
