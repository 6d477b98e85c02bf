"""Validation of recipients in settings, forms and code."""

from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.core.validators import validate_email

from distcron_app import conf
from distcron_app.checks import settings as checks
from distcron_app.conf import Channel, Config
from distcron_app.conf.channels import is_email_address
from distcron_app.conf.email_backend import sender
from distcron_app.conf.recipients import events_problem, recipients_problem, resolve_recipients
from distcron_app.jobs.definitions import cron
from distcron_app.models import Notification, Schedule
from tests.messages import assert_mentions

SECRET = "https://hooks.example.com/T0P53CRET"
OPS = Channel(name="ops", addresses=("ops@example.com",))


def problem(**keys: Any) -> str:
    """Return the single error for these settings."""
    (found,) = conf.setting_errors(keys)
    return str(found)


@pytest.mark.parametrize(
    ("channels", "terms"),
    [
        ([SECRET], ["dict", "list"]),
        ({"Ops": {"mail": "a@example.com"}}, ["'Ops'", "channel name"]),
        ({"nobody": {"mail": "a@example.com"}}, ["'nobody'", "channel name"]),
        ({"ops": {}}, ["either", "mail", "webhook"]),
        ({"ops": {"mail": "a@example.com", "webhook": SECRET}}, ["either", "mail", "webhook"]),
        ({"ops": {"mail": ["a"]}}, ["'a'", "email address"]),
        ({"ops": {"mail": []}}, ["no email addresses"]),
        ({"ops": {"webhook": SECRET, "fromat": "chat"}}, ["Did you mean", "'format'"]),
        ({"ops": {"webhook": SECRET, "format": "xml"}}, ["facts, chat, discord"]),
        ({"ops": {"webhook": SECRET, "secret": 5}}, ["string"]),
        ({"ops": {"webhook": "file:///etc/T0P53CRET"}}, ["valid URL"]),
        ({"ops": {"webhook": SECRET + "\r\nX: y"}}, ["valid URL"]),
        ({"ops": {"webhook": "//T0P53CRET"}}, ["valid URL"]),
    ],
)
def test_invalid_channel_is_rejected_without_showing_its_url(
    channels: Any, terms: list[str]
) -> None:
    message = problem(NOTIFY_CHANNELS=channels)
    assert_mentions(message, *terms)
    assert "T0P53CRET" not in message


@pytest.mark.parametrize(
    ("keys", "terms"),
    [
        ({"NOTIFY": ["opps"]}, ["'opps'", "channel", "email address"]),
        ({"NOTIFY_ON": ["fail"]}, ["failed, lost, late, paused, recovered"]),
        ({"SITE_URL": "cron.example.com"}, ["SITE_URL", "absolute URL"]),
        ({"NOTIFY_CHANELS": {}}, ["Did you mean", "'NOTIFY_CHANNELS'"]),
        ({"NOTIFY_REMIND_HOURS": 0}, ["1 and 168"]),
    ],
)
def test_other_wrong_settings_are_named(keys: dict[str, Any], terms: list[str]) -> None:
    assert_mentions(problem(**keys), *terms)


def test_settings_show_no_secret_when_they_are_printed(settings: Any) -> None:
    channel = {"webhook": SECRET, "secret": "s3cret"}
    settings.DISTCRON = {"NOTIFY_CHANNELS": {"room": channel}}
    config = conf.get_config()
    assert config.channels["room"].webhook == SECRET
    assert "T0P53CRET" not in repr(config)
    assert "s3cret" not in repr(config)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("", ""),
        ("ops, siti@example.com", ""),
        ("nobody", ""),
        ("nobody ops", "cannot be combined"),
        ("osp", "Did you mean 'ops'?"),
        ("@", "(ops)"),
    ],
)
def test_schedule_recipients_are_validated(text: str, found: str) -> None:
    message = recipients_problem(text, Config(notify_channels=(OPS,)))
    assert message == found or (found and found in message)


