"""The live preview of the schedule form."""

import re
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import time_machine
from django.conf import settings
from django.db import connection
from django.http import QueryDict
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import translation

import distcron_app
from distcron_app.admin.preview import MAX_PER_MINUTE, Note, Preview, build_preview
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Calendar, CalendarEntry, Maintenance, Run, Schedule
from tests.cost import at_most_calls
from tests.factories import make_run, make_schedule, make_user
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db

PREVIEW = "admin:distcron_schedule_preview"
ADD = "admin:distcron_schedule_add"
HOSTILE = "<script>alert('x')</script>"
NOW = "2027-01-15T12:00:00+00:00"


def form_values(**values: Any) -> dict[str, Any]:
    return {"kind": "cron", "cron": "30 2 * * *", "timezone": "Asia/Jakarta"} | values


def preview_of(instance: Schedule | None = None, **values: Any) -> Preview:
    """Return the preview for the given input, as of mid-January 2027."""
    with time_machine.travel(NOW, tick=False), translation.override("en"):
        return build_preview(post_data(**values), instance)


def post_data(**values: Any) -> QueryDict:
    data = QueryDict(mutable=True)
    data.update(form_values(**values))
    return data


def texts(notes: list[Note]) -> list[str]:
    return [note.text for note in notes]


def utc(found: Preview) -> list[str]:
    return [row.at.removesuffix(":00+00:00") for row in found.rows]


# --- content ------------------------------------------------------------------


def test_the_next_ten_scheduled_times_are_shown_in_the_zone_in_utc_and_how_soon() -> None:
    found = preview_of()
    assert found.words == "At 02:30 every day"
    assert len(found.rows) == 10
    first = found.rows[0]
    assert (first.local, first.other) == ("Sat 16 Jan 02:30 WIB", "Fri 15 Jan 19:30 UTC")
    assert first.relative == "in 7 h 30 min"
    assert found.notes == [] and first.notes == []


def test_several_rules_run_at_the_scheduled_times_of_all_of_them() -> None:
    found = preview_of(cron="0 1 * * *\r\n0 2 * * *\r\n\r\n", timezone="UTC")
    assert utc(found)[:3] == ["2027-01-16T01:00", "2027-01-16T02:00", "2027-01-17T01:00"]


def test_a_rule_of_months_is_clamped_and_says_so() -> None:
    found = preview_of(
        kind="calendar", cron="", calendar_every="1", calendar_unit="months",
        calendar_date="2027-01-31", calendar_time="09:00", timezone="UTC",
    )  # fmt: skip
    assert utc(found)[:2] == ["2027-01-31T09:00", "2027-02-28T09:00"]
    assert ["31st" in text for text in texts(found.notes)] == [True]


def test_a_scheduled_time_moved_out_of_a_gap_says_so() -> None:
    found = preview_of(timezone="America/New_York", starts_at="2027-03-13T12:00:00")
    assert found.rows[0].local == "Sun 14 Mar 03:00 EDT"
    (note,) = texts(found.rows[0].notes)
    assert "02:30" in note and "14 March 2027" in note and "03:00" in note
    assert found.rows[1].notes == []


def test_a_gap_that_is_skipped_is_not_among_the_scheduled_times() -> None:
    found = preview_of(timezone="America/New_York", starts_at="2027-03-13T12:00:00", gap="skip")
    assert found.rows[0].local == "Mon 15 Mar 02:30 EDT"


def test_a_scheduled_time_that_dst_repeats_says_which_one_runs() -> None:
    found = preview_of(
        cron="30 1 * * *", timezone="America/New_York", starts_at="2027-11-06T12:00:00"
    )
    assert found.rows[0].local == "Sun 7 Nov 01:30 EDT"
    assert "happens twice" in found.rows[0].notes[0].text


def test_both_passes_of_a_fold_are_shown_with_their_abbreviations() -> None:
    found = preview_of(
        cron="30 1 * * *", timezone="America/New_York", starts_at="2027-11-06T12:00:00",
        fold="both",
    )  # fmt: skip
    local = [row.local for row in found.rows[:2]]
    assert local == ["Sun 7 Nov 01:30 EDT", "Sun 7 Nov 01:30 EST"]


def holidays(*days: date) -> Calendar:
    calendar = Calendar.objects.create(name="Holidays", timezone="Asia/Jakarta")
    for day in days:
        CalendarEntry.objects.create(calendar=calendar, first=day, last=day, summary=HOSTILE)
    return calendar


