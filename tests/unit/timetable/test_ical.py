"""Reading iCalendar files."""

import random
from datetime import date

import pytest

from distcron_app.errors import TimetableError
from distcron_app.parsing.calendars import read_file
from distcron_app.timetable.ical import read_ical

day = date.fromisoformat
NEW_YEAR = "DTSTART;VALUE=DATE:20270101"


def ical(*lines: str, ending: str = "\r\n") -> str:
    whole = ["BEGIN:VCALENDAR", "VERSION:2.0", *lines, "END:VCALENDAR"]
    return ending.join(whole) + ending


def event(*lines: str) -> list[str]:
    return ["BEGIN:VEVENT", *lines, "END:VEVENT"]


def days(*lines: str, **options: object) -> list[tuple[str, str]]:
    found = read_ical(ical(*event(*lines)), **options).events  # type: ignore[arg-type]
    return [(one.first.isoformat(), one.last.isoformat()) for one in found]


@pytest.mark.parametrize(
    ("header", "start"),
    [
        ([], "DTSTART;TZID=Asia/Jakarta:20270817T010000"),
        (["X-WR-TIMEZONE:Asia/Jakarta"], "DTSTART:20270816T180000Z"),
    ],
)
def test_a_calendar_without_a_zone_takes_the_date_from_the_file(header, start):
    (found,) = read_file(ical(*header, *event(start)).encode(), timezone="").events
    assert (found.first, found.last) == (day("2027-08-17"), day("2027-08-17"))


