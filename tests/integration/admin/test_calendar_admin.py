"""Editing, importing and auditing holiday calendars in the admin."""

import re
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import Client
from django.urls import reverse

from distcron_app.clock import utc_now
from distcron_app.forms.calendars import CalendarForm
from distcron_app.models import AuditEntry, Calendar, CalendarEntry, Schedule
from tests.factories import make_schedule, make_user
from tests.integration.admin.form_data import inputs
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

ADD = "admin:distcron_calendar_add"
LIST = "admin:distcron_calendar_changelist"
HOSTILE = "<script>alert('x')</script>"
EVENT = "BEGIN:VEVENT\r\nDTSTART;VALUE=DATE:{}\r\nSUMMARY:{}\r\nEND:VEVENT\r\n"


def url(calendar: Calendar, view: str = "change") -> str:
    return reverse(f"admin:distcron_calendar_{view}", args=[calendar.pk])


def make_calendar(*days: str, **values: Any) -> Calendar:
    calendar = Calendar.objects.create(**{"name": "Holidays", "timezone": "UTC"} | values)
    for day in days:
        at = date.fromisoformat(day)
        CalendarEntry.objects.create(calendar=calendar, first=at, last=at)
    return calendar


def add_form_data(*days: tuple[str, str, str], **values: Any) -> dict[str, Any]:
    """Return a form of new entries, each as (first, last, summary)."""
    form: dict[str, Any] = {
        "name": "Holidays",
        "timezone": "Asia/Jakarta",
        "weekdays": "",
        "entries-TOTAL_FORMS": len(days),
        "entries-INITIAL_FORMS": 0,
    }
    for number, (first, last, summary) in enumerate(days):
        row = {"first": first, "last": last, "summary": summary}
        form |= {f"entries-{number}-{name}": value for name, value in row.items()}
    return form | values


def change_form_data(calendar: Calendar, **values: Any) -> dict[str, Any]:
    """Return the form of a stored calendar as its page shows it."""
    entries = list(calendar.entries.all())
    form = add_form_data(
        *((str(each.first), str(each.last), each.summary) for each in entries),
        name=calendar.name,
        timezone=calendar.timezone,
        weekdays=calendar.weekdays,
        seen_version=CalendarForm(instance=calendar).version,
    )
    form["entries-INITIAL_FORMS"] = len(entries)
    for number, each in enumerate(entries):
        form |= {f"entries-{number}-id": each.pk, f"entries-{number}-calendar": calendar.pk}
    return form | values


def ical(*events: tuple[str, str], name: str = "days.ics") -> SimpleUploadedFile:
    body = "".join(EVENT.format(day, summary) for day, summary in events)
    return SimpleUploadedFile(name, f"BEGIN:VCALENDAR\r\n{body}END:VCALENDAR\r\n".encode())


def stored() -> list[tuple[str, str, str]]:
    return [(str(e.first), str(e.last), e.summary) for e in CalendarEntry.objects.all()]


def errors(page: Any) -> dict[str, list[str]]:
    return {name: list(texts) for name, texts in page.context["adminform"].form.errors.items()}


# --- manual entry ------------------------------------------------------------


def test_a_calendar_is_added_with_its_days_and_audited_once(admin: Client) -> None:
    days = ("2027-01-01", "2027-01-01", "New Year"), ("2027-12-24", "2027-12-26", "")
    assert admin.post(reverse(ADD), add_form_data(*days, weekdays="6,7")).status_code == 302
    assert stored() == list(days)
    entry = AuditEntry.objects.get()
    assert (entry.actor, entry.verb, entry.object_type) == ("siti", "add", "calendar")
    assert entry.after == {
        "name": "Holidays",
        "timezone": "Asia/Jakarta",
        "weekdays": "6,7",
        "entries": ["2027-01-01 New Year", "2027-12-24 – 2027-12-26"],
    }
    assert LogEntry.objects.count() == 1


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "field", "text"),
    [
        ({"timezone": "Jakrta"}, "timezone", "Did you mean Asia/Jakarta?"),
        ({"weekdays": "sat"}, "weekdays", "numbers from 1 to 7"),
        ({"weekdays": "8"}, "weekdays", "numbers from 1 to 7"),
        ({"name": ""}, "name", "required"),
    ],
)
def test_an_error_is_on_the_field_that_is_wrong(
    admin: Client, values: dict[str, str], field: str, text: str
) -> None:
    found = errors(admin.post(reverse(ADD), add_form_data(**values)))
    assert list(found) == [field]
    assert text in found[field][0]
    assert Calendar.objects.count() == 0


