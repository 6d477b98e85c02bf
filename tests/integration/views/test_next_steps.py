"""After an action, the page shows how it went and does not ask for the same thing again."""

from datetime import timedelta

import pytest
from django.urls import reverse

from distcron_app import __version__
from distcron_app.clock import utc_now
from distcron_app.models import Run
from tests.factories import make_node, make_run, make_schedule

pytestmark = pytest.mark.django_db
SENT = {"reason": "Stuck", "idempotency_key": "12345678"}


def test_a_cancellation_is_not_offered_twice_and_lends_its_reason(admin_client):
    run = make_run(state="running", node=make_node(version=__version__))
    cancel = reverse("distcron:cancel_run", args=[run.pk])
    page = admin_client.post(cancel, SENT, follow=True).text
    assert "Waiting for the job to stop" in page
    assert cancel not in page
    Run.objects.update(cancel_requested_at=utc_now() - timedelta(minutes=1))
    assert 'value="Stuck"' in admin_client.get(reverse("distcron:force_stop", args=[run.pk])).text


def test_an_error_does_not_look_like_a_success(admin_client):
    data = SENT | {"ids": make_schedule(job="no.such_job").pk}
    page = admin_client.post(reverse("distcron:run_chosen"), data, follow=True).text
    assert 'dc-banner--bad" role="status"' in page