def test_screen_readers_hear_the_next_run_that_is_not_skipped() -> None:
    calendar, client = holidays(date(2027, 1, 16)), Client()
    with time_machine.travel(NOW, tick=False):
        client.force_login(make_user(is_superuser=True))
        page = client.post(reverse(PREVIEW), form_values(calendar=calendar.pk)).text
    skipped, following, *_later = preview_of(calendar=calendar.pk).rows
    assert skipped.skipped
    assert f"Next run: {following.local}</span>" in page


def test_an_excluded_day_is_struck_and_says_why() -> None:
    calendar = holidays(date(2027, 1, 17))
    found = preview_of(calendar=calendar.pk)
    assert [bool(row.skipped) for row in found.rows[:3]] == [False, True, False]
    assert found.rows[1].skipped == f"2027-01-17 is excluded: {HOSTILE}"
    client = Client()
    with time_machine.travel(NOW, tick=False):
        client.force_login(make_user(is_superuser=True))
        page = client.post(reverse(PREVIEW), form_values(calendar=calendar.pk)).text
    assert page.count("<del>") == 1
    assert "Skipped: 2027-01-17 is excluded: &lt;script&gt;" in page
    assert "<script" not in page


def test_a_scheduled_time_moved_from_an_excluded_day_says_so() -> None:
    calendar = holidays(date(2027, 1, 17))
    found = preview_of(cron="30 2 17 * *", calendar=calendar.pk, calendar_action="next")
    assert found.rows[0].local == "Mon 18 Jan 02:30 WIB"
    (note,) = texts(found.rows[0].notes)
    assert "excluded day" in note


@pytest.mark.parametrize(
    ("cron", "text"),
    [
        ("0 0 13 * fri", ("either", "weekday")),
        ("*/7 * * * *", "7"),
        ("0 0 31 * *", "31st"),
        ("0 0 29 2 *", ("rarely", "29 February 2028")),
    ],
)
def test_schedule_wide_notes_are_shown_first(cron: str, text: Terms) -> None:
    assert any(has_terms(note.text, text) for note in preview_of(cron=cron).notes)


def test_no_more_scheduled_times_are_shown_than_the_limit_leaves() -> None:
    assert len(preview_of(max_runs="3").rows) == 3


def test_a_skipped_scheduled_time_does_not_count_against_the_limit() -> None:
    found = preview_of(max_runs="2", calendar=holidays(date(2027, 1, 17)).pk)
    assert [bool(row.skipped) for row in found.rows] == [False, True, False]


def test_nothing_is_left_after_the_end() -> None:
    found = preview_of(ends_at="2027-01-15T20:00:00")
    assert (found.rows, texts(found.notes)) == ([], ["No scheduled times remain."])


def test_new_schedule_shows_its_maximum_jitter() -> None:
    (note,) = texts(preview_of(spread_seconds="600").notes)
    assert "600 s later" in note


def test_the_delay_of_a_stored_schedule_is_the_one_that_the_scheduler_takes() -> None:
    schedule = make_schedule(spread_seconds=600)
    at = datetime(2027, 1, 15, 19, 30, tzinfo=UTC)
    delay = int((schedule.spread(at) - at).total_seconds())
    found = preview_of(Schedule.objects.get(), spread_seconds="600")
    assert found.rows[0].at == "2027-01-15T19:30:00+00:00"
    assert texts(found.notes) == [f"Each run starts {delay} s later."]


def test_random_delays_are_shown_for_each_scheduled_time() -> None:
    schedule = make_schedule(spread_seconds=600, spread_by="random", spread_key="tenant-7")
    found = preview_of(spread_seconds="600", spread_by="random", spread_key="tenant-7")
    planned = [datetime.fromisoformat(row.at) for row in found.rows]
    delays = [int((schedule.spread(at) - at).total_seconds()) for at in planned]
    assert [texts(row.notes) for row in found.rows] == [
        [f"Starts {each} s later."] for each in delays
    ]
    assert found.notes == []


def test_simultaneous_schedules_are_counted_in_one_query() -> None:
    at = preview_of().rows[0].at
    for _ in range(21):
        make_schedule()
    Schedule.objects.update(next_run_at=at)
    with CaptureQueriesContext(connection) as captured:
        found = preview_of()
    (note,) = texts(found.rows[0].notes)
    assert "21 other schedules" in note
    assert found.rows[1].notes == []
    assert len([q for q in captured.captured_queries if "next_run_at" in q["sql"]]) == 1


