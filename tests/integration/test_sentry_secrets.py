"""Sentry gets no secret argument, even if the project has not listed its middleware."""

import json

import pytest
import sentry_sdk

from distcron_app import job, schedules, testing
from distcron_app.jobs import registry


@pytest.mark.django_db
def test_a_failure_is_reported_without_its_secret(monkeypatch):
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))

    @job(name="shop.sign_in")
    def sign_in(password):
        raise ValueError(f"{password} was refused")

    secret, events = "-".join(["hunter", "22"]), []
    schedules.create_or_update("sign-in", sign_in, None, arguments={"password": secret})
    schedules.run_now("sign-in")
    client = sentry_sdk.Client(
        default_integrations=False, before_send=lambda event, hint: events.append(event)
    )
    monkeypatch.setattr(sentry_sdk.get_global_scope(), "client", client)
    testing.run_due()
    sent = json.dumps(events, default=str)
    assert "was refused" in sent
    assert secret not in sent
