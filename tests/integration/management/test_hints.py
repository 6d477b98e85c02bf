"""A refused command line names the next step."""

import pytest

from tests.factories import make_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("verb", ["logs", "retry", "cancel"])
def test_a_key_in_place_of_a_run_names_the_latest_run(verb):
    latest = make_run(make_run(make_schedule("close")).schedule)

    assert f"latest run of that schedule is {latest.pk}." in ctl(verb, "close").error
    assert ctl(verb, "other").error.endswith("got 'other'")


@pytest.mark.parametrize(
    "text", ["every 90 minutes", "setiap 90 menit", "@every 1h30m", "rate(90 minutes)"]
)
def test_an_interval_in_place_of_cron_names_its_option(text):
    answer = ctl("add", "close", "project.demo.heartbeat", text)

    assert answer.code == 2
    assert "--set interval_seconds=5400" in answer.error