def test_simultaneous_count_excludes_the_schedule_itself_and_paused_ones() -> None:
    at = preview_of().rows[0].at
    for _ in range(20):
        make_schedule()
    Schedule.objects.update(next_run_at=at)
    assert preview_of(Schedule.objects.first()).rows[0].notes == []
    Schedule.objects.update(state="paused", next_run_at=at)
    assert preview_of().rows[0].notes == []


def test_the_preview_shows_the_scheduled_times_that_are_planned() -> None:
    schedule = make_schedule(cron="*/20 8-10 * * mon-fri\n15 3 1 * *", timezone="Europe/London")
    data = post_data(cron=schedule.cron, timezone=schedule.timezone)
    planned = [at.isoformat() for at in schedule.upcoming(10)]
    assert [row.at for row in build_preview(data, None, database_now()).rows] == planned


# --- errors and hostile input ------------------------------------------------------


@pytest.mark.parametrize(
    ("values", "label", "text"),
    [
        ({"cron": "0 25 * * *"}, "Cron expression", "25"),
        ({"timezone": "Jakrta"}, "Time zone", "Did you mean Asia/Jakarta?"),
        ({"kind": "interval", "interval_seconds": "0"}, "Every", ""),
        ({"kind": "calendar", "calendar_every": "0"}, "Every", ""),
        ({"kind": "calendar", "calendar_every": "1"}, "Starting on", ""),
        ({"starts_at": "yesterday"}, "Start date", "not a date"),
        ({"max_runs": "0"}, "Maximum runs", "at least 1"),
        ({"spread_seconds": "86401"}, "Start jitter (seconds)", "86,400"),
        ({"calendar": "9"}, "Holiday calendar", "valid choice"),
        ({"gap": "jump"}, "DST: skipped times", "valid choice"),
    ],
)
def test_errors_name_their_field(values: dict[str, str], label: str, text: str) -> None:
    found = preview_of(**values)
    assert [name for name, _message in found.errors] == [label]
    assert text in found.errors[0][1]
    assert found.rows == []


def test_an_empty_form_is_not_an_error(admin: Client) -> None:
    page = admin.post(reverse(PREVIEW), form_values(cron="")).text
    assert "Enter a schedule" in page and "errorlist" not in page


HOSTILE_RULES = [
    "* * * * *",
    ",".join(["*/1"] * 40) + " * * * *",
    "0-59/1,1-58/3,2-57/5 0-23/1,1-22/3 1-31/1 * *",
    "0 0 31 2 *",
    "0 0 29 2 mon#5",
    "0 0 30 2 *\n" * 10,
    "59 23 31 12 0-7\n" * 10,
    "9" * 2000,
    "*/" * 900,
    "\x00 * * * *",
    "٣ * * * *",
    HOSTILE,
    "%s %(x)s {} * *",
]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("rule", HOSTILE_RULES)
def test_a_hostile_text_takes_little_work(rule: str) -> None:
    place = "America/St_Johns"
    build_preview(
        post_data(cron="0 1 29 2 mon#5", timezone=place), None
    )  # fills the caches of zone data
    data = post_data(cron=rule, timezone=place)
    with at_most_calls(100_000):
        build_preview(data, None)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("rule", HOSTILE_RULES)
def test_a_hostile_rule_gets_an_inert_response(admin: Client, rule: str) -> None:
    answer = admin.post(reverse(PREVIEW), form_values(cron=rule))
    assert answer.status_code == 200
    assert "<script" not in answer.text


def test_a_response_takes_little_work(admin: Client) -> None:
    calendar = holidays(date(2027, 1, 17))
    sent = form_values(cron="*/20 8-10 * * mon-fri\n15 3 1 * *", calendar=calendar.pk)
    admin.post(reverse(PREVIEW), sent)
    with at_most_calls(100_000):
        admin.post(reverse(PREVIEW), sent)


@pytest.mark.parametrize("field", ["kind", "timezone", "starts_at", "calendar", "spread_key"])
def test_hostile_text_is_inert_in_every_field(admin: Client, field: str) -> None:
    page = admin.post(reverse(PREVIEW), form_values(**{field: HOSTILE}))
    assert page.status_code == 200
    assert "<script" not in page.text


# --- permissions and cost ------------------------------------------------------------


def test_only_post_is_allowed(admin: Client) -> None:
    assert admin.get(reverse(PREVIEW)).status_code == 405