def test_a_range_that_runs_backwards_is_refused_in_its_row(admin: Client) -> None:
    page = admin.post(reverse(ADD), add_form_data(("2027-01-02", "2027-01-01", "x")))
    assert "before the first day" in page.text
    assert Calendar.objects.count() == 0


def test_a_change_is_audited_with_the_days_that_went_and_came(admin: Client) -> None:
    calendar = make_calendar("2027-01-01", "2027-05-01")
    form = change_form_data(
        calendar, **{"entries-0-DELETE": "on", "entries-1-summary": "Labour Day"}
    )
    assert admin.post(url(calendar), form).status_code == 302
    entry = AuditEntry.objects.get()
    assert entry.before == {"entries": ["2027-01-01", "2027-05-01"]}
    assert entry.after == {"entries": ["2027-05-01 Labour Day"]}


def test_saving_without_a_change_writes_nothing_and_plans_nothing(admin: Client) -> None:
    calendar = make_calendar("2027-01-01")
    schedule = make_schedule(calendar=calendar)
    assert admin.post(url(calendar), change_form_data(calendar)).status_code == 302
    assert AuditEntry.objects.count() == 0
    assert Schedule.objects.get().next_run_at == schedule.next_run_at is not None


def test_new_day_replans_the_calendars_schedules(admin: Client) -> None:
    calendar = make_calendar()
    make_schedule(calendar=calendar)
    other = make_schedule()
    form = change_form_data(calendar) | add_form_data(("2027-01-01", "2027-01-01", ""))
    admin.post(url(calendar), form)
    assert Schedule.objects.get(calendar=calendar).next_run_at is None
    assert Schedule.objects.get(pk=other.pk).next_run_at is not None


def test_a_single_day_is_typed_once_and_can_be_moved(admin):
    admin.post(reverse(ADD), add_form_data(("2027-01-05", "", "")))
    calendar = Calendar.objects.get()
    assert admin.get(url(calendar)).text.count('value="2027-01-05"') == 1
    moved = {"entries-0-first": "2027-01-02", "entries-0-last": ""}
    admin.post(url(calendar), change_form_data(calendar, **moved))
    assert stored() == [("2027-01-02", "2027-01-02", "")]


@pytest.mark.tier("ci")
@pytest.mark.every_database
def test_a_large_calendar_opens_at_today_and_stays_editable(admin):
    calendar, today = make_calendar(), utc_now().date()
    days = [today + timedelta(days=7 * week + 3) for week in range(-500, 200)]
    calendar.replace_entries((day, day, "Day") for day in days)
    page = admin.get(url(calendar))
    assert "Entries 501–540 of 700" in page.text
    assert f'value="{days[0]}"' in admin.get(url(calendar), {"days": 0}).text
    first = page.context["inline_admin_formsets"][0].formset.forms[0].instance
    assert first.first == days[500]
    form = add_form_data((days[500], "", "Day"), (today, "", "Election"))
    form["seen_version"] = inputs(page.text, "calendar_form")["seen_version"]
    form |= {"entries-INITIAL_FORMS": 1, "entries-0-id": first.pk, "entries-0-DELETE": "on"}
    assert admin.post(url(calendar), form).status_code == 302
    assert set(calendar.entries.values_list("first", flat=True)) == {*days, today} - {days[500]}


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("last", "warned"), [("2014-12-25", True), ("2199-12-25", False)])
def test_warning_when_the_calendar_runs_out(admin, last, warned):
    calendar = make_calendar(last)
    schedule = make_schedule(calendar=calendar)
    for text in (
        admin.get(url(calendar)).text,
        admin.get(schedule.get_absolute_url()).text,
        ctl("next", schedule.key).out,
        ctl("doctor", "--json").out,
    ):
        assert (f"no dates after {last}" in text) is warned
    assert ("needs more dates" in admin.get(reverse(LIST)).text) is warned


# --- import ----------------------------------------------------------------------


def confirm(client, preview, **values):
    """Submit a preview with the checkboxes as they are displayed."""
    form = inputs(preview.text, "import_form") | {"_import": ""} | values
    return client.post(preview.request["PATH_INFO"], form, follow=True)


def names():
    return [name for _first, _last, name in stored()]


