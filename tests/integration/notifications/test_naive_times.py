"""Alerts in a project with ``USE_TZ = False``."""

import pytest

from distcron_app.conf import get_config
from distcron_app.models import Notification
from distcron_app.notifications import scanner
from tests.factories import make_schedule
from tests.integration.notifications.scans import make_finished_run


@pytest.mark.django_db
@pytest.mark.every_database
def test_failure_and_recovery_alert(settings, frozen_clock):
    settings.USE_TZ, settings.TIME_ZONE = False, "Asia/Jakarta"
    schedule = make_schedule(notify="ops@example.com")
    scanner.open_cursor()
    for state in ("failed", "succeeded"):
        frozen_clock.advance(2)
        make_finished_run(schedule, state=state)
        frozen_clock.advance(5)
        scanner.scan(get_config())

    assert [each.event for each in Notification.objects.order_by("pk")] == ["failed", "recovered"]
