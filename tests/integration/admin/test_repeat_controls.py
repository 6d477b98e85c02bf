"""The "Repeats" controls store what they say, and a stored schedule reopens in them."""

import random
from calendar import monthrange
from datetime import UTC, date, datetime, time, timedelta
from itertools import count, takewhile
from urllib.parse import parse_qs, urlencode
from zoneinfo import ZoneInfo

import pytest
from django.http import QueryDict
from django.urls import reverse

from distcron_app.forms.repeat.controls import CONTROLS, controls_of
from distcron_app.forms.timing import TIMING_FIELDS, TimingForm
from distcron_app.forms.values import button_value
from distcron_app.models import AuditEntry, Calendar, Schedule
from tests.factories import make_schedule
from tests.integration.admin.form_data import ADD, inputs, new_schedule_data
from tests.integration.admin.schedule_pages import url

pytestmark = pytest.mark.django_db

FIRST_DAY = date(2051, 1, 1)
DAYS = [FIRST_DAY + timedelta(days=number) for number in range(731)]
QUARTERS = {"quarter1": 1, "quarter2": 2, "quarter3": 0}


def bind(values, instance=None):
    return TimingForm(QueryDict(urlencode(values, doseq=True)), instance=instance)


def reopened(schedule):
    """Return what a browser would post for the unchanged form."""
    values = {each.name: each.value() for each in TimingForm(instance=schedule)}
    return {name: "" if value is None else value for name, value in values.items()}


def columns(schedule):
    return {name: getattr(schedule, name) for name in TIMING_FIELDS}


def make_calendar(weekdays="6,7", holidays=(), timezone="Asia/Jakarta"):
    name = f"Calendar {Calendar.objects.count()}"
    calendar = Calendar.objects.create(name=name, weekdays=weekdays, timezone=timezone)
    for day in holidays:
        calendar.entries.create(first=day, last=day)
    calendar.refresh_from_db()
    return calendar


def random_controls(rng):
    """Return a value for every control, including those that the choice does not display."""

    def some(numbers, most):
        return rng.sample(list(numbers), rng.randint(1, most))

    def clock():
        return time(rng.randrange(24), rng.choice([0, 0, 15, 30, rng.randrange(60)]))

    return {
        "kind": rng.choice(["interval", "days", "weeks", "months", "months", "years", "years"]),
        "timezone": rng.choice(["Asia/Jakarta", "America/New_York", "UTC"]),
        "interval_seconds": 60 * rng.choice([45, 60, 90, 120, 180, 240, 420]),
        "interval_frequency": rng.choice(["always", "period", "period"]),
        "interval_anchor": datetime.combine(FIRST_DAY, time(0, rng.randrange(60))),
        "period_from": clock(),
        "period_until": clock(),
        "period_weekdays": some(range(1, 8), 7),
        "days_frequency": rng.choice(["each", "few"]),
        "weeks_frequency": rng.choice(["each", "few"]),
        "months_frequency": rng.choice(["each", "each", "few", *QUARTERS]),
        "calendar_every": rng.randint(1, 13),
        "calendar_date": rng.choice([*DAYS[:60], *DAYS[27:31] * 5]),
        "plain_months": some(range(1, 13), rng.choice([2, 12])),
        "plain_on": rng.choice(["days", "weekday", "before_end", "first_working", "last_working"]),
        "plain_day": some([*range(32), 0, 0, 31], 4),
        "plain_nth": rng.randrange(5),
        "plain_nth_weekday": rng.randint(1, 7),
        "plain_weekdays": some(range(1, 8), rng.choice([1, 1, 7])),
        "plain_at": clock(),
        "plain_also_at": [clock() for _ in range(rng.choice([0, 0, 1, 2, 9]))],
        "plain_before_end": rng.choice([1, 3, 28, 30]),
        "ends": rng.choice(["never", "never", "date", "runs", "either"]),
        "ends_at_date": rng.choice(DAYS[400:]),
        "ends_at_time": rng.choice(["", "", "12:00"]),
        "max_runs": rng.randint(1, 30),
        "run_at": "no time",
        "cron": "no expression",
    }


