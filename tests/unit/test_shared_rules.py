"""Rules that several layers use have one definition, which all of them follow."""

from datetime import UTC, datetime

import pytest

from distcron_app.admin.display import display_zone
from distcron_app.forms.actions import common_zone
from distcron_app.lifecycle.claims import claim_loading
from distcron_app.lifecycle.types import SNAPSHOT_COLUMNS
from distcron_app.management.cli.output.times import zone_for_times
from distcron_app.models import Calendar, Run, Schedule
from distcron_app.models.zones import zone_or_default


@pytest.mark.parametrize(
    ("name", "expected"), [("Europe/Riga", "Europe/Riga"), ("Mars/Base", "Asia/Tokyo")]
)
def test_unknown_zone_falls_back_to_the_projects(settings, name, expected):
    settings.TIME_ZONE = "Asia/Tokyo"
    schedule = Schedule(timezone=name)
    zones = [zone_or_default(name), zone_for_times(name), display_zone(schedule)]
    assert {str(each) for each in (*zones, common_zone([schedule]))} == {expected}
    day = Calendar(timezone=name).day_of(datetime(2090, 1, 1, 23, tzinfo=UTC))
    assert day.isoformat() == "2090-01-02"


def test_times_without_a_schedule_stay_in_utc_on_the_command_line(settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    assert (zone_for_times(""), str(zone_or_default(""))) == (UTC, "Asia/Tokyo")


@pytest.mark.parametrize("group", [name for name in vars(Run) if name.endswith("_REASONS")])
def test_groups_contain_only_reasons_of_the_enum(group):
    assert set(getattr(Run, group)) <= set(Run.Reason.values)


def test_snapshot_fields_are_columns_of_the_schedule_or_copies_on_the_run():
    assert set(SNAPSHOT_COLUMNS) <= {field.column for field in Schedule._meta.concrete_fields}
    assert set(claim_loading.RUN_FIELDS) <= {field.attname for field in Run._meta.concrete_fields}