def script_delay_ms() -> int:
    """Return the form's debounce delay."""
    script = (
        Path(distcron_app.__file__).parent / "static" / "distcron_app" / "admin" / "schedule.js"
    )
    found = re.search(r"const DELAY_MS = (\d+);", script.read_text())
    assert found
    return int(found[1])


def test_rate_limit_allows_continuous_typing_and_rejects_faster_requests(
    admin: Client, settings: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert 60_000 / script_delay_ms() <= MAX_PER_MINUTE * 0.8
    # Users in other tests have the same ids and share the rate limit in Redis.
    own = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "LOCATION": "previews"}
    settings.CACHES = {**settings.CACHES, "default": own}
    monkeypatch.setattr("distcron_app.admin.preview.MAX_PER_MINUTE", 2)
    with time_machine.travel(database_now(), tick=False) as now:
        answers = [admin.post(reverse(PREVIEW), form_values()) for _request in range(3)]
        assert [answer.status_code for answer in answers] == [200, 200, 429]
        assert "2 previews" in answers[2].text
        # The script reads these parts of each response. The job's inputs are unchanged.
        assert 'data-values="{}"' in answers[2].text
        assert 'data-part="arguments"' not in answers[2].text
        other = Client()
        other.force_login(make_user(is_superuser=True))
        assert other.post(reverse(PREVIEW), form_values()).status_code == 200
        now.shift(60)
        assert admin.post(reverse(PREVIEW), form_values()).status_code == 200


@pytest.mark.parametrize("backend", ["dummy.DummyCache", "redis.RedisCache"])
def test_a_cache_that_does_not_count_allows_every_request(
    admin: Client, settings: Any, monkeypatch: pytest.MonkeyPatch, backend: str
) -> None:
    monkeypatch.setattr("distcron_app.admin.preview.MAX_PER_MINUTE", 0)
    away = {"BACKEND": f"django.core.cache.backends.{backend}", "LOCATION": "redis://127.0.0.1:1"}
    settings.CACHES = {**settings.CACHES, "default": away}
    assert admin.post(reverse(PREVIEW), form_values()).status_code == 200


def test_a_post_without_the_token_is_refused() -> None:
    client = Client(enforce_csrf_checks=True)
    client.force_login(make_user(is_superuser=True))
    assert client.post(reverse(PREVIEW), form_values()).status_code == 403


def test_an_anonymous_user_is_sent_to_sign_in() -> None:
    answer = Client().post(reverse(PREVIEW), form_values())
    assert answer.status_code == 302 and "login" in answer.headers["Location"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("permission", "for_new", "for_stored"),
    [("add", 200, 403), ("change", 403, 200), ("view", 403, 403)],
)
def test_preview_requires_permission_to_save(
    permission: str, for_new: int, for_stored: int
) -> None:
    schedule = make_schedule()
    client = Client()
    client.force_login(make_user(f"distcron.{permission}_schedule"))
    address = reverse(PREVIEW)
    assert client.post(address, form_values()).status_code == for_new
    answer = client.post(f"{address}?schedule={schedule.pk}", form_values())
    assert answer.status_code == for_stored


@pytest.mark.parametrize("number", ["0", "x", "999999999999999999999", "1'--"])
def test_a_schedule_that_is_not_there_is_previewed_as_a_new_one(admin: Client, number: str) -> None:
    assert admin.post(f"{reverse(PREVIEW)}?schedule={number}", form_values()).status_code == 200


def rows() -> list[Any]:
    tables = (Schedule, AuditEntry, Run, Calendar, CalendarEntry)
    return [list(model.objects.order_by("pk").values()) for model in tables]


def test_nothing_is_written(admin: Client) -> None:
    schedule = make_schedule(calendar=holidays(date(2027, 1, 17)))
    before = rows()
    with CaptureQueriesContext(connection) as captured:
        admin.post(f"{reverse(PREVIEW)}?schedule={schedule.pk}", form_values(cron="0 4 * * *"))
    assert rows() == before
    written = ("INSERT", "UPDATE", "DELETE")
    assert not [q for q in captured.captured_queries if q["sql"].startswith(written)]


def test_it_takes_few_queries_whatever_there_is(admin: Client) -> None:
    for _ in range(20):
        make_schedule()
    admin.post(reverse(PREVIEW), form_values())
    with CaptureQueriesContext(connection) as captured:
        admin.post(reverse(PREVIEW), form_values())
    # Session, user, the constraint of the kind in its savepoint, others at the same second.
    assert len(captured.captured_queries) <= 7