def test_import_is_previewed_keeps_typed_days_and_leaves_out_observances(admin):
    file = ical(("20270817", HOSTILE), ("20271231", "Malam Tahun Baru\r\nDESCRIPTION:Perayaan"))
    preview = admin.post(reverse(ADD), add_form_data(("2027-01-04", "", "Typed"), ical=file))
    assert "Malam Tahun Baru" in preview.text
    assert HOSTILE not in preview.text
    assert not Calendar.objects.exists()
    confirm(admin, preview)
    assert names() == ["Typed", HOSTILE]
    assert AuditEntry.objects.get().after["entries"] == [
        "2027-01-04 Typed",
        f"2027-08-17 {HOSTILE}",
    ]


def test_cancelled_import_returns_to_the_entered_form(admin):
    preview = admin.post(reverse(ADD), add_form_data(dates="2027-01-01"))
    page = admin.post(reverse(ADD), inputs(preview.text, "import_form") | {"_cancel": ""})
    assert not Calendar.objects.exists()
    form = inputs(page.text, "calendar_form")
    assert admin.post(reverse(ADD), form).status_code == 302
    assert (Calendar.objects.get().name, stored()) == ("Holidays", [])


@pytest.mark.tier("ci")
@pytest.mark.every_database
def test_import_adds_once_and_replaces_on_request(admin):
    calendar = make_calendar("2047-08-17")
    make_schedule(calendar=calendar)
    preview = admin.post(
        url(calendar), change_form_data(calendar, dates="1 Mei 2047 A\n2047-06-01 B")
    )
    confirm(admin, preview)
    assert Schedule.objects.get().excluded(datetime(2047, 5, 1, tzinfo=UTC))
    assert "Already in the calendar: 2." in confirm(admin, preview).text
    assert "Select at least one" in confirm(admin, preview, events=[]).text
    again = confirm(admin, preview, events=["1"], replace=calendar.revision)
    assert "changed after this preview" in again.text
    assert names() == ["A", "B", ""]
    confirm(admin, again, events=["1"], replace=Calendar.objects.get().revision)
    assert names() == ["B"]


def test_import_of_a_country_in_a_popup(admin):
    preview = admin.post(reverse(ADD), add_form_data(country="indonesia", years="2", _popup="1"))
    assert "popup_response" in confirm(admin, preview, _popup="1").text
    assert CalendarEntry.objects.filter(first__month=8, summary="Independence Day").count() == 2


@pytest.mark.tier("ci")
def test_import_with_more_names_than_form_fields(admin):
    lines = [f"{date(2010, 1, 1) + timedelta(days=n)} Day {n}" for n in range(1500)]
    preview = admin.post(reverse(ADD), add_form_data(dates="\n".join(lines)))
    assert "in the past" in preview.text
    confirm(admin, preview)
    assert CalendarEntry.objects.count() == 1500


def test_confirmation_needs_the_permission(admin, client):
    calendar = make_calendar()
    preview = admin.post(url(calendar), change_form_data(calendar, dates="2027-01-01"))
    client.force_login(make_user("distcron.view_calendar", username="viewer"))
    assert confirm(client, preview).status_code == 403
    client.force_login(make_user("distcron.add_calendar", username="adder"))
    assert confirm(client, preview).status_code == 403
    assert "nothing was imported" in confirm(admin, preview, pending="damaged").text
    confirm(client, client.post(reverse(ADD), add_form_data(name="Own", dates="2027-01-02")))
    assert CalendarEntry.objects.get().calendar.name == "Own"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "text"),
    [
        ({"ical": ical(("2027011", ""))}, "line 3"),
        ({"ical": ical()}, "No dates were found"),
        ({"ical": SimpleUploadedFile("a.ics", b"x" * 5_000_001)}, "larger than 5 MB"),
        ({"ical": SimpleUploadedFile("a.xlsx", b"PK\x03\x04")}, "Save it as CSV"),
        (
            {"ical": SimpleUploadedFile("a.csv", "date\n2027-01-07,Рождество".encode("cp1251"))},
            "a.csv: Line 2 is not UTF-8 text. Open the file and save it as UTF-8.",
        ),
        ({"dates": "2027-01-01\n01/02/2027"}, "Line 2"),
        ({"country": "Atlantis"}, "Unknown country"),
        ({"country": "US-XX"}, "US-CA"),
        ({"country": "ID", "dates": "2027-01-01"}, "one source"),
    ],
)
def test_a_refused_source_saves_nothing(admin, values, text):
    assert text in errors(admin.post(reverse(ADD), add_form_data(**values)))[next(iter(values))][0]
    assert not Calendar.objects.exists()


# --- the list, deleting, permissions ----------------------------------------------


