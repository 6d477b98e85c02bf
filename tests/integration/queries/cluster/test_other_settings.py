"""The doctor names the nodes that were started with other settings than its own."""

import json
from datetime import timedelta

import pytest
from django.utils import timezone

from distcron_app.checks.doctor.runner import diagnose
from distcron_app.conf import get_config
from distcron_app.lifecycle import nodes
from distcron_app.models import Node
from tests.mail_backends import SETTING, use_backend

pytestmark = pytest.mark.django_db

OWN = {
    "LOCK_BACKEND": "memory",
    "NOTIFY": ["ops@example.com", "chat"],
    "NOTIFY_CHANNELS": {"chat": {"webhook": "https://chat.example.com/1"}},
}
SILENT = {"NOTIFY": []}


@pytest.fixture
def start(settings, tmp_path):
    """Return a function that registers a node whose settings differ by ``changes``."""
    own = OWN | {"LOCK_DIRECTORY": str(tmp_path)}

    def start(changes, **values):
        settings.DISTCRON = own | changes
        Node.objects.filter(pk=nodes.register(get_config())).update(**{"name": "web-1"} | values)
        settings.DISTCRON = own

    return start


def findings():
    return [each for each in diagnose() if each.code == "nodes.settings"]


def named():
    return [each.text.rpartition(": ")[2] for each in findings()]


@pytest.mark.parametrize(
    "changes",
    [
        SILENT,
        {"LOCK_BACKEND": "file"},
        {"LOCK_LEVELS": {"money": ["file"]}},
        {"NAMESPACE": "other"},
        {"NOTIFY_CHANNELS": {"chat": {"mail": ["chat@example.com"]}}},
        {"NOTIFY_ON": ["lost"]},
        {"PING_URL": "https://ping.example.com/1"},
        {"PING_SCHEDULES": {"invoices": "https://ping.example.com/1"}},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_the_setting_is_named(start, changes):
    start(changes)
    assert named() == [*changes]


def test_djangos_settings_are_named(start, settings):
    start({})
    use_backend(settings, "smtp")
    settings.SETTINGS_MODULE = "mysite.production"
    assert named() == [f"DJANGO_SETTINGS_MODULE, {SETTING}"]


def test_nodes_with_the_same_difference_share_one_piece_of_advice(start):
    start(SILENT, name="web-2")
    start(SILENT)
    start({}, name="web-3")
    (finding,) = findings()
    assert (finding.subject, finding.level, finding.is_advice) == ("web-1, web-2", "warning", True)


@pytest.mark.parametrize(
    ("changes", "values"),
    [
        pytest.param({"THREADS": 1, "NOTIFY": ["chat", "ops@example.com"]}, {}, id="harmless"),
        pytest.param(SILENT, {"settings_digests": None}, id="older-release"),
        pytest.param(SILENT, {"settings_digests": {"FUTURE": 1}}, id="newer-release"),
        pytest.param(SILENT | {"ENVIRONMENT": "staging"}, {}, id="other-environment"),
        pytest.param(SILENT, {"queues": ["crm"], "jobs": ["crm.sync"]}, id="other-codebase"),
        pytest.param(SILENT, {"state": "draining"}, id="draining"),
        pytest.param(SILENT, {"state": "left"}, id="stopped"),
        pytest.param(SILENT, {"is_celery": True}, id="celery"),
    ],
)
def test_a_node_is_not_reported(start, changes, values):
    start(changes, **values)
    assert findings() == []


def test_a_sleeping_node_is_reported(start):
    start(SILENT, state="left", wakes_at=timezone.now() + timedelta(seconds=5))
    assert named() == ["NOTIFY"]


def test_a_node_that_cron_starts_is_reported_between_its_runs(start, settings):
    start(SILENT, state="left")
    settings.DISTCRON = settings.DISTCRON | {"TRIGGER_INTERVAL_SECONDS": 60}
    assert named() == ["NOTIFY"]


@pytest.mark.parametrize(("other", "expected"), [("staging", ["ENVIRONMENT"]), ("live", [])])
def test_a_node_without_an_environment_counts_if_this_one_has_none(
    start, settings, other, expected
):
    start({})
    start({"ENVIRONMENT": other})
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "live"}
    assert named() == expected


def test_nothing_that_is_stored_depends_on_a_secret(start):
    for secret in ("one", "two"):
        url = f"https://example.com/{secret}"
        channels = {"chat": {"webhook": url, "secret": secret}}
        start({"NOTIFY_CHANNELS": channels, "PING_URL": url, "PING_SCHEDULES": {"a": url}})
    first, second = Node.objects.values_list("settings_digests", flat=True)
    assert first == second
    assert "example.com" not in json.dumps(first)
