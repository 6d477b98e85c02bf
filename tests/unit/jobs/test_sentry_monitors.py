"""Schedules as Sentry cron monitors."""

import re
from datetime import UTC, datetime
from itertools import islice

import pytest
from cronsim import CronSim

from distcron_app.contrib.sentry import monitor_config, monitor_slug
from distcron_app.models import Schedule


@pytest.mark.parametrize(
    "cron",
    [
        "@weekly",
        "0/20 22-2 ? * Friday-Monday",
        "0 9 L jan-mar *",
        "0 9 * * L5",
        "0 9 * * mon#2",
        "0 9 1,15 * 7",
        "0 9 */2 * mon",
        "0 9 1-7 * */2",
    ],
)
def test_sentrys_cron_parser_expects_the_same_times(cron):
    schedule = Schedule(cron=cron, timezone="UTC")
    schedule.normalize_timing()
    previous = datetime(2027, 1, 1, tzinfo=UTC)
    for expected in islice(CronSim(monitor_config(schedule)["schedule"]["value"], previous), 40):
        assert schedule.first_after(previous) == expected
        previous = expected


@pytest.mark.parametrize(
    "fields",
    [
        {"cron": "0 9 15W * *"},
        {"cron": "0 9 L-3 * *"},
        {"cron": "0 9 13 * &fri"},
        {"cron": "0 9 * * *\n30 14 * * sat"},
        {"cron": "0 9 * * *", "calendar_id": 1},
        {"kind": "once"},
    ],
)
def test_no_config_for_timing_that_sentry_cannot_express(fields):
    assert monitor_config(Schedule(**fields)) is None


def test_margins_include_jitter_and_grace_periods():
    timing = {"kind": "calendar", "calendar_every": 2, "calendar_unit": "weeks"}
    limits = {"spread_seconds": 300, "run_timeout_seconds": 600}
    assert monitor_config(Schedule(timezone="Asia/Jakarta", **timing, **limits)) == {
        "schedule": {"type": "interval", "value": 2, "unit": "week"},
        "timezone": "Asia/Jakarta",
        "checkin_margin": 6,
        "max_runtime": 11,
    }


def test_the_runtime_and_the_margin_have_their_own_limits():
    limits = {"total_timeout_seconds": 604_800, "misfire_grace_seconds": 3_000_000}
    config = monitor_config(Schedule(cron="@yearly", **limits))
    assert (config["max_runtime"], config["checkin_margin"]) == (10_080, 40_320)


def test_slugs_are_valid_and_distinct():
    keys = ["close_books", "Close_books", "_close_books", "42", "x" * 60, "x" * 61]
    slugs = list(map(monitor_slug, keys))
    assert slugs[0] == keys[0]
    assert len(set(slugs)) == len(keys)
    assert all(re.fullmatch(r"(?!\d+$)[a-z0-9_-]{1,50}", slug) for slug in slugs)