def is_in_cycle(values, day):
    first, every = values["calendar_date"], values["calendar_every"]
    if day < first:
        return False
    if values["kind"] == "days":
        return (day - first).days % every == 0
    if values["kind"] == "weeks":
        is_weekday = [day.isoweekday()] == values["plain_weekdays"]
        return is_weekday and (day - first).days // 7 % every == 0
    months = (day.year - first.year) * 12 + day.month - first.month
    return months % every == 0 and day.day == min(first.day, monthrange(day.year, day.month)[1])


def is_day_of_month(values, day, is_working):
    month = [day.replace(day=number + 1) for number in range(monthrange(day.year, day.month)[1])]
    if values["plain_on"] == "days":
        return day in [month[number - 1] for number in values["plain_day"] if number <= len(month)]
    if values["plain_on"] == "weekday":
        same = [each for each in month if each.isoweekday() == values["plain_nth_weekday"]]
        return day == same[values["plain_nth"] - 1]
    if values["plain_on"] == "before_end":
        return (month[-1] - day).days == values["plain_before_end"]
    working = [each for each in month if is_working(each)]
    return day == working[0 if values["plain_on"] == "first_working" else -1]


def is_run_day(values, day, is_working):
    kind, frequency = values["kind"], values.get(f"{values['kind']}_frequency")
    if frequency == "few":
        return is_in_cycle(values, day)
    if kind in ("days", "weeks"):
        return kind == "days" or day.isoweekday() in values["plain_weekdays"]
    if kind == "years" and day.month not in values["plain_months"]:
        return False
    if frequency in QUARTERS and day.month % 3 != QUARTERS[frequency]:
        return False
    return is_day_of_month(values, day, is_working)


def expected_times(values, is_working):
    """Return the local times that the controls describe, without any of the product's code."""
    if values["kind"] != "interval":
        days = [day for day in DAYS if is_run_day(values, day, is_working)]
        times = sorted({values["plain_at"], *values["plain_also_at"]})
        return [datetime.combine(day, at) for day in days for at in times]
    step, zone = timedelta(seconds=values["interval_seconds"]), ZoneInfo(values["timezone"])
    if values["interval_frequency"] == "always":
        first = values["interval_anchor"].replace(tzinfo=zone).astimezone(UTC)
        steps = ((first + number * step).astimezone(zone) for number in count())
        return [
            at.replace(tzinfo=None) for at in takewhile(lambda at: at.date() <= DAYS[-1], steps)
        ]
    found = []
    for day in [FIRST_DAY - timedelta(days=1), *DAYS]:
        at, until = (datetime.combine(day, values[end]) for end in ("period_from", "period_until"))
        until += timedelta(days=until < at)
        while at <= until and day.isoweekday() in values["period_weekdays"]:
            found.append(at)
            at += step
    return found


def expected_end(values):
    at = time.fromisoformat(values["ends_at_time"] or "23:59:59")
    end = datetime.combine(values["ends_at_date"], at, ZoneInfo(values["timezone"]))
    return (
        end if values["ends"] in ("date", "either") else None,
        values["max_runs"] if values["ends"] in ("runs", "either") else None,
    )


def stored_times(schedule):
    zone = ZoneInfo(schedule.timezone)
    start, end = (datetime.combine(day, time(), zone) for day in (FIRST_DAY, date(2053, 1, 2)))
    found = schedule.timetable().between(start - timedelta(seconds=1), end)
    return [at.astimezone(zone).replace(tzinfo=None) for at in found]


def comparable(times):
    """Drop what is outside the two years, and the hours that the DST policies decide."""
    return [
        at
        for at in times
        if FIRST_DAY <= at.date() <= DAYS[-1]
        and not (at.month in (3, 11) and at.day <= 14 and at.isoweekday() == 7 and at.hour <= 3)
    ]


def must_be_refused(values):
    if values.get(f"{values['kind']}_frequency") == "few" and values["plain_also_at"]:
        return True
    if values["kind"] == "weeks":
        return values["weeks_frequency"] == "few" and len(values["plain_weekdays"]) > 1
    if values["kind"] == "interval" and values["interval_frequency"] == "period":
        first, last = (values[end] for end in ("period_from", "period_until"))
        minutes = (last.hour * 60 + last.minute - first.hour * 60 - first.minute) % 1440
        return minutes * 60 < values["interval_seconds"]
    return False