class TestIcal:
    def test_whole_days_end_before_dtend(self) -> None:
        text = ical(
            *event(
                "DTSTART;VALUE=DATE:20261224",
                "DTEND;VALUE=DATE:20261227",
                "SUMMARY:Cuti bersama\\, Natal",
            ),
            *event("DTSTART;VALUE=DATE:20260817", "SUMMARY:Hari Kemerdekaan"),
        )
        assert read_ical(text).events == [
            (day("2026-08-17"), day("2026-08-17"), "Hari Kemerdekaan"),
            (day("2026-12-24"), day("2026-12-26"), "Cuti bersama, Natal"),
        ]

    def test_folded_lines_and_any_line_ending_are_read(self) -> None:
        for ending in ("\r\n", "\n", "\r"):
            text = ical(
                *event("DTSTART;VALUE=DATE:2026", " 1225", "SUMMARY:New", "  Year\\nEve"),
                ending=ending,
            )
            assert read_ical(text).events == [
                (day("2026-12-25"), day("2026-12-25"), "New Year Eve")
            ]

    def test_times_map_to_days_in_the_requested_zone(self) -> None:
        given = ("DTSTART:20261129T160000Z", "DTEND:20261129T170000Z")
        assert days(*given) == [("2026-11-29", "2026-11-29")]
        assert days(*given, timezone="Asia/Jakarta") == [("2026-11-29", "2026-11-29")]
        longer = ("DTSTART:20261129T160000Z", "DTEND:20261129T170001Z")
        assert days(*longer, timezone="Asia/Jakarta") == [("2026-11-29", "2026-11-30")]

    def test_zone_of_the_event_counts(self) -> None:
        given = ("DTSTART;TZID=America/New_York:20261129T200000", "DURATION:PT1H")
        assert days(*given) == [("2026-11-30", "2026-11-30")]
        assert days(*given, timezone="America/New_York") == [("2026-11-29", "2026-11-29")]

    def test_time_without_a_zone_is_local(self) -> None:
        assert days("DTSTART:20261129T233000", timezone="Asia/Tokyo") == [
            ("2026-11-29", "2026-11-29")
        ]

    def test_duration_in_days_and_weeks(self) -> None:
        assert days("DTSTART:20261201", "DURATION:P3D") == [("2026-12-01", "2026-12-03")]
        assert days("DTSTART:20261201", "DURATION:P1W") == [("2026-12-01", "2026-12-07")]

    @pytest.mark.parametrize(
        ("start", "rule", "expected"),
        [
            ("20261225", "FREQ=YEARLY;COUNT=3", ["2026-12-25", "2027-12-25", "2028-12-25"]),
            ("20240229", "FREQ=YEARLY;UNTIL=20281231", ["2024-02-29", "2028-02-29"]),
            (
                "20260101",
                "FREQ=YEARLY;INTERVAL=2;UNTIL=20300101",
                ["2026-01-01", "2028-01-01", "2030-01-01"],
            ),
            (
                "20261126",
                "FREQ=YEARLY;BYMONTH=11;BYDAY=4TH;COUNT=3",
                ["2026-11-26", "2027-11-25", "2028-11-23"],
            ),
            ("20260525", "FREQ=YEARLY;BYMONTH=5;BYDAY=-1MO;COUNT=2", ["2026-05-25", "2027-05-31"]),
            (
                "20261103",
                "FREQ=YEARLY;BYMONTH=11;BYDAY=TU;BYMONTHDAY=2,3,4,5,6,7,8;COUNT=2",
                ["2026-11-03", "2027-11-02"],
            ),
            (
                "20260228",
                "FREQ=YEARLY;BYMONTH=2;BYMONTHDAY=-1;COUNT=3",
                ["2026-02-28", "2027-02-28", "2028-02-29"],
            ),
            (
                "20260115",
                "FREQ=YEARLY;BYMONTHDAY=15;COUNT=3",
                ["2026-01-15", "2026-02-15", "2026-03-15"],
            ),
            ("20261127", "FREQ=WEEKLY;COUNT=3", ["2026-11-27", "2026-12-04", "2026-12-11"]),
            (
                "20261127",
                "FREQ=WEEKLY;INTERVAL=2;BYDAY=MO,FR;COUNT=4",
                ["2026-11-27", "2026-12-07", "2026-12-11", "2026-12-21"],
            ),
            (
                "20261127",
                "FREQ=WEEKLY;WKST=SU;UNTIL=20261204T000000Z",
                ["2026-11-27", "2026-12-04"],
            ),
        ],
    )
    def test_rules_of_years_and_weeks(self, start: str, rule: str, expected: list[str]) -> None:
        assert [first for first, _last in days(f"DTSTART:{start}", f"RRULE:{rule}")] == expected

    def test_endless_rule_continues_until_2049(self) -> None:
        found = days("DTSTART:20471231", "RRULE:FREQ=YEARLY")
        assert [first for first, _last in found] == ["2047-12-31", "2048-12-31", "2049-12-31"]

    def test_excluded_dates_are_omitted_and_counted(self) -> None:
        found = days(
            "DTSTART;TZID=Asia/Jakarta:20261201T090000",
            "RRULE:FREQ=WEEKLY;COUNT=4",
            "EXDATE;TZID=Asia/Jakarta:20261208T090000",
            "EXDATE:20261215T020000Z",
        )
        assert [first for first, _last in found] == ["2026-12-01", "2026-12-22"]

    def test_repeated_time_keeps_its_wall_time(self) -> None:
        given = (
            "DTSTART;TZID=America/New_York:20261031T193000",
            "DURATION:PT15M",
            "RRULE:FREQ=WEEKLY;COUNT=2",
        )
        assert days(*given) == [("2026-10-31", "2026-10-31"), ("2026-11-08", "2026-11-08")]

    def test_cancelled_events_alarms_and_zones_are_ignored(self) -> None:
        text = ical(
            "BEGIN:VTIMEZONE",
            "TZID:Asia/Jakarta",
            "BEGIN:STANDARD",
            "DTSTART:19700101T000000",
            "RRULE:FREQ=HOURLY",
            "END:STANDARD",
            "END:VTIMEZONE",
            *event("DTSTART:20261225", "STATUS:CANCELLED"),
            *event("DTSTART:20261226", "BEGIN:VALARM", "DURATION:nonsense", "END:VALARM"),
        )
        assert [one.first for one in read_ical(text).events] == [day("2026-12-26")]