def test_weekdays_are_checkboxes_shown_by_name(admin: Client) -> None:
    assert admin.post(reverse(ADD), add_form_data(weekdays=["6", "7"])).status_code == 302
    calendar = Calendar.objects.get()
    assert calendar.weekdays == "6,7"
    page = admin.get(url(calendar)).text
    ticked = re.findall(r'name="weekdays" value="(\d)"[^>]* checked', page)
    assert ticked == ["6", "7"]
    assert ">Sat, Sun<" in admin.get(reverse(LIST)).text


def test_the_list_shows_how_many_days_and_which_schedules(admin: Client) -> None:
    calendar = make_calendar("2027-01-01")
    CalendarEntry.objects.create(
        calendar=calendar, first=date(2027, 12, 24), last=date(2027, 12, 26)
    )
    make_schedule(calendar=calendar)
    make_schedule(calendar=calendar)
    page = admin.get(reverse(LIST)).text
    assert re.search(r'class="field-days_listed"[^>]*>4<', page)
    assert f'?calendar__id__exact={calendar.pk}">2 schedules</a>' in page
    listed = admin.get(
        reverse("admin:distcron_schedule_changelist"), {"calendar__id__exact": calendar.pk}
    )
    assert len(listed.context["cl"].result_list) == 2


def test_a_calendar_names_the_schedules_that_use_it(admin: Client) -> None:
    calendar = make_calendar()
    schedule = make_schedule(calendar=calendar, name="Close invoices")
    page = admin.get(url(calendar)).text
    address = reverse("admin:distcron_schedule_change", args=[schedule.pk])
    assert f'<a href="{address}">Close invoices</a>' in page


def test_a_calendar_in_use_is_not_deleted_and_its_schedules_are_listed(admin: Client) -> None:
    calendar = make_calendar()
    make_schedule(calendar=calendar, name="Close invoices")
    page = admin.post(url(calendar, "delete"), {"post": "yes"})
    assert page.status_code == 200 and "Close invoices" in page.text
    admin.post(
        reverse(LIST),
        {"action": "delete_selected", "_selected_action": [calendar.pk], "post": "yes"},
    )
    assert Calendar.objects.count() == 1
    assert AuditEntry.objects.count() == 0


def test_deleting_a_free_calendar_is_audited(admin: Client) -> None:
    calendar = make_calendar("2027-01-01")
    admin.post(url(calendar, "delete"), {"post": "yes"})
    assert Calendar.objects.count() == CalendarEntry.objects.count() == 0
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.before["entries"]) == ("delete", ["2027-01-01"])
    shown = admin.get(reverse("admin:distcron_auditentry_change", args=[entry.pk]))
    assert "Holidays" in shown.text


def test_calendar_change_permission_covers_its_days() -> None:
    calendar = make_calendar("2027-01-01")
    client = Client()
    client.force_login(make_user("distcron.change_calendar"))
    form = change_form_data(calendar, **{"entries-0-DELETE": "on"})
    assert client.post(url(calendar), form).status_code == 302
    assert stored() == []


def test_a_viewer_sees_the_days_and_changes_nothing() -> None:
    calendar = make_calendar("2027-01-01", weekdays="6,7")
    client = Client()
    client.force_login(make_user("distcron.view_calendar"))
    page = client.get(url(calendar)).text
    assert "6,7" in page and "Jan. 1, 2027" in page and 'type="file"' not in page
    assert client.post(url(calendar), change_form_data(calendar, name="x")).status_code == 403
    assert client.post(reverse(ADD), add_form_data()).status_code == 403


def test_hostile_names_are_inert(admin: Client) -> None:
    calendar = make_calendar(name=HOSTILE)
    CalendarEntry.objects.create(
        calendar=calendar, first=date(2027, 1, 1), last=date(2027, 1, 1), summary=HOSTILE
    )
    make_schedule(calendar=calendar, name=HOSTILE)
    for address in (reverse(LIST), url(calendar), url(calendar, "delete")):
        page = admin.get(address).text
        assert "<script>alert(" not in page, address
        assert "&lt;script&gt;" in page, address


@pytest.mark.tier("ci")
@pytest.mark.parametrize("language", ["en", "id"])
def test_every_page_renders_in_both_languages(admin: Client, language: str) -> None:
    calendar = make_calendar("2027-01-01")
    admin.cookies["django_language"] = language
    for address in (reverse(LIST), reverse(ADD), url(calendar)):
        assert admin.get(address).status_code == 200