@pytest.mark.parametrize(
    "seed",
    [
        *range(30),
        *(pytest.param(seed, marks=pytest.mark.tier("matrix")) for seed in range(30, 120)),
    ],
)
def test_controls_give_the_dates_that_they_describe_and_survive_reopening(seed):
    rng = random.Random(seed)
    values, days_off, holidays = random_controls(rng), {6, 7}, set()
    if "plain_on" in controls_of(values) and "working" in values["plain_on"] and seed % 3:
        days_off = rng.choice([{6, 7}, {7}, {5, 6}])
        holidays = {day for day in DAYS if not 3 < day.day < 28 and rng.random() < 0.3}
        weekdays = ",".join(map(str, days_off))
        values["calendar"] = make_calendar(weekdays, holidays, values["timezone"]).pk
    expected = expected_times(
        values, lambda day: day.isoweekday() not in days_off and day not in holidays
    )

    form = bind(values)
    assert form.is_valid() == (bool(expected) and not must_be_refused(values)), form.errors
    if form.errors:
        assert form.errors.keys() <= set(controls_of(values))
        return
    assert comparable(stored_times(form.instance)) == comparable(expected)

    stored = make_schedule(**columns(form.instance))
    posted = reopened(stored)
    assert (stored.ends_at, stored.max_runs) == expected_end(values)
    assert posted["ends"] == values["ends"]
    assert posted["kind"] not in ("cron", "calendar")
    untouched, copy = bind(posted, Schedule.objects.get()), bind(posted)
    assert untouched.is_valid() and columns(untouched.instance) == columns(stored)
    assert copy.is_valid() and comparable(stored_times(copy.instance)) == comparable(expected)


MONTHLY = {"kind": "months", "months_frequency": "each", "plain_at": "09:00"}
PERIOD = {"kind": "interval", "interval_frequency": "period", "interval_seconds": "15"} | {
    "interval_seconds_unit": "60",
    "period_from": "09:00",
    "period_until": "17:00",
    "period_weekdays": ["1", "2", "3", "4", "5"],
}
FORTNIGHTLY = {"kind": "weeks", "weeks_frequency": "few", "calendar_every": "2"} | {
    "calendar_date": "2051-01-02",
    "plain_weekdays": ["5"],
}


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "words"),
    [
        (FORTNIGHTLY, "Every 2 weeks on Friday at 09:00 from 6 January 2051"),
        (MONTHLY | {"plain_day": ["1", "15"]}, "At 09:00 on the 1st and 15th"),
        (
            MONTHLY | {"plain_on": "weekday", "plain_nth": "2", "plain_nth_weekday": "2"},
            "At 09:00 on the second Tuesday of the month",
        ),
        (MONTHLY | {"plain_on": "first_working"}, "At 09:00 on the first weekday of the month"),
        (MONTHLY | {"plain_on": "last_working"}, "At 09:00 on the last weekday of the month"),
        (
            MONTHLY | {"months_frequency": "quarter1", "plain_day": ["1"]},
            "At 09:00 on the 1st of January, April, July and October",
        ),
        (PERIOD, "Every 15 minutes from 09:00 to 17:00, Monday to Friday"),
    ],
)
def test_common_schedules_need_no_cron_syntax(admin_client, values, words):
    assert admin_client.post(reverse(ADD), new_schedule_data(**values)).status_code == 302
    schedule = Schedule.objects.get()
    assert schedule.in_words() == words
    page = admin_client.get(url(schedule)).content.decode()
    assert inputs(page)["kind"] == [values["kind"]]
    assert page.count(words) == 1
    assert "field-upcoming_shown" not in page


PAST, FUTURE = date(2020, 1, 31), date(2051, 1, 31)  # a Friday and a Tuesday


