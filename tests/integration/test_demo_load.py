"""The demo's load test."""

from typing import Any

import pytest
from django.db.models.signals import post_save

from distcron_app.models import Schedule
from project.demo.load import add_schedules

pytestmark = pytest.mark.django_db


def test_counting_starts_after_a_slow_save(frozen_clock: Any) -> None:
    def delay(**kwargs: Any) -> None:
        frozen_clock.advance(5)

    post_save.connect(delay, Schedule)
    try:
        _, start = add_schedules(["first", "second"])
    finally:
        post_save.disconnect(delay, Schedule)
    first, second = (Schedule.objects.get(key=key).next_run_at for key in ("first", "second"))
    assert first < second <= start
