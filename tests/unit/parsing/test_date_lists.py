"""Reading pasted and CSV lists of dates."""

import random
from datetime import date

import pytest

from distcron_app.parsing.calendars import read_file
from distcron_app.parsing.date_lists import read_date_list

EXPECTED = [
    (date(2027, 5, 1), date(2027, 5, 1), "Buruh"),
    (date(2027, 12, 24), date(2027, 12, 26), "Noël"),
]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    "text",
    [
        "2027-05-01 Buruh\n2027-12-24 to 2027-12-26 Noël",
        "1. Sabtu, 1 Mei 2027: Buruh\n2. 24\u201326 Desember 2027 - Noël",
        "May 1, 2027, Buruh\n\nDec 24, 2027 - Dec 26, 2027, Noël\n",
        "Buruh: 01/05/2027\nNoël: 24/12/2027 s/d 26/12/2027",
        "Buruh\t5/1/2027 0:00\r\nNoël\t12/24/2027 0:00\t12/26/2027 0:00\r\n",
        "Per 2026-12-01\nNo;Mulai;Selesai;Nama\n1;01.05.2027;;Buruh\n2;24.12.2027;26.12.2027;Noël",
        'Set, NAME ,Date\n2026-01-01,"Buruh",1-May-27\n2026-01-01,Noël,2027-12-24..2027-12-26\n,,',
    ],
)
def test_layouts_give_the_same_days(text, encoding):
    assert read_file(text.encode(encoding), timezone="UTC").events == EXPECTED


def test_skipped_lines_and_columns_are_reported():
    listing = read_date_list("Holidays 2027\nDate,Name,Type\n2027-05-01,Buruh,x\nTBA,Election,x")
    columns, title, undated = listing.notes
    assert "Type" in columns
    assert "Line 1" in title and "Holidays 2027" in title
    assert "Line 4" in undated and "TBA, Election, x" in undated


@pytest.mark.parametrize(
    ("end", "last"),
    [
        ("12/26/2027,12:00:00 AM", 25),
        ("12/26/2027,00:00:00", 25),
        ("12/26/2027,5:00 PM", 26),
        ("12/25/2027,12:00:00 AM", 25),
        ("12/26/2027,", 26),
    ],
)
def test_an_end_time_of_midnight_excludes_the_end_date(end, last):
    listing = read_date_list(f"Subject,Start Date,End Date,End Time\nNoël,12/25/2027,{end}")

    assert listing.events == [(date(2027, 12, 25), date(2027, 12, last), "Noël")]


def test_selected_order_resolves_an_ambiguous_date():
    assert read_date_list("01/05/27 Buruh", order="dmy").events == EXPECTED[:1]
    assert read_date_list("05/01/2027 Buruh", order="mdy").events == EXPECTED[:1]


REFUSED = {
    "Line 1.*Write 2027-05-01 or 2027-01-05": "01/05/2027",
    "Line 3.*ambiguous": "13/01/2027\n01/13/2027\n01/05/2027",
    "for a range": "2027-01-01, 2027-12-25",
    "several dates": "2027-01-01 2027-12-25",
    "own line": "8, 9, 12 Maret 2027 Cuti bersama",
    "after the end": "2027-12-26 to 2027-12-24",
    "Agsutus 2027' is not a date": "17 Agsutus 2027",
    "to 26' is not a date": "2027-12-24 to 26",
    "46508 looks like a spreadsheet serial": "46508,Buruh",
    "quotation mark": '2027-01-01,"New Year\n2027-05-01,Buruh',
    "20000 lines": "2027-01-01\n" * 20_001,
    "200 lines have no date": "log entry\n" * 201,
    "2000 characters": "x" * 2001,
}


@pytest.mark.parametrize("problem", REFUSED)
def test_error_names_the_cause(problem):
    with pytest.raises(ValueError, match=problem):
        read_date_list(REFUSED[problem])


@pytest.mark.parametrize(
    "text",
    [
        "2027-12-24 - 26 Christmas",
        "2027-12-24 to 26 Dec: Christmas",
        "24 December 2027 \u2013 2nd January Winter break",
        "Dec 24, 2027 - Dec 26 Christmas",
        "10 Maret 2027 dan 11 Maret Idul Fitri",
    ],
)
def test_an_incomplete_second_date_does_not_become_the_name(text):
    with pytest.raises(ValueError, match=r"Line 1: .* incomplete date"):
        read_date_list(text)


@pytest.mark.parametrize("name", ["1 Syawal", "10 Maret", "100 years", "25th anniversary"])
def test_a_name_can_start_with_a_number(name):
    assert read_date_list(f"2027-03-10 - {name}").events[0].summary == name


def test_any_text_gives_days_or_an_error_with_a_line():
    pick = random.Random("dates")
    pieces = ["2027-05-01", "1/2/2027", "24", "Mei", "2027", "Date", "End", " to ", *' ,;"\n\t-:#']
    for _ in range(2000):
        text = "".join(pick.choices(pieces, k=pick.randint(0, 10)))
        try:
            is_right = all(first <= last for first, last, _name in read_date_list(text).events)
        except ValueError as error:
            is_right = str(error).startswith("Line ")
        assert is_right, text