# --- without JavaScript -----------------------------------------------------------


@pytest.mark.django_db
def test_times_in_maintenance_are_not_announced_as_runs() -> None:
    Maintenance.objects.create(is_on=True, until=datetime(2047, 1, 2, 12, tzinfo=UTC))
    found = preview_of(cron="0 9 * * *", timezone="UTC", starts_at="2047-01-01 00:00")
    assert [row.relative == "in maintenance" for row in found.rows[:3]] == [True, True, False]
    assert found.next_run == found.rows[2]
    assert "No run starts during maintenance mode" in found.notes[0].text


def complete(**values: Any) -> dict[str, Any]:
    return form_values(
        name="Report",
        key="report",
        job="project.demo.heartbeat",
        arguments="",
        delivery="at_most_once",
        notes="keep me",
    ) | {"_preview": "Preview"} | values  # fmt: skip


@pytest.mark.tier("ci")
def test_the_button_shows_the_form_again_with_the_preview(admin: Client) -> None:
    page = admin.post(reverse(ADD), complete(cron="0 4 * * *"))
    assert page.status_code == 200
    assert "At 04:00 every day" in page.text and page.text.count("<time datetime=") == 10
    assert "keep me</textarea>" in page.text and "0 4 * * *</textarea>" in page.text
    assert "errornote" not in page.text
    assert Schedule.objects.count() == AuditEntry.objects.count() == 0


@pytest.mark.tier("ci")
def test_the_button_changes_no_stored_schedule(admin: Client) -> None:
    schedule = make_schedule()
    before = rows()
    address = reverse("admin:distcron_schedule_change", args=[schedule.pk])
    page = admin.post(address, complete(cron="0 4 * * *", seen_version=1))
    assert "At 04:00 every day" in page.text
    assert f'value="{schedule.version}"' in page.text
    assert rows() == before


def test_the_button_shows_validation_errors(admin: Client) -> None:
    page = admin.post(reverse(ADD), complete(cron="0 25 * * *")).text
    preview_at = page.index("data-distcron-preview")
    assert "<li>Cron expression: " in page[preview_at:]
    assert "0 25 * * *</textarea>" in page


def test_the_first_button_saves_so_that_enter_does(admin: Client) -> None:
    page = admin.get(reverse(ADD)).text
    form = page[page.index('id="schedule_form"') :]
    buttons = re.findall(r'<(?:button|input type="submit")[^>]* name="(\w+)"', form)
    assert buttons[0] == "_save"
    assert 'formaction="#distcron-preview"' in page and 'id="distcron-preview"' in page


def test_a_viewer_has_no_button_and_no_region() -> None:
    schedule = make_schedule()
    client = Client()
    client.force_login(make_user("distcron.view_schedule"))
    page = client.get(reverse("admin:distcron_schedule_change", args=[schedule.pk])).text
    assert "_preview" not in page and "data-distcron-preview" not in page


def test_the_script_is_small_and_not_inline(admin: Client) -> None:
    script = Path(distcron_app.__file__).parent / "static/distcron_app/admin/schedule.js"
    assert script.stat().st_size <= 8000
    page = admin.get(reverse(ADD)).text
    assert f'src="{settings.STATIC_URL}distcron_app/admin/schedule.js"' in page


def test_the_preview_is_in_the_users_language(admin: Client) -> None:
    admin.cookies["django_language"] = "id"
    page = admin.post(reverse(PREVIEW), form_values(cron="0 4 * * mon")).text
    assert "Senin" in page


def test_the_first_scheduled_time_is_later_than_now() -> None:
    first = preview_of(kind="interval", cron="", interval_seconds="60").rows[0]
    assert first.at == "2027-01-15T12:01:00+00:00"


def test_warns_if_runs_take_longer_than_the_period() -> None:
    schedule = make_schedule(kind="interval", cron="", interval_seconds=60)
    start = database_now() - timedelta(hours=1)
    for number in range(5):
        make_run(
            schedule=schedule,
            started_at=start,
            finished_at=start + timedelta(minutes=3),
            scheduled_at=start + timedelta(minutes=number),
        )
    found = preview_of(schedule, kind="interval", cron="", interval_seconds="60")
    (note,) = texts(found.notes)
    assert "180 s" in note and "60 s" in note