def cycle(every, unit, first):
    values = {"calendar_every": every, "calendar_unit": unit, "calendar_date": first}
    return {"kind": "calendar", "cron": "", **values}


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ({"cron": "@daily"}, {"kind": "days", "days_frequency": "each", "plain_at": "00:00"}),
        ({"cron": "00 09 * * 1-5"}, {"kind": "weeks", "plain_weekdays": "1 2 3 4 5"}),
        ({"cron": "0 9 * * 0-6"}, {"kind": "days"}),
        ({"cron": "0 9 15,L * *"}, {"kind": "months", "plain_day": "15 0"}),
        ({"cron": "0 9 * * L0"}, {"kind": "months", "plain_nth": "0", "plain_nth_weekday": "7"}),
        ({"cron": "0 9 LW */3 *"}, {"months_frequency": "quarter1", "plain_on": "last_working"}),
        ({"cron": "0 9,17 * * *"}, {"kind": "days", "plain_also_at": "17:00 "}),
        ({"cron": "@yearly"}, {"kind": "years", "plain_months": "1", "plain_day": "1"}),
        ({"cron": "*/5 * * * *"}, {"interval_frequency": "always", "interval_seconds": "5"}),
        ({"cron": "15 * * * *"}, {"kind": "interval", "interval_frequency": "always"}),
        ({"cron": "0 */6 * * *"}, {"interval_frequency": "period", "period_until": "18:00"}),
        ({"cron": "0,30 9-16 * * 1"}, {"kind": "interval", "period_until": "16:30"}),
        ({"cron": "*/20 22-5 * * *"}, {"period_from": "22:00", "period_until": "05:40"}),
        *(
            ({"cron": text}, {"kind": "cron"})
            for text in (
                *("0 18 L * mon-fri", "0 9 13 * &fri", "0 9 15W * *", "0 9 * * fri#5"),
                *("0 9 * jan *", "0 9 * * mon#1,fri#2", "*/45 * * * *", "0 9 * * *\n17 18 * * 1"),
                *("0 9 1,L-3 * *", "0 18-5 * * mon"),
            )
        ),
        (cycle(1, "days", PAST), {"kind": "days", "days_frequency": "each"}),
        (cycle(1, "days", FUTURE), {"kind": "days", "days_frequency": "few"}),
        (cycle(1, "weeks", PAST), {"weeks_frequency": "each", "plain_weekdays": "5"}),
        (cycle(2, "weeks", PAST), {"weeks_frequency": "few", "plain_weekdays": "5"}),
        (cycle(3, "months", PAST), {"months_frequency": "quarter1", "plain_day": "0"}),
        (cycle(12, "months", PAST), {"kind": "years", "plain_months": "1"}),
        (cycle(1, "months", date(2020, 1, 30)), {"kind": "months", "months_frequency": "few"}),
        ({"kind": "interval", "cron": "", "interval_seconds": 7}, {"interval_seconds": "7"}),
    ],
    ids=str,
)
def test_stored_schedule_reopens_in_its_simplest_form_and_saves_unchanged(
    admin_client, stored, shown
):
    schedule = make_schedule(**stored)
    schedule.refresh_from_db()
    posted = inputs(admin_client.get(url(schedule)).content.decode())
    assert {name: " ".join(posted[name]) for name in shown} == shown
    assert admin_client.post(url(schedule), posted).status_code == 302
    saved = Schedule.objects.get()
    assert (columns(saved), saved.version) == (columns(schedule), schedule.version)
    assert not AuditEntry.objects.exists()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("cron", "action", "weekdays", "shown"),
    [
        ("0 9 L * *", "previous", "6,7", "last_working"),
        ("0 9 LW * *", "previous", "6,7", "last_working"),
        ("0 9 1 * *", "next", "7", "first_working"),
        ("0 9 1 * *", "previous", "6,7", "days"),
        ("0 9 L * *", "previous", "", "days"),
        ("0 9 LW * *", "skip", "6,7", "cron"),
        ("0 9 1W * *", "next", "7", "cron"),
    ],
)
def test_working_day_is_shown_only_if_the_calendar_makes_it_one(cron, action, weekdays, shown):
    calendar = make_calendar(weekdays)
    schedule = make_schedule(
        cron=cron, calendar=calendar, calendar_action=action, timezone=calendar.timezone
    )
    posted = reopened(schedule)
    assert posted["plain_on" if posted["kind"] == "months" else "kind"] == shown
    form = bind(posted, Schedule.objects.get())
    assert form.is_valid() and columns(form.instance) == columns(schedule)


def test_working_day_follows_a_calendar_that_is_added_or_removed():
    schedule, calendar = make_schedule(cron="0 9 1W * *"), make_calendar()
    for selected, cron in ((calendar.pk, "0 9 1 * *"), ("", "0 9 1W * *")):
        form = bind(reopened(schedule) | {"calendar": selected}, schedule)
        assert form.is_valid()
        assert (form.save().cron, schedule.calendar_action) == (cron, "next")


