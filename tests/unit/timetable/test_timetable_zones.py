"""Zone names, zone data, and the table of clock changes."""

import re
import zoneinfo
from bisect import bisect_right
from datetime import UTC, datetime, timedelta
from importlib import resources

import pytest
import tzdata

from distcron_app.errors import TimetableError
from distcron_app.timetable import zones
from tests.cost import at_most_calls
from tests.messages import assert_mentions


def epoch_second(text: str) -> int:
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


@pytest.mark.parametrize(
    "name", ["UTC", "Asia/Jakarta", "America/Argentina/Buenos_Aires", "Etc/GMT+7", "US/Pacific"]
)
def test_iana_name_is_accepted_as_it_is(name: str) -> None:
    assert zones.check_timezone(name) == name


@pytest.mark.parametrize(
    ("name", "nearest"),
    [
        ("europe/berlin", "Europe/Berlin"),
        ("Europe/Budapesst", "Europe/Budapest"),
        ("Jakarta", "Asia/Jakarta"),
        ("new york", "America/New_York"),
        ("WIB", "Asia/Jakarta"),
        ("wita", "Asia/Makassar"),
        ("WIT", "Asia/Jayapura"),
        (" UTC", "UTC"),
    ],
)
def test_similar_name_is_suggested(name: str, nearest: str) -> None:
    with pytest.raises(TimetableError) as caught:
        zones.check_timezone(name)
    assert_mentions(caught.value, repr(name), f"mean {nearest}?")


@pytest.mark.parametrize("name", ["localtime", "/etc/localtime", "posixrules", "SYSTEM", "local"])
def test_host_local_zone_is_rejected_with_a_specific_error(name: str) -> None:
    with pytest.raises(TimetableError) as caught:
        zones.check_timezone(name)
    assert f"{name!r}" in str(caught.value) and "host" in str(caught.value)


@pytest.mark.parametrize(
    "name",
    [
        "localtime",
        "posixrules",
        "Factory",
        "leapseconds",
        "tzdata.zi",
        "zone.tab",
        "Asia",
        "../UTC",
        "/etc/localtime",
        "Asia/../UTC",
        "+05:30",
        "\x00",
        "",
        "x" * 1_000_000,
        "Asia/Jakarta\n",
    ],
)
def test_name_that_is_not_a_place_is_refused_quickly(name: str) -> None:
    with at_most_calls(100_000), pytest.raises(TimetableError) as caught:
        zones.check_timezone(name)
    assert caught.value.field == "timezone"
    assert len(str(caught.value)) < 200


@pytest.mark.parametrize("value", [None, 7, ["UTC"]])
def test_value_that_is_not_text_is_refused(value: object) -> None:
    with pytest.raises(TimetableError):
        zones.check_timezone(value)  # type: ignore[arg-type]


@pytest.fixture
def system_says_jakarta_is_utc(tmp_path):
    def search(directories):
        zoneinfo.reset_tzpath(directories)
        zoneinfo.ZoneInfo.clear_cache(only_keys=["Asia/Jakarta"])
        zones.zone.cache_clear()

    (tmp_path / "Asia").mkdir()
    utc = resources.files("tzdata.zoneinfo") / "UTC"
    (tmp_path / "Asia" / "Jakarta").write_bytes(utc.read_bytes())
    original = zoneinfo.TZPATH
    search([tmp_path])
    yield
    search(original)


def test_zone_data_comes_from_the_package_and_not_from_the_system(system_says_jakarta_is_utc):
    moment = datetime(2020, 1, 1, tzinfo=UTC)
    assert moment.astimezone(zoneinfo.ZoneInfo("Asia/Jakarta")).utcoffset() == timedelta(0)
    jakarta = zones.zone("Asia/Jakarta")
    assert moment.astimezone(jakarta).utcoffset() == timedelta(hours=7)
    assert jakarta.key == "Asia/Jakarta"


def test_zone_is_loaded_once() -> None:
    assert zones.zone("Asia/Jakarta") is zones.zone("Asia/Jakarta")


def test_version_of_the_zone_data_is_reported() -> None:
    assert zones.tzdata_version() == tzdata.IANA_VERSION
    assert re.fullmatch(r"\d{4}[a-z]+", zones.tzdata_version())


def test_changes_are_found_to_the_second() -> None:
    known = zones.changes_around(
        "America/New_York", epoch_second("2026-01-01T00:00"), epoch_second("2026-12-31T00:00")
    )
    assert epoch_second("2026-03-08T07:00") in known.at
    assert epoch_second("2026-11-01T06:00") in known.at
    spring = known.at.index(epoch_second("2026-03-08T07:00"))
    assert known.ends[spring] == epoch_second("2026-03-08T02:00")
    assert known.starts[spring] == epoch_second("2026-03-08T03:00")


def test_zone_without_changes_has_an_empty_table() -> None:
    known = zones.changes_around("Asia/Jakarta", epoch_second("2026-01-01T00:00"), 2_000_000_000)
    assert known.at == ()
    assert known.offsets == (25_200,)


@pytest.mark.tier("ci")
def test_probing_misses_no_change_of_any_zone_since_1970() -> None:
    for name in ["Africa/Casablanca", "America/Argentina/San_Luis", "Asia/Gaza", "Africa/Cairo"]:
        coarse = zones.changes(name, 0, 6)
        place = zones.zone(name)
        for at in range(0, coarse.until, 6 * 3600):
            offset = datetime.fromtimestamp(at, place).utcoffset()
            assert offset is not None
            index = bisect_right(coarse.at, at)
            assert coarse.offsets[index] == offset.total_seconds(), (name, at)


@pytest.mark.parametrize("name", ["Europe/Berlin", "Africa/Casablanca", "Australia/Lord_Howe"])
@pytest.mark.parametrize("year", [2201, 2601, 2610, 6000, 9980])
def test_changes_of_distant_years_are_those_of_the_zone(name, year):
    start = epoch_second(f"{year}-01-01T00:00")
    known = zones.changes_around(name, start, start)

    def offset(at):
        return datetime.fromtimestamp(at, zones.zone(name)).utcoffset().total_seconds()

    assert [offset(at - 1) for at in known.at] == list(known.offsets[:-1])
    assert [offset(at) for at in (known.since, *known.at)] == list(known.offsets)
    assert offset(known.until) == known.offsets[-1]
