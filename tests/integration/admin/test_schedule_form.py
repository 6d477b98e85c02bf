"""The schedule form: simple rules, fixes, double submissions, copies and "Save and run now"."""

import re
from datetime import UTC, date, datetime, time
from html import unescape
from typing import Any

import pytest
import time_machine
from django.http import QueryDict
from django.test import Client
from django.urls import reverse
from django.utils import translation

from distcron_app.admin.preview import Note, Preview, build_preview
from distcron_app.forms.schedule import ScheduleForm
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations.pauses import resume
from tests.factories import make_schedule, make_user
from tests.integration.admin.form_data import ADD, inputs, new_schedule_data
from tests.integration.admin.schedule_pages import url
from tests.messages import has_terms
from tests.sizes import size

pytestmark = pytest.mark.django_db

PREVIEW = "admin:distcron_schedule_preview"
ANCHOR = datetime(2027, 1, 1, 5, 30, tzinfo=UTC)
NOW = "2027-01-15T12:00:00+00:00"


def data_after_click(value: str, **typed: Any) -> QueryDict:
    """Return the form data after clicking the button with that value."""
    data = QueryDict(mutable=True)
    for name, each in ({"timezone": "UTC"} | typed | {"_set": value}).items():
        data.setlist(name, each if isinstance(each, list) else [each])
    return ScheduleForm.normalize_data(data)


def preview_of(data: QueryDict, instance: Schedule | None = None) -> Preview:
    with time_machine.travel(NOW, tick=False), translation.override("en"):
        return build_preview(data, instance)


def notes(found: Preview) -> dict[str, Note]:
    return {note.text: note for note in found.notes}


# --- without cron text ----------------------------------------------------------------


