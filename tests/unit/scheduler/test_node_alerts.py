"""The messages about a node that cannot start. These tests have no database."""

from datetime import timedelta

import pytest

from distcron_app.clock import utc_now
from distcron_app.conf import get_config
from distcron_app.notifications.node_alerts import NodeAlert
from tests.alert_services import PagerDuty
from tests.receivers import webhook_server


@pytest.fixture
def make_alert(settings):
    def make(**values):
        settings.DISTCRON = values
        return NodeAlert(key="distcron-node-1", node="web-1", config=get_config())

    return make


def fail(alert, notified):
    return dict(alert.report_failure(notified, cause="boom\x1b[2J", since="2090-01-01T00:00:00Z"))


def test_each_address_gets_one_alert_then_reminders_and_a_recovery(make_alert, mailoutbox):
    channels = {"ops": {"mail": ["a@example.com", "b@example.com"]}}
    alert, notified = make_alert(NOTIFY=["ops", "a@example.com"], NOTIFY_CHANNELS=channels), {}
    assert fail(alert, notified) == {"a@example.com": "", "b@example.com": ""}
    assert fail(alert, notified) == {}
    notified["b@example.com"] = (utc_now() - timedelta(hours=12, minutes=1)).isoformat()
    assert fail(alert, notified) == {"b@example.com": ""}
    assert len(list(alert.report_recovery(notified))) == 2
    assert notified == {}
    assert [each.subject for each in mailoutbox] == [
        *["[distcron] Node web-1 cannot start"] * 3,
        *["[distcron] Node web-1 recovered"] * 2,
    ]
    assert len({each.extra_headers["Message-ID"] for each in mailoutbox}) == 5
    assert "boom" in mailoutbox[0].body
    assert "\x1b" not in mailoutbox[0].body


@pytest.mark.tier("ci")
def test_a_failed_delivery_is_repeated_and_pagerduty_always_resolves(make_alert, mailoutbox):
    with webhook_server(PagerDuty) as service:
        alert = make_alert(
            NOTIFY=["pager", "a@example.com"],
            NOTIFY_CHANNELS={"pager": service.channel},
            NOTIFY_ON=["failed"],
        )
        notified, service.status = {}, 503
        assert "503" in fail(alert, notified)["pager"]
        service.status = 200
        assert fail(alert, notified) == {"pager": ""}
        assert list(service.open_alerts) == ["distcron-node-1"]
        assert dict(alert.report_recovery(notified)) == {"pager": "", "a@example.com": ""}
        assert service.open_alerts == {}
    assert len(mailoutbox) == 1