@pytest.mark.parametrize(
    ("values", "words"),
    [
        (MONTHLY | {"plain_on": "first_working"}, "first working day of the month"),
        (
            {"kind": "years", "plain_months": ["6"], "plain_on": "last_working"},
            "last working day of June",
        ),
    ],
)
def test_working_day_with_a_calendar_is_described_as_it_was_chosen(values, words):
    form = bind(new_schedule_data(**values, calendar=make_calendar().pk))
    assert form.is_valid() and form.instance.in_words() == f"At 09:00 on the {words}"


@pytest.mark.tier("ci")
def test_moving_away_from_the_calendars_date_warns(admin_client):
    calendar = make_calendar(timezone="UTC")
    schedule = make_schedule(
        cron="0 6 1 * *", timezone="UTC", calendar=calendar, calendar_action="next"
    )
    warning = "the date is different in the calendar"
    assert warning not in admin_client.get(url(schedule)).text
    data = {
        "ids": schedule.pk,
        "timezone": "Asia/Jakarta",
        "confirm": "yes",
        "idempotency_key": "key-of-the-form",
    }
    move = admin_client.post(reverse("admin:distcron_schedule_act", args=["zone"]), data)
    assert warning in move.text

    schedule.timezone = "Asia/Jakarta"
    schedule.save()
    for page in (url(schedule), schedule.get_absolute_url()):
        assert warning in admin_client.get(page).text


@pytest.mark.parametrize(
    ("calendar", "message"),
    [({"weekdays": ""}, "excludes no weekdays"), ({"timezone": "UTC"}, "the date is different")],
)
def test_calendar_that_would_miss_the_working_day_is_refused(calendar, message):
    values = MONTHLY | {"plain_on": "last_working", "plain_at": "02:00"}
    form = bind(new_schedule_data(**values, calendar=make_calendar(**calendar).pk))
    assert list(form.errors) == ["calendar"] and message in form.errors["calendar"][0]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "field", "message"),
    [
        ({"kind": "weeks", "plain_weekdays": []}, "plain_weekdays", "at least one weekday"),
        ({"kind": "weeks", "plain_at": ""}, "plain_at", "Enter a time of day"),
        (MONTHLY | {"plain_on": "before_end"}, "plain_before_end", "Enter a number"),
        (
            {
                "kind": "years",
                "plain_months": ["2"],
                "plain_on": "before_end",
                "plain_before_end": 30,
            },
            "plain_before_end",
            "no such day",
        ),
        ({"kind": "days", "plain_also_at": ["soon"]}, "plain_also_at", "not a time"),
        (
            {"kind": "days", "plain_also_at": [f"10:0{n}" for n in range(10)]},
            "plain_also_at",
            "at most 10",
        ),
        (MONTHLY, "plain_day", "at least one day"),
        ({"kind": "years", "plain_day": ["1"]}, "plain_months", "at least one month"),
        ({"kind": "years", "plain_day": ["30"], "plain_months": ["2"]}, "plain_day", "no such day"),
        (FORTNIGHTLY | {"plain_weekdays": ["1", "5"]}, "plain_weekdays", "Select one weekday"),
        (FORTNIGHTLY | {"calendar_date": ""}, "calendar_date", "Enter a date"),
        (FORTNIGHTLY | {"calendar_date": "9999-12-31"}, "calendar_date", "2199"),
        (FORTNIGHTLY | {"calendar_every": "0"}, "calendar_every", "520"),
        (PERIOD | {"interval_seconds_unit": "1"}, "interval_seconds", "return early"),
        (PERIOD | {"interval_seconds": "13", "period_from": "00:00"}, "interval_seconds", "fit"),
        (PERIOD | {"interval_seconds": "600"}, "interval_seconds", "longer than the period"),
        (PERIOD | {"period_until": "09:00"}, "period_until", "differs"),
        (PERIOD | {"period_from": "09:00:30"}, "period_from", "without seconds"),
        (PERIOD | {"period_weekdays": ["8"]}, "period_weekdays", "valid choice"),
        (MONTHLY | {"plain_on": "never", "plain_day": ["1"]}, "plain_on", "valid choice"),
    ],
)
def test_error_is_on_the_control_that_caused_it(admin_client, values, field, message):
    errors = bind(new_schedule_data(**values)).errors
    assert list(errors) == [field] and message in errors[field][0]
    preview = admin_client.post(
        reverse("admin:distcron_schedule_preview"), new_schedule_data(**values)
    )
    assert message in preview.content.decode()