@pytest.mark.parametrize("encoding", ["shift_jis", "utf-16", "utf-16-le"])
def test_another_encoding_is_refused(encoding):
    with pytest.raises(ValueError, match="save it as UTF-8"):
        read_file("date,name\r\n2027-01-01,元日\r\n".encode(encoding), timezone="UTC")


@pytest.mark.parametrize(
    "text",
    [
        "date,is_holiday\n2027-01-01,1\n2027-01-02,0",
        "Date;Holiday\n2027-01-01;TRUE\n2027-01-02;FALSE",
        "isHoliday,date\nY,2027-01-01\nN,2027-01-02",
        ",date,is_holiday\n0,2027-01-01,1.0\n1,2027-01-02,0.0",
        "date,Public holiday?\n2027-01-01,x\n2027-01-02,\n2027-01-03",
        "Kalender 2027\ntanggal,hari libur\n1 Januari 2027,ya\n2 Januari 2027,tidak",
        "date,name,not_holiday\n2027-01-01,,no\n2027-01-04,Monday,yes",
        "date,is_weekend,is_working_day\n2027-01-01,0,no\n2027-01-02,1,yes",
        "date\tname\tis_holiday\n2027-01-01\t\t1\n2027-01-02\tStocktaking\t0",
    ],
)
def test_a_yes_no_column_selects_the_holidays(text):
    listing = read_date_list(text)
    assert listing.events == [(date(2027, 1, 1), date(2027, 1, 1), "")]
    assert any("not marked as holidays" in note for note in listing.notes)


def test_a_whole_year_with_flags_keeps_the_names():
    days = [date.fromordinal(date(2027, 1, 1).toordinal() + number) for number in range(365)]
    rows = [f"{day},{day.day == 17},{'Libur' if day.day == 17 else ''}" for day in days]
    listing = read_date_list("\n".join(["date,holiday,name", *rows]))
    assert listing.events == [(day, day, "Libur") for day in days if day.day == 17]
    assert listing.notes == ["Days that are not marked as holidays, and are left out: 353."]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("2027-01-01,1\n2027-01-02,0", "Line 2: .* meaning is unknown"),
        ("2027-01-01,0\n2027-01-02,1", "Line 1: .* meaning is unknown"),
        ("date,status\n2027-01-01,yes\n2027-01-02,no", "Line 3: .* meaning is unknown"),
        ("date,name,flag\n2027-01-01,New Year,1\n2027-01-02,,0", "Line 3: .* meaning is unknown"),
        ("date,is_holiday\n2027-01-01,1\n2027-01-02,half", "Line 3: 'half' .* neither"),
        ("date,is_holiday\n2027-01-01,0\n2027-01-02,", "Line 3: '' .* neither"),
        ("date,working day\n2027-01-01,1\n2027-01-02,", "Line 3: '' .* neither"),
    ],
)
def test_an_unclear_yes_no_column_is_refused(text, problem):
    with pytest.raises(ValueError, match=problem):
        read_date_list(text)


@pytest.mark.parametrize(
    "text",
    [
        "date,name,fixed\n2027-01-01,New Year,True\n2027-03-26,Good Friday,False",
        "date,holiday\n2027-01-01,New Year\n2027-03-26,Good Friday",
        "0,2027-01-01,New Year\n1,2027-03-26,Good Friday",
    ],
)
def test_other_columns_do_not_select(text):
    assert [event[2] for event in read_date_list(text).events] == ["New Year", "Good Friday"]


@pytest.mark.parametrize("header", ["name,start,end\n", ""])
@pytest.mark.parametrize(
    ("ends", "warns"),
    [((2, 2, 2), True), ((2, 2, 5), True), ((2, 2, 1), False), ((2, 5), False), ((2,), False)],
)
def test_end_dates_that_look_exclusive_are_kept_with_a_warning(header, ends, warns):
    rows = [f"Day,2027-0{month}-01,2027-0{month}-0{end}" for month, end in enumerate(ends, 1)]

    listing = read_date_list(header + "\n".join(rows))

    assert tuple(event.last.day for event in listing.events) == ends
    assert any("move each end date back" in note for note in listing.notes) is warns


UPDATED = "\n2027-01-01,2027-06-10,New Year\n2027-05-03,2027-06-10,Spring day"


@pytest.mark.parametrize("first", ["HolidayDate", "HOLIDAYDATE", "holiday-date", "TanggalLibur"])
def test_the_words_of_a_heading_can_be_joined(first):
    listing = read_date_list(f"{first},LastUpdated,HolidayName{UPDATED}")
    assert listing.events == [
        (date(2027, 1, 1), date(2027, 1, 1), "New Year"),
        (date(2027, 5, 3), date(2027, 5, 3), "Spring day"),
    ]


@pytest.mark.parametrize("title", ["", "Holidays,,\n"])
def test_a_range_under_unknown_headings_names_its_columns(title):
    listing = read_date_list(f"{title}Observed,Updated,What{UPDATED}")
    assert "“Observed” and “Updated” were read as the first and last day" in listing.notes[0]


@pytest.mark.parametrize(
    "text", [UPDATED, f"Start,End,Name{UPDATED}", "Von,Bis,Was\n2027-01-01,2027-01-01,Neujahr"]
)
def test_other_lists_get_no_note_about_their_columns(text):
    assert not any("were read as" in note for note in read_date_list(text).notes)
