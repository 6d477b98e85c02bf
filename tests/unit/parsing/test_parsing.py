"""The shared value parsers."""

import re
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial

import pytest
from django.utils import translation
from hypothesis import given, settings
from hypothesis import strategies as st

from distcron_app.parsing.dates import parse_date
from distcron_app.parsing.datetimes import match_time, parse_instant, parse_time
from distcron_app.parsing.durations import parse_duration, parse_seconds
from distcron_app.parsing.numbers import parse_boolean, parse_integer, parse_number
from distcron_app.parsing.text import decode_text
from distcron_app.timetable.zones import nearest_zone, parse_zone, zone

in_jakarta = partial(parse_instant, default_zone=zone("Asia/Jakarta"))
in_new_york = partial(parse_instant, default_zone=zone("America/New_York"))
seeded = settings(derandomize=True, deadline=None, max_examples=200, database=None)
EVENING = datetime(2027, 3, 1, 11, 30, tzinfo=UTC)

SPELLINGS = [
    (parse_integer, 2, ["2 ", " 2", "2.0", "2,0", "+2", "02", "2\u00a0", "\u200b2", 2, 2.0]),
    (parse_integer, 10**6, ["1.000.000", "1,000,000", "1 000 000", "1_000_000", "1e6"]),
    (parse_number, Decimal("-1234.5"), ["-1.234,5", "-1,234.5", "\u22121234,5", -1234.5]),
    (parse_number, Decimal("1.125"), [1.125, "1.1250"]),
    (parse_boolean, False, ["false", "NO", " tidak", 0, False]),
    (parse_boolean, True, ["TRUE", "Ya", 1, True]),
    (parse_seconds, 5400, ["5400", "90m", "1h30m", "1,5 jam", "1.5 Hours", "01:30:00", "PT1H30M"]),
    (parse_seconds, 5400, ["1 hour and 30 minutes", "setiap 90 menit", timedelta(minutes=90)]),
    (
        parse_time,
        time(18, 30),
        ["18.30", "18:30:00", "6:30 PM", "6.30 sore", "pukul 18.30", "1830"],
    ),
    (parse_time, time(8), ["08", "0800", "080000"]),
    (in_jakarta, EVENING, ["2027-03-01-18:30:00", "2027-03-01/18:30", "2027-03-01@18:30"]),
    (parse_time, time(0), ["12am", "0.00", "midnight"]),
    (parse_time, time(12), ["12 p.m.", "jam 12 siang"]),
    (parse_date, date(2027, 8, 17), ["2027-8-17", "20270817", "17/08/2027", "8/17/2027"]),
    (parse_date, date(2027, 8, 17), ["17-Aug-27", "Aug. 17th, 2027", "Selasa, 17 Agustus 2027"]),
    (parse_date, date(2027, 8, 17), ["2027-08-17 00:00:00", "2027-W33-2", date(2027, 8, 17)]),
    (in_jakarta, EVENING, ["2027-03-01 18.30", "20270301T1830", "1 Maret 2027 pukul 18.30"]),
    (in_new_york, EVENING, ["2027-03-01 06:30", "March 1, 2027, 6:30 a.m.", EVENING]),
    (in_new_york, EVENING, ["Mon 01 Mar 2027 18:30 WIB", "2027-03-01 18.30 asia/jakarta"]),
    (in_new_york, EVENING, ["2027-03-01t11:30z", "2027-03-01 18:30 UTC+7", "2027-03-01 17+0530"]),
    (in_jakarta, datetime(2027, 3, 1, 17, tzinfo=UTC), ["2027-03-02", "2027-03-01 24.00"]),
    (parse_zone, "Asia/Jakarta", ["WIB", "wib ", "asia/jakarta", "Asia / Jakarta"]),
    (parse_zone, "Etc/GMT-7", ["UTC+7", "GMT+7", "gmt +07:00", "+0700"]),
    (parse_zone, "Etc/GMT+7", ["Etc/GMT+7", "UTC-7"]),
    (parse_zone, "Asia/Kolkata", ["UTC+5:30"]),
    (parse_zone, "America/New_York", ["America/New York"]),
]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("parse", "value", "expected"),
    [(parse, value, expected) for parse, expected, values in SPELLINGS for value in values],
)
def test_ordinary_spellings_give_the_same_value(parse, value, expected):
    assert parse(value) == expected