def first_days(*lines):
    return " ".join(str(each.first) for each in read_ical(ical(*lines)).events)


@pytest.mark.parametrize(
    ("line", "later"),
    [
        ("RRULE:FREQ=DAILY;COUNT=3", "2027-01-02 2027-01-03"),
        ("rrule:freq=monthly;count=2; ", "2027-02-01"),
        ("RRULE:FREQ=YEARLY;BYMONTH=1;BYDAY=FR;BYSETPOS=1;COUNT=2", "2028-01-07"),
        ("RDATE;VALUE=DATE:20270326,20270501", "2027-03-26 2027-05-01"),
        ("RRULE:", ""),
        ("DTEND;TZID=Nowhere;VALUE=DATE:20270101  ", ""),
    ],
)
def test_recurrences(line, later):
    assert first_days(*event(NEW_YEAR, line)) == f"2027-01-01 {later}".strip()


@pytest.mark.parametrize("end", ["20270102T235959", "20270103T000000", "20270103T050000Z"])
def test_all_day_event_whose_end_has_a_time(end):
    assert days(NEW_YEAR, f"DTEND:{end}") == [("2027-01-01", "2027-01-02")]


def test_moved_and_cancelled_occurrences():
    assert (
        first_days(
            *event("UID:a", NEW_YEAR, "RRULE:FREQ=YEARLY;COUNT=3"),
            *event("UID:a", "RECURRENCE-ID;TZID=Asia/Jakarta:20280101T000000", "DTSTART:20280103"),
            *event("UID:a", "RECURRENCE-ID:20290101", "DTSTART:20290101", "STATUS:CANCELLED"),
        )
        == "2027-01-01 2028-01-03"
    )


def test_only_a_higher_sequence_replaces_an_event_with_the_same_uid():
    first, second = event("UID:a", NEW_YEAR), ("UID:a", "DTSTART:20270104")
    assert first_days(*first, *event(*second)) == "2027-01-01 2027-01-04"
    listing = read_ical(ical(*first, *event(*second, "SEQUENCE:1")))
    assert [each.first for each in listing.events] == [day("2027-01-04")]
    (note,) = listing.notes
    assert "superseded" in note and ": 1." in note


@pytest.mark.parametrize(
    "parameter", [';TZID="SE Asia Standard Time"', ";TZID=/example/1/Asia/Jakarta", ";TZID=Kantor"]
)
def test_zone_names_that_are_not_iana(parameter):
    definition = (
        "BEGIN:VTIMEZONE TZID:Kantor BEGIN:STANDARD DTSTART:16010101T000000 TZOFFSETFROM:+0700 "
        "TZOFFSETTO:+0700 RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=10 END:STANDARD END:VTIMEZONE"
    )
    start = f"DTSTART{parameter}:20270817T060000"
    assert first_days(*definition.split(), *event(start)) == "2027-08-16"


def test_floating_time_is_in_the_zone_of_the_file():
    lines = event("DTSTART:20270817T060000", "RRULE:FREQ=DAILY;UNTIL=20270818")
    assert first_days("X-WR-TIMEZONE:Asia/Jakarta", *lines) == "2027-08-16 2027-08-17"


def test_line_folded_inside_a_character():
    data = ical(*event(NEW_YEAR, "SUMMARY:Noël")).encode().replace(b"\xc3", b"\xc3\r\n ")
    assert read_file(data, timezone="UTC").events[0].summary == "Noël"