@pytest.mark.tier("ci")
def test_a_time_with_weekdays_is_kept_as_cron_text_and_shown_as_it_was_typed(
    admin: Client,
) -> None:
    assert admin.post(reverse(ADD), new_schedule_data()).status_code == 302
    schedule = Schedule.objects.get()
    assert (schedule.kind, schedule.cron) == ("cron", "0 9 * * mon-fri")
    sent = inputs(admin.get(url(schedule)).text)
    assert (sent["kind"], sent["plain_at"]) == (["weeks"], ["09:00"])
    assert sent["plain_weekdays"] == ["1", "2", "3", "4", "5"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("language", size(["id"], full=["en", "id"]))
@pytest.mark.parametrize(
    "values",
    [
        {"cron": "00 09 * * 1-5"},
        {"cron": "*/5 * * * *\n0 0 * * *"},
        {"kind": "interval", "cron": "", "interval_seconds": 5400, "interval_anchor": ANCHOR},
        {
            "kind": "calendar", "cron": "", "calendar_every": 2, "calendar_unit": "weeks",
            "calendar_date": date(2027, 1, 31), "calendar_time": time(17, 45),
        },
        {"job": "project.demo.greet", "arguments": {"name": "a\nb", "language": "id"}},
        {"owner": "finance", "tags": "money nightly", "runbook_url": "https://shop.test/close"},
        {"spread_seconds": 60, "max_attempts": 3, "notes": "x", "delivery": "at_least_once"},
    ],
)  # fmt: skip
def test_the_page_sent_back_as_it_is_changes_nothing(
    admin: Client, values: dict[str, Any], language: str
) -> None:
    make_schedule(**values)
    admin.cookies["django_language"] = language
    before = Schedule.objects.values().get()
    page = admin.get(url(Schedule.objects.get())).text
    answer = admin.post(url(Schedule.objects.get()), inputs(page))
    assert answer.status_code == 302, answer.context["errors"]
    assert Schedule.objects.values().get() == before
    assert AuditEntry.objects.count() == 0


@pytest.mark.tier("ci")
def test_missing_time_is_a_field_error(admin: Client) -> None:
    page = admin.post(reverse(ADD), new_schedule_data(plain_at=""))
    assert list(page.context["adminform"].form.errors) == ["plain_at"]


@pytest.mark.tier("ci")
def test_duplicate_key_is_a_field_error(admin: Client) -> None:
    make_schedule(key="taken")
    page = admin.post(reverse(ADD), new_schedule_data(key="taken"))
    form = page.context["adminform"].form
    assert list(form.errors) == ["key"] and form.has_error("key", "unique")


@pytest.mark.tier("ci")
def test_minutes_and_hours_are_typed_as_such(admin: Client) -> None:
    sent = new_schedule_data(kind="interval", interval_seconds="90", interval_seconds_unit="60")
    assert admin.post(reverse(ADD), sent).status_code == 302
    schedule = Schedule.objects.get()
    assert schedule.interval_seconds == 5400
    assert inputs(admin.get(url(schedule)).text)["interval_seconds"] == ["90"]


# --- notes and their buttons ------------------------------------------------------------


@pytest.mark.tier("ci")
def test_a_button_fills_in_the_form_and_stores_nothing(admin: Client) -> None:
    sent = new_schedule_data(kind="cron", cron="0 0 13 * fri", notes="mine", _preview="1")
    page = admin.post(reverse(ADD), sent).text
    button = re.search(r'<button name="_set" value="([^"]*)"[^>]*>Require both to match', page)
    assert button is not None
    del sent["_preview"]
    page = admin.post(reverse(ADD), sent | {"_set": unescape(button[1])}).text
    assert "on the 13th, only if that is Friday" in page
    assert "0 0 13 * &amp;fri</textarea>" in page and "mine</textarea>" in page
    assert Schedule.objects.count() == AuditEntry.objects.count() == 0


def test_start_jitter_is_offered_for_a_burst(admin: Client) -> None:
    data = data_after_click("", kind="cron", cron="0 4 * * *")
    for _ in range(20):
        make_schedule()
    Schedule.objects.update(next_run_at=preview_of(data).rows[0].at)
    (note,) = preview_of(data).rows[0].notes
    assert has_terms(note.label, ("60 s", "jitter"))
    spread = preview_of(data_after_click(note.value, kind="cron", cron="0 4 * * *"))
    assert any("60 s later" in note for note in notes(spread))


def test_seconds_and_an_unknown_zone_are_fixed_by_a_button() -> None:
    found = preview_of(data_after_click("", kind="cron", cron="0 30 2 * * *"))
    assert found.errors and found.fix is not None
    assert preview_of(data_after_click(found.fix.value)).words == "At 02:30 every day"
    found = preview_of(data_after_click("", kind="cron", cron="30 2 * * *", timezone="Bali"))
    assert found.fix is not None and found.fix.label == "Asia/Makassar"


def test_a_line_of_a_crontab_gives_its_rule_and_suggests_the_job(admin: Client) -> None:
    line = "30 2 * * 1-5 cd /srv && ./manage.py slow_report --all <b>"
    found = preview_of(data_after_click("", kind="cron", cron=line))
    assert found.words == "At 02:30, Monday to Friday"
    note = next(note for text, note in notes(found).items() if "slow_report --all <b>" in text)
    assert data_after_click(note.value)["job"] == "project.demo.slow_report"
    admin.post(reverse(ADD), new_schedule_data(kind="cron", cron=line))
    assert Schedule.objects.get().cron == "30 2 * * 1-5"


def test_midnight_is_another_day_elsewhere() -> None:
    data = data_after_click("", kind="cron", cron="0 0 * * *", timezone="Asia/Jakarta")
    assert any("17:00 UTC the day before" in note for note in notes(preview_of(data)))


def test_second_column_uses_the_viewers_time_zone() -> None:
    data = data_after_click("", kind="cron", cron="30 2 * * *", timezone="Asia/Jakarta")
    data["_viewer_zone"] = "Asia/Tokyo"
    assert preview_of(data).rows[0].other == "Sat 16 Jan 04:30 JST"
    data["_viewer_zone"] = "<script>"
    assert preview_of(data).rows[0].other == "Fri 15 Jan 19:30 UTC"


def test_a_paused_schedule_says_that_nothing_runs() -> None:
    schedule = make_schedule(state="paused")
    found = preview_of(data_after_click("", kind="cron", cron="30 2 * * *"), schedule)
    assert any("paused" in note for note in notes(found))
    assert found.moved is None


def test_a_change_says_which_next_run_it_moves() -> None:
    with time_machine.travel(NOW, tick=False):
        schedule = make_schedule()
    same = data_after_click("", kind="cron", cron="30 2 * * *", timezone="Asia/Jakarta")
    assert preview_of(same, Schedule.objects.get()).moved is None
    later = data_after_click("", kind="cron", cron="30 4 * * *", timezone="Asia/Jakarta")
    moved = ("Sat 16 Jan 02:30 WIB", "Sat 16 Jan 04:30 WIB")
    assert preview_of(later, Schedule.objects.get(pk=schedule.pk)).moved == moved


# --- collapsed sections --------------------------------------------------------------------


@pytest.mark.tier("ci")
def test_collapsed_sections_summarize_non_default_values(admin: Client) -> None:
    page = admin.get(url(make_schedule(priority=3, overlap="queue_all"))).text
    summary = page[page.index('class="dc-more"') :]
    assert "queue all runs · Priority: 3" in summary[: summary.index("</summary>")]


def test_a_group_with_an_error_is_open(admin: Client) -> None:
    page = admin.post(reverse(ADD), new_schedule_data(priority="101")).text
    assert '<details class="dc-more" open>' in page
    group = page[: page.index('name="priority"')].rpartition("<fieldset")[2]
    assert "<details>" not in group


def test_a_job_says_how_many_schedules_use_it(admin: Client) -> None:
    make_schedule(), make_schedule()
    page = admin.get(reverse(ADD)).text
    assert re.search(r"project.demo.heartbeat [^<]*used by 2 schedules", page)
    assert '<optgroup label="Demo">' in page


# --- double submission ----------------------------------------------------------------


def test_a_key_is_made_from_the_name_and_is_free(admin: Client) -> None:
    for _ in range(2):
        admin.post(reverse(ADD), new_schedule_data())
    admin.post(reverse(ADD), new_schedule_data(name="朝の報告"))
    keys = Schedule.objects.order_by("pk").values_list("key", flat=True)
    assert list(keys) == ["morning-report", "morning-report-2", "heartbeat"]


@pytest.mark.tier("ci")
def test_a_double_click_saves_and_runs_once(admin: Client) -> None:
    sent = inputs(admin.get(reverse(ADD)).text) | new_schedule_data(_runonce="1")
    answers = [admin.post(reverse(ADD), sent, follow=True) for _ in range(2)]
    schedule = Schedule.objects.get()
    assert Run.objects.get().trigger == "manual"
    assert "is queued" in answers[0].text
    assert answers[1].redirect_chain == [(url(schedule), 302)]
    assert "already saved" in answers[1].text


@pytest.mark.tier("ci")
def test_a_schedule_that_is_saved_paused_runs_when_a_user_resumes_it(admin: Client) -> None:
    assert 'name="_paused"' in admin.get(reverse(ADD)).text
    admin.post(reverse(ADD), new_schedule_data(_paused="1"))
    schedule = Schedule.objects.get()
    assert (schedule.state, schedule.state_by, schedule.next_run_at) == ("paused", "siti", None)
    assert 'name="_paused"' not in admin.get(url(schedule)).text
    resume([schedule], actor="siti", via="admin")
    assert Schedule.objects.get().next_run_at is not None


@pytest.mark.tier("ci")
def test_enter_after_a_refused_copy_tries_the_copy_again(admin: Client) -> None:
    first = make_schedule()
    sent = inputs(admin.get(url(first)).text) | {"_saveasnew": "1", "timezone": "Mars"}
    page = admin.post(url(first), sent).text
    form = page[page.index('id="schedule_form"') :]
    button = re.search(r'<input type="submit" name="(\w+)"', form)
    assert button is not None and button[1] == "_saveasnew"


@pytest.mark.tier("ci")
def test_resubmitting_different_data_is_not_treated_as_a_double_click(
    admin: Client,
) -> None:
    schedule = make_schedule()
    sent = inputs(admin.get(url(schedule)).text)
    admin.post(url(schedule), sent | {"notes": "first"})
    page = admin.post(url(schedule), sent | {"notes": "second"})
    assert "“first”, you entered “second”" in page.text


@pytest.mark.tier("ci")
def test_save_and_run_requires_the_run_permission() -> None:
    client = Client()
    client.force_login(make_user("distcron.view_schedule", "distcron.add_schedule"))
    assert "_runonce" not in client.get(reverse(ADD)).text
    client.post(reverse(ADD), new_schedule_data(_runonce="1"))
    assert Schedule.objects.count() == 1 and Run.objects.count() == 0


@pytest.mark.tier("ci")
def test_a_copy_has_its_own_key_and_the_secrets_of_the_first(admin: Client) -> None:
    first = make_schedule(name="Report", job="tests.call_api", arguments={"api_key": "s3cret"})
    page = admin.get(url(first)).text
    assert "s3cret" not in page
    sent = inputs(page) | {"_saveasnew": "1", "plain_at": "05:00"}
    assert admin.post(url(first), sent).status_code == 302
    copy = Schedule.objects.exclude(pk=first.pk).get()
    assert (copy.name, copy.key) == ("Report (copy)", f"{first.key}-2")
    assert (copy.arguments, copy.cron) == ({"api_key": "s3cret"}, "0 5 * * *")
    assert Schedule.objects.filter(pk=first.pk, cron="30 2 * * *").exists()
