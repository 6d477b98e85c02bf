"""``--timezone`` sets where a schedule runs, and ``--tz`` how times are shown."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from distcron_app.models import Schedule
from tests.factories import make_invoice_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

ADD = ("add", "hello", "project.demo.heartbeat")


@pytest.mark.parametrize(
    "flags",
    [
        ("--timezone", "Europe/Riga"),
        ("--timezone", "Europe/Riga", "--tz", "Asia/Tokyo"),
        ("--tz", "Europe/Riga"),
    ],
)
def test_new_schedules_use_timezone_and_fall_back_to_tz(
    flags: tuple[str, ...], tmp_path: Path
) -> None:
    crontab = tmp_path / "crontab"
    crontab.write_text("0 9 * * * python manage.py clearsessions\n")

    ctl(*ADD, "0 9 * * *", *flags)
    ctl("import-crontab", str(crontab), "--yes", *flags)

    assert list(Schedule.objects.values_list("timezone", flat=True)) == ["Europe/Riga"] * 2
    assert ctl("next", "0 9 * * *", *flags, "--json").data["timezone"] == "Europe/Riga"


def test_edit_changes_the_zone_only_with_timezone() -> None:
    make_invoice_schedule("hello")
    answer = ctl("edit", "hello", "--set", "cron=0 8 * * *", "--tz", "Europe/Berlin")
    assert (answer.code, Schedule.objects.get().timezone) == (0, "Asia/Jakarta")
    assert "--timezone" in answer.error

    ctl("edit", "hello", "--timezone", "Europe/Berlin")
    assert Schedule.objects.get().timezone == "Europe/Berlin"


def test_a_timezone_that_cannot_apply_is_rejected() -> None:
    make_invoice_schedule("hello", defined_in="shop.jobs:12")
    assert ctl("edit", "hello", "--timezone", "UTC").code == 5
    assert ctl("edit", "hello", "--timezone", "UTC", "--set", "timezone=Asia/Tokyo").code == 2
    assert ctl("next", "hello", "--timezone", "UTC").code == 2
    assert "Mars/Base" in ctl("next", "0 9 * * *", "--timezone", "Mars/Base").error


def test_a_one_off_names_its_zone_once() -> None:
    added = ctl(*ADD, "--set", "run_at=2090-01-01 09:00", "--timezone", "Europe/Riga")
    assert Schedule.objects.get().run_at == datetime(2090, 1, 1, 7, tzinfo=UTC)
    for answer in (added, ctl("show", "hello"), ctl("next", "hello")):
        assert answer.out.count("Europe/Riga") == 1


@pytest.mark.parametrize(
    ("time", "zone", "warnings"),
    [
        ("2090-01-01 09:00", "Asia/Jakarta", 1),
        ("2090-01-01", "Asia/Jakarta", 1),
        ("2090-01-01T09:00+07:00", "Asia/Jakarta", 0),
        ("2090-01-01 09:00", "Europe/Paris", 0),
    ],
)
def test_a_time_that_differs_in_the_projects_zone_gives_a_warning(
    settings, tmp_path: Path, time: str, zone: str, warnings: int
) -> None:
    settings.TIME_ZONE = "Europe/Berlin"
    row = {"key": "other", "job": ADD[2], "cron": "@daily", "timezone": zone, "ends_at": time}
    path = tmp_path / "schedules.json"
    path.write_text(json.dumps({"schedules": [row]}))

    for words in (
        (*ADD, "--set", f"run_at={time}", "--timezone", zone),
        ("edit", "hello", "--set", f"starts_at={time}", "--set", "ends_at="),
        ("import", str(path), "--dry-run"),
        ("import", str(path), "--yes"),
    ):
        answer = ctl(*words, "--json")
        assert (answer.code, answer.error.count("Europe/Berlin")) == (0, warnings), answer.error
        assert "Europe/Berlin" not in answer.out