def test_observances_are_optional():
    text = ical(*event(NEW_YEAR, "DESCRIPTION:Observance\\nTo hide observances\\, go to Settings"))
    assert read_ical(text).optional == {"Observance"}


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("RRULE:FREQ=SECONDLY", "more than once a day"),
        ("RRULE:FREQ=YEARLY;INTERVAL=0", "not valid"),
        ("RRULE:FREQ=YEARLY;BYDAY=XX", "not valid"),
        ("RRULE:FREQ=YEARLY;BYMONTH=2;BYMONTHDAY=30", "never matches"),
        ("RRULE:FREQ=YEARLY;COUNT=2;UNTIL=20300101", "COUNT and UNTIL cannot"),
        ("EXRULE:FREQ=YEARLY", "not supported"),
        ("DTSTART:20270102", "already has"),
        ("DTEND:20271345", "not a date"),
        ("DTEND:00271225", "from 1900 to 2200"),
        ("DTEND:20261224", "ends before it starts"),
        ("DURATION:P9999D", "ten years"),
        ("BEGIN:VEVENT", "no END line"),
        ("END:VTODO", "no matching BEGIN"),
        ("no colon here", "NAME:value"),
    ],
)
def test_error_names_the_line(line, problem):
    with pytest.raises(TimetableError, match=f"line 5 .*{problem}"):
        days(NEW_YEAR, line)


REFUSED_FILES = {
    "ends before END:VCALENDAR": "BEGIN:VCALENDAR\n",
    "must begin with": NEW_YEAR,
    "both have a time": ical(*event("DTSTART:20270101T100000", "DTEND:20270102")),
    "time zone 'Mars/Base'": ical(*event("DTSTART;TZID=Mars/Base:20270101T100000")),
    "no DTSTART": ical(*event("SUMMARY:No day")),
    "200000 lines": ical(*["X:1"] * 200_000),
    "10 levels": ical(*(f"BEGIN:X{depth}" for depth in range(1000))),
    "10000 events": ical(*event(NEW_YEAR) * 10_001),
    "20000 dates": ical(*event(NEW_YEAR, "RRULE:FREQ=DAILY") * 3),
    "never matches": ical(*event(NEW_YEAR, "RRULE:FREQ=YEARLY;BYMONTH=2;BYMONTHDAY=30") * 4000),
    "too many recurrence": ical(*event(NEW_YEAR, "RRULE:FREQ=YEARLY;INTERVAL=99") * 4000),
    "50000 characters": ical(*event(NEW_YEAR, "EXDATE:" + "20260101," * 9000)),
}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("problem", REFUSED_FILES)
def test_malformed_or_oversized_file_is_refused(problem):
    with pytest.raises(TimetableError, match=problem):
        read_ical(REFUSED_FILES[problem])


@pytest.mark.tier("ci")
def test_any_event_gives_days_or_an_error_with_a_line():
    pick = random.Random("ical")
    starts = [NEW_YEAR, "DTSTART;TZID=Asia/Jakarta:20270101T000000", "DTSTART:20270101T090000Z"]
    pieces = [
        *[
            "DTEND:20270102",
            "DURATION:PT1H",
            "EXDATE:20270108",
            "UID:a",
            "SEQUENCE:1",
            "SUMMARY:\\",
        ],
        *["RRULE:FREQ=YEARLY;BYDAY=1MO", "RRULE:FREQ=WEEKLY;UNTIL=20270201T000000Z"],
        *["RDATE;VALUE=PERIOD:20270301T000000Z/P1D", "RECURRENCE-ID;RANGE=THISANDFUTURE:20270108"],
    ]
    for _ in range(400):
        events = [event(pick.choice(starts), *pick.sample(pieces, 3)) for _ in range(2)]
        text = ical(*events[0], *events[1])
        cut = pick.randrange(30, len(text) - 20)
        text = text[:cut] + pick.choice(["", "", "", *'9;:,"T/-']) + text[cut:]
        try:
            is_right = all(a <= b for a, b, _name in read_ical(text).events)
        except TimetableError as error:
            is_right = error.position is not None
        assert is_right, text


def test_a_time_that_contradicts_value_date_is_the_quoted_line() -> None:
    with pytest.raises(TimetableError, match="VALUE=DATE allows no time") as caught:
        days("DTSTART;VALUE=DATE:20270719T140000Z", "DTEND;VALUE=DATE:20270721")
    assert caught.value.token == "DTSTART;VALUE=DATE:20270719T140000Z"
