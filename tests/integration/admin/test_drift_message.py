"""Saving an interval that DST moves gives a warning."""

import pytest
from django.contrib.messages import get_messages
from django.urls import reverse

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(("timezone", "warns"), [("Europe/Berlin", True), ("Asia/Jakarta", False)])
def test_saving_an_interval_of_whole_days_warns_in_a_zone_with_dst(admin_client, timezone, warns):
    values = {"name": "a", "job": "project.demo.heartbeat", "arguments": "{}"}
    values |= {"kind": "interval", "interval_seconds": "14 days", "timezone": timezone}

    response = admin_client.post(reverse("admin:distcron_schedule_add"), values)

    assert response.status_code == 302
    texts = [str(each) for each in get_messages(response.wsgi_request)]
    assert any("counts elapsed time" in text for text in texts) is warns
