"""A rejected notification or a dropped connection holds up no alert."""

import pytest
from django.db import DatabaseError, connection

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.models import Notification
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import deliver
from tests.factories import make_schedule
from tests.integration.notifications.scans import make_finished_run, scan_now
from tests.receivers import mail_server, webhook_server
from tests.services import wait_for

pytestmark = [pytest.mark.django_db, pytest.mark.databases("postgresql")]


@pytest.fixture
def hook(settings):
    with webhook_server() as server:
        channels = {name: {"webhook": server.url} for name in ("a", "b")}
        settings.DISTCRON = {**settings.DISTCRON, "NOTIFY_CHANNELS": channels, "NOTIFY": ["a", "b"]}
        yield server


def require(condition):
    with connection.cursor() as cursor:
        cursor.execute(f"ALTER TABLE distcron_notification ADD CHECK ({condition})")


def test_a_row_that_cannot_be_stored_is_left_out(hook):
    require("facts ->> 'key' <> 'bad'")
    for key in ("bad", "good"):
        make_finished_run(make_schedule(key))
    scan_now()
    assert [row.facts["key"] for row in Notification.objects.all()] == ["good", "good"]


def test_a_scan_fails_if_the_table_accepts_no_row(hook):
    require("false")
    make_finished_run(make_schedule())
    with pytest.raises(DatabaseError):
        scan_now()


@pytest.mark.parametrize(("status", "column"), [(200, "answer"), (500, "error")])
def test_a_response_that_cannot_be_stored_is_escaped(hook, status, column):
    require(f"octet_length({column}) = length({column})")
    hook.status, hook.answer = status, "ok 🎉".encode()
    make_finished_run(make_schedule())
    scan_now()
    deliver(get_config())
    stored = Notification.objects.values_list(column, flat=True)
    assert [text.endswith("ok \\U0001f389") for text in stored] == [True, True]


@pytest.mark.django_db(transaction=True)
def test_a_connection_dropped_during_a_delivery_repeats_no_message(settings):
    with mail_server() as smtp:
        for name, value in smtp.settings.items():
            setattr(settings, name, value)
        settings.DISTCRON = {**settings.DISTCRON, "NOTIFY": ["ops@example.com"]}
        smtp.greets.clear()
        make_finished_run(make_schedule())
        scan_now()
        notifier = Notifier(config=get_config(), clock=Clock())
        notifier.poll()
        wait_for(lambda: smtp.callers, what="the thread to call the mail server")
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity "
                "WHERE datname = current_database() AND pid <> pg_backend_pid()"
            )
        smtp.greets.set()
        notifier.wait(30)
    assert Notification.objects.get().state == "sent"