@pytest.mark.tier("ci")
def test_unlisted_choice_is_displayed_only_after_it_was_posted(admin_client):
    assert 'name="kind" value="calendar"' not in admin_client.get(reverse(ADD)).text
    page = admin_client.post(reverse(ADD), new_schedule_data(kind="calendar", name="")).text
    assert inputs(page)["kind"] == ["calendar"]


@pytest.mark.parametrize("cron", ["0 9 L * *", "0 9 * * L5", "*/15 9-16 * * mon", "0 9 LW * *"])
def test_button_overrides_every_control_that_it_depends_on(cron):
    values = random_controls(random.Random(1)) | {"calendar": make_calendar().pk}
    button = button_value({"kind": "cron", "cron": cron})
    assert parse_qs(button).keys() <= {"kind", "interval_seconds_unit", *CONTROLS}
    form = bind(values | {"_set": button})
    assert form.is_valid()
    assert (form.instance.cron, form.instance.calendar_action) == (cron, "skip")


def test_a_working_day_with_several_times_is_one_sentence():
    values = MONTHLY | {"plain_on": "last_working", "plain_also_at": "17:15"}
    form = bind(new_schedule_data(**values, calendar=make_calendar().pk))
    assert form.is_valid()
    assert form.instance.in_words() == "At 09:00 and 17:15 on the last working day of the month"


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"ends_at_date": "2090-03-01"}, ", until 1 March 2090"),
        # The last hour of this day occurs twice.
        ({"ends_at_date": "2051-04-01", "timezone": "America/Santiago"}, ", until 1 April 2051"),
        ({"ends": "runs", "max_runs": "5", "ends_at_time": "09:00"}, ", at most 5 runs"),
        ({"ends": "never", "max_runs": "1", "ends_at": "2090-03-01"}, ""),
        ({"ends": "runs", "max_runs": "1"}, ", at most 1 run"),
        ({"ends": "date", "ends_at": "2090-03-01"}, ", until 00:00 on 1 March 2090"),
        ({"ends_at": "2090-03-01T09:30", "ends_at_time": "01:00"}, ", until 09:30 on 1 March 2090"),
    ],
)
def test_the_end_is_described(values, words):
    form = bind(new_schedule_data(kind="days", **values))
    assert form.is_valid() and form.instance.in_words() == f"At 09:00 every day{words}"


@pytest.mark.parametrize(
    ("values", "field"),
    [
        ({"ends": "date"}, "ends_at"),
        ({"ends": "runs"}, "max_runs"),
        ({"starts_at_time": "09:00"}, "starts_at"),
        ({"starts_at_date": "0027-03-01"}, "starts_at"),
        ({"starts_at_date": "20271-03-01"}, "starts_at"),
    ],
)
def test_an_incomplete_start_or_end_is_refused_and_shown_again(values, field):
    form = bind(new_schedule_data(**values))
    assert list(form.errors) == [field]
    shown = inputs(f'id="schedule_form" {form["ends"]} {form[field]}')
    assert [*values.values()] in shown.values()


@pytest.mark.parametrize("use_tz", [True, False])
def test_dates_with_and_without_a_time_are_in_the_schedules_zone(settings, use_tz):
    settings.USE_TZ = use_tz
    dates = {"starts_at_date": "2090-03-01", "ends_at_date": "2090-03-02", "ends_at_time": "10:00"}
    form = bind(new_schedule_data(**dates, timezone="America/New_York"))
    assert form.is_valid()
    assert form.instance.starts_at == datetime(2090, 3, 1, 5, tzinfo=UTC)
    assert form.instance.ends_at == datetime(2090, 3, 2, 15, tzinfo=UTC)


@pytest.mark.tier("ci")
def test_the_page_clears_a_run_limit_and_a_checkbox(admin_client):
    schedule = make_schedule(max_runs=50, fail_on_logged_error=True)
    posted = inputs(admin_client.get(url(schedule)).text)
    assert posted["max_runs"] == ["50"]

    del posted["fail_on_logged_error"]
    assert admin_client.post(url(schedule), posted | {"ends": "never"}).status_code == 302
    schedule.refresh_from_db()
    assert (schedule.max_runs, schedule.fail_on_logged_error) == (None, False)