def test_recipients_default_to_the_settings() -> None:
    config = Config(notify_channels=(OPS,), notify=("ops",))
    assert resolve_recipients("", config) == ("ops",)
    assert resolve_recipients("nobody", config) == ()
    assert resolve_recipients("OPS@example.com ops a@example.com", config) == (
        "ops",
        "a@example.com",
    )


def test_events_come_from_the_settings() -> None:
    assert tuple(Notification.Event.values) == conf.EVENTS
    assert events_problem("failed lost") == ""
    assert "'fail'" in events_problem("fail")
    assert "“failed” or “lost”" in events_problem("recovered paused")


def test_code_can_list_several_recipients() -> None:
    definition = cron("@daily", notify=["ops", "a@example.com"], notify_on=["failed", "late"])
    row = Schedule(**definition.columns)
    assert (row.notify, row.notify_on) == ("ops a@example.com", "failed late")


def test_missing_site_url_and_sender_give_warnings(settings: Any) -> None:
    settings.DISTCRON = {"NOTIFY": ["ops@example.com"]}
    settings.DEFAULT_FROM_EMAIL = "webmaster@localhost"
    assert [each.id for each in checks.check_notifications(None)] == [
        "distcron.W007",
        "distcron.W008",
    ]
    settings.DISTCRON = {"NOTIFY": ["ops@example.com"], "SITE_URL": "https://cron.example.com/"}
    settings.DEFAULT_FROM_EMAIL = "cron@example.com"
    assert checks.check_notifications(None) == []
    assert conf.get_config().site_url == "https://cron.example.com"


def test_an_address_is_valid_exactly_if_django_accepts_it():
    users = ["ops", "a.b+c_d-e", "a..b", ".a", "a.", "", "a b", "é", "o'neil", "a" * 320]
    domains = [
        *("example.com", "a-b.c.example", "EXAMPLE.com", "localhost", "example", "bücher.de"),
        *("-a.com", "a-.com", "a..com", "a.c", "a_b.com", "a.com.", "a.com\n", "[127.0.0.1]"),
        *(f"{'a' * 63}.com", f"{'a' * 64}.com", f"a.{'b' * 63}", f"a.{'b' * 64}"),
    ]
    for user in users:
        for domain in domains:
            address, is_valid = f"{user}@{domain}", True
            try:
                validate_email(address)
            except ValidationError:
                is_valid = False
            assert is_email_address(address) == is_valid, address


@pytest.mark.parametrize(
    ("debug", "given", "expected"),
    [
        (False, {}, ("a@example.com", "b@example.com", "c@example.com")),
        (True, {}, ()),
        (False, {"NOTIFY": []}, ()),
        (False, {"NOTIFY": ["ops@example.com"]}, ("ops@example.com",)),
    ],
)
def test_alerts_go_to_the_admins_by_default(settings, debug, given, expected):
    settings.ADMINS = [("A", "a@example.com"), 'b@example.com, "C, D" <c@example.com>', "", "x"]
    settings.DEBUG, settings.DISTCRON = debug, given
    assert resolve_recipients("", conf.get_config()) == expected


@pytest.mark.parametrize("admins", [["a@example.com"], None])
def test_admins_alone_add_no_warning(settings, admins):
    settings.ADMINS, settings.DISTCRON = admins, {}
    assert conf.setting_errors() == []
    assert checks.check_notifications(None) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [("renamed", ("ops",)), ("a@example.com renamed", ("a@example.com", "ops"))],
)
def test_the_defaults_replace_a_channel_that_is_gone(text, expected):
    assert resolve_recipients(text, Config(notify_channels=(OPS,), notify=("ops",))) == expected


@pytest.mark.parametrize(
    ("default", "expected"),
    [("webmaster@localhost", "server@example.com"), ("shop@example.com", "shop@example.com")],
)
def test_server_email_is_the_sender_if_the_project_has_no_other(settings, default, expected):
    settings.DEFAULT_FROM_EMAIL, settings.SERVER_EMAIL = default, "server@example.com"
    assert sender() == expected
