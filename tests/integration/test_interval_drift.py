"""An interval of whole days keeps its local time, or warns that DST moves it."""

import json
import re
from datetime import UTC, datetime

import pytest
from django.urls import reverse

from distcron_app import schedules
from distcron_app.testing import frozen_clock
from distcron_app.timetable.kinds import Interval
from distcron_app.timetable.text.warnings import drift_warning
from distcron_app.timetable.zones import zone
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

JOB = "project.demo.heartbeat"
NOW = datetime(2090, 3, 1, tzinfo=UTC)
DAY = 86_400
FORTNIGHT = {
    "interval_seconds": 14 * DAY,
    "starts_at": "2090-03-15 09:00",
    "timezone": "Europe/Berlin",
}
FLAGS = [f"--set={name}={value}" for name, value in FORTNIGHT.items()]
WARNING = "moves its runs from 09:00 to 10:00 on 29 March 2090"


@pytest.fixture(autouse=True)
def clock():
    with frozen_clock(NOW) as frozen:
        yield frozen


def text_of(answer):
    assert answer.code == 0
    return " ".join(f"{answer.out} {answer.error}".split())


@pytest.mark.parametrize("text", ["every 14 days", "setiap 2 minggu", "rate(14 days)"])
def test_the_advice_of_add_keeps_the_local_time(text):
    advice = ctl("add", "rota", JOB, text).error
    advice = advice.replace("YYYY-MM-DD", "2090-03-15").replace("HH:MM", "09:00")
    flags = [f"--set={pair}" for pair in re.findall(r"--set\s+(\S+)", advice)]

    ctl("add", "rota", JOB, *flags, "--timezone", "Europe/Berlin")

    times = [at.astimezone(zone("Europe/Berlin")) for at in schedules.get("rota").upcoming(2)]
    assert [(at.day, at.hour) for at in times] == [(15, 9), (29, 9)]


def test_commands_warn(tmp_path):
    document = {"schedules": [{"key": "other", "job": JOB, **FORTNIGHT}]}
    (tmp_path / "file").write_text(json.dumps(document))

    assert WARNING in text_of(ctl("add", "rota", JOB, *FLAGS))
    assert WARNING in text_of(ctl("next", "rota"))
    assert WARNING in text_of(ctl("edit", "rota", f"--set=interval_seconds={7 * DAY}"))
    assert WARNING not in text_of(ctl("edit", "rota", "--set=notes=x"))
    assert WARNING in text_of(ctl("import", str(tmp_path / "file"), "--yes"))


@pytest.mark.tier("ci")
def test_pages_warn(admin_client):
    ctl("add", "rota", JOB, *FLAGS)
    schedule = schedules.get("rota")

    assert WARNING in admin_client.get(schedule.get_absolute_url()).text
    form = reverse("admin:distcron_schedule_change", args=[schedule.pk])
    assert WARNING in admin_client.get(form).text


@pytest.mark.parametrize(
    ("seconds", "timezone", "year", "warns"),
    [
        (DAY, "America/New_York", 2090, True),
        (DAY, "Australia/Lord_Howe", 2090, True),
        (7 * DAY, "Europe/Berlin", 2095, True),
        (DAY, "Asia/Jakarta", 2090, False),
        (DAY // 2, "Europe/Berlin", 2090, False),
        (DAY, "Pacific/Auckland", 9999, False),
    ],
)
def test_only_whole_days_in_a_zone_with_dst_warn(seconds, timezone, year, warns):
    interval = Interval(seconds=seconds, anchor=datetime(year, 12, 20, 12, tzinfo=UTC))

    assert bool(drift_warning(interval, timezone, NOW)) is warns