@pytest.mark.parametrize(
    ("parse", "value", "message"),
    [
        (parse_integer, "3.600", "Write 3600 or 3.6."),
        (parse_integer, "2,000", "Write 2000 or 2."),
        (parse_integer, 3.6, "not a whole number"),
        (parse_integer, True, "not a number"),
        (parse_integer, float("inf"), "not a number"),
        (parse_integer, "1,2,3", "not a number"),
        (parse_integer, "", "empty"),
        (parse_integer, [1], "not a list"),
        (parse_integer, "9" * 101, "longer than 100"),
        (parse_seconds, "1:30", "Write 1h30m or 1m30s."),
        (parse_seconds, "1h30", "not a duration"),
        (parse_seconds, "5m 30d", "not a duration"),
        (parse_seconds, "2 bulan", "no fixed length"),
        (parse_seconds, "-5m", "negative"),
        (parse_seconds, "1.5", "whole number of seconds"),
        (parse_seconds, "1e99", "longer than 1000 years"),
        (parse_time, "18.3", "not a time"),
        (parse_time, "2027", "not a time"),
        (parse_time, "202703", "not a time"),
        (parse_time, "13 am", "not a time"),
        (parse_time, "18:30 WIB", "includes a time zone"),
        (parse_date, "01/02/2027", "Write 2027-02-01 or 2027-01-02."),
        (parse_date, "17/08/27", "two-digit year"),
        (parse_date, "2027-02-30", "does not exist"),
        (parse_date, "Monday 17 August 2027", "not a Monday"),
        (in_jakarta, "2027-03-01+07:00", "not a date or time"),
        (in_jakarta, "2027-03-01 09:00 sharp", "'sharp'"),
        (in_jakarta, "2027-03-01 09:00-17:00", "not a range"),
        (in_jakarta, "2027-03-01 09-17", "not a range"),
        (in_jakarta, "0001-01-01", "out of range"),
        (in_new_york, "2027-03-14 02:30", "does not exist in America/New_York"),
        (parse_zone, "UTC+15", "Enter an IANA name"),
        (parse_zone, "Asia/Bali", "Did you mean Asia/Makassar?"),
        (decode_text, b"PK\x03\x04\x14\x00\x00\x00", "save it as UTF-8"),
    ],
)
def test_error_names_the_cause(parse, value, message):
    with pytest.raises(ValueError, match=re.escape(message)):
        parse(value)


@pytest.mark.parametrize("text", ["18Z", "2030Z", "18+07", "1830+0700", "183000-05:00"])
def test_basic_iso_times_with_an_offset(text):
    assert match_time(text) == time.fromisoformat(text)


@pytest.mark.parametrize(
    ("city", "name"),
    [
        ("New York", "America/New_York"),
        ("new_york", "America/New_York"),
        ("JAKARTA", "Asia/Jakarta"),
        ("Amsterdam", "Europe/Amsterdam"),
        ("São Paulo", "America/Sao_Paulo"),
        ("St. John's", "America/St_Johns"),
        ("Port au Prince", "America/Port-au-Prince"),
        ("Buenos Aires", "America/Argentina/Buenos_Aires"),
        ("Istanbul", "Europe/Istanbul"),
    ],
)
def test_a_city_with_one_zone_is_accepted(city, name):
    assert parse_zone(city) == name


@pytest.mark.parametrize("text", ["Eastern", "South", "San Juan", "York", "Europe/Jakarta", "-"])
def test_an_ambiguous_place_is_refused(text):
    with pytest.raises(ValueError, match="Unknown time zone"):
        parse_zone(text)


def test_hr_is_ambiguous_in_indonesian():
    assert parse_seconds("2 hr") == 7200
    with translation.override("id"), pytest.raises(ValueError, match=r"2 hari .* 2 jam"):
        parse_seconds("2 hr")


@pytest.mark.parametrize(
    ("typed", "suggested"),
    [("GMT+7", "Etc/GMT-7"), ("Asia/Jakrta", "Asia/Jakarta"), ("Asia/Solo", ""), ("GMT7", "")],
)
def test_zone_suggestion_is_never_an_unrelated_zone(typed, suggested):
    assert nearest_zone(typed) == suggested


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_files_are_decoded(encoding):
    assert decode_text("Noël\r\nb\rc".encode(encoding)) == "Noël\nb\nc"


@pytest.mark.parametrize(
    ("data", "line"),
    [
        ("a\r\nb\r\n Отчёт".encode("cp1251"), 3),
        ("a\rNoël\rb".encode("cp1252"), 2),
        ("é\n\n".encode("utf-8-sig") + "元日".encode("shift_jis"), 3),
        *(("a\nb".encode(name), 1) for name in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")),
        ("Отчет\n".encode("utf-16-le"), 2),
    ],
)
def test_another_encoding_is_refused_with_its_line(data, line):
    with pytest.raises(ValueError, match=rf"^Line {line} is not UTF-8 .* save it as UTF-8"):
        decode_text(data)


FRAGMENTS = "0 1 12 24 30 600 2027 9999-12-31 0001-01-01 : . , - + / T Z P e h jam pm Mei WIB ² İ"


@pytest.mark.tier("ci")
@seeded
@given(st.text() | st.lists(st.sampled_from([*FRAGMENTS.split(), " "]), max_size=8).map("".join))
def test_any_text_gives_a_value_or_a_full_sentence(text):
    for parse, expected, _values in SPELLINGS:
        try:
            outcome = parse(text)
        except ValueError as error:
            outcome = error
        # Errors that leak from the standard library have no final punctuation.
        assert isinstance(outcome, type(expected)) or str(outcome).endswith((".", "?"))


@pytest.mark.tier("ci")
@seeded
@given(st.datetimes(timezones=st.just(UTC)), st.integers(0, 10**8))
def test_formatted_values_round_trip(instant, seconds):
    assert in_new_york(instant.isoformat()) == instant
    assert parse_duration(f"{seconds // 60} menit {seconds % 60}s") == timedelta(seconds=seconds)
