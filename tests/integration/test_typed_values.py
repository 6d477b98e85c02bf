"""The forms, the CLI and the ORM read typed values with the shared parsers."""

from datetime import UTC, datetime

import pytest
from django.urls import reverse

from distcron_app.forms.actions import PauseForm
from distcron_app.management.cli.arguments import integer_between, seconds
from distcron_app.management.cli.output import times
from distcron_app.models import Schedule
from distcron_app.parsing.arguments import parse_argument
from distcron_app.timetable.zones import zone
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

JOB = "project.demo.heartbeat"
EVENING = datetime(2047, 3, 1, 11, 30, tzinfo=UTC)  # 18:30 in Jakarta
JAKARTA = zone("Asia/Jakarta")
HOURS = {"kind": "interval", "interval_seconds_unit": "3600"}


@pytest.fixture
def add(admin_client):
    def post(**values):
        form = {"name": "a", "job": JOB, "arguments": "{}", "timezone": "UTC", "kind": "cron"}
        return admin_client.post(reverse("admin:distcron_schedule_add"), form | values, follow=True)

    return post


@pytest.mark.tier("ci")
@pytest.mark.parametrize("amount", ["2 ", " 2", "2.0", "+2", "120 menit"])
def test_interval_keeps_its_unit(add, amount):
    add(**HOURS, interval_seconds=amount)
    assert Schedule.objects.get().interval_seconds == 7200


def test_refused_interval_is_shown_again_with_its_unit(add):
    page = add(**HOURS, interval_seconds="2.000", max_runs="1.000").text
    assert "Write 2000 or 2." in page
    assert "Write 1000 or 1." in page
    assert '<option value="3600" selected>' in page
    assert not Schedule.objects.exists()


def test_form_reads_indonesian_spellings(add):
    add(
        kind="days",
        plain_at="18.30",
        timezone="wita",
        ends_at="1 Maret 2047 19.30",
        run_timeout_seconds="1,5 jam",
        backoff="list",
        backoff_delays="30 detik, 5m",
    )
    schedule = Schedule.objects.get()
    assert (schedule.cron, schedule.timezone) == ("30 18 * * *", "Asia/Makassar")
    assert (schedule.ends_at, schedule.run_timeout_seconds) == (EVENING, 5400)
    assert schedule.backoff_delays == "30, 300"


@pytest.mark.tier("ci")
def test_interval_counts_from_its_start(add, admin_client):
    form = admin_client.get(reverse("admin:distcron_schedule_add")).context["adminform"].form
    for anchor in ("", form.initial["interval_anchor"]):
        add(**HOURS, interval_seconds="14 days", starts_at=EVENING, interval_anchor=anchor)
    make_schedule(kind="interval", cron="", interval_seconds=14 * 86_400, starts_at=EVENING)
    assert [each.next_run_at for each in Schedule.objects.all()] == [EVENING] * 3


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "cron", ["0 0 9 * * MONDAY", "@daily 09:00", "0 9 * * mon to fri", "0 9 * * * UTC"]
)
def test_trailing_text_is_refused(add, cron):
    assert list(add(cron=cron).context["adminform"].form.errors) == ["cron"]


def test_save_reports_a_dropped_command_and_a_surprising_step(add):
    page = add(cron="*/90 * * * * /usr/bin/backup").text
    assert "was not saved: /usr/bin/backup" in page
    assert "*/90 matches only 0" in page


def test_every_write_path_stores_the_basic_grammar_and_the_iana_name():
    typed = {"cron": "0/5 22-2 ? * Friday", "timezone": "WIB"}
    make_schedule(**typed)
    Schedule.objects.filter(pk=make_schedule().pk).update(**typed)
    Schedule.objects.bulk_create([Schedule(key="bulk", name="bulk", job=JOB, **typed)])
    changed = make_schedule()
    changed.cron, changed.timezone = typed.values()
    Schedule.objects.bulk_update([changed], list(typed))
    ctl("add", "cli", JOB, typed["cron"], "--tz", "wib")
    stored = list(Schedule.objects.values_list("cron", "timezone"))
    assert stored == [("0-59/5 22-23,0-2 * * fri", "Asia/Jakarta")] * 5


def test_cli_warns_about_a_surprising_step():
    assert "matches only 0" in ctl("next", "*/90 * * * *").out
    assert "matches only 0" in ctl("add", "a", JOB, "*/90 * * * *").error
    assert "last step is 15" in ctl("edit", "a", "--set", "cron=*/45 * * * *").error


@pytest.mark.parametrize(
    "text",
    ["18.30", "18.30.00", "6:30 pm", "19.30 WITA", "+ 1h30m ", "90 menit", "2047-03-01 18.30"],
)
def test_until(text):
    assert times.parse_until(text, "Asia/Jakarta", EVENING.replace(hour=10, minute=0)) == EVENING


def test_compact_date_is_not_a_time_of_day():
    until = times.parse_until("20470302", "UTC", EVENING)
    assert until == datetime(2047, 3, 2, tzinfo=UTC)


@pytest.mark.parametrize("text", ["10", "2047", "2047-03", "01/02/2047", "01.03.47", "18,30"])
def test_ambiguous_until_is_refused(text):
    answer = ctl("pause", make_schedule().key, "--reason", "test", "--until", text)
    assert (answer.code, repr(text) in answer.error) == (2, True)


def test_since_keeps_the_local_time_across_daylight_saving():
    now = datetime(2027, 3, 14, 11, tzinfo=UTC)
    since = times.parse_since("08:00", "America/New_York", now)
    assert since == datetime(2027, 3, 13, 13, tzinfo=UTC)


def test_pause_form_of_the_dashboard_and_api():
    form = PauseForm({"until": "2047-03-01 18.30"}, schedules=[Schedule(timezone="Asia/Jakarta")])
    form.full_clean()
    assert form.cleaned_data["until"] == EVENING


def test_numeric_flags():
    assert (seconds("2m"), seconds("1.500"), integer_between(1, 9)(" 5 ")) == (120, 1.5, 5)


@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        ("bool", "Tidak", False),
        ("int", "1.000", None),
        ("float", "2,5", 2.5),
        ("Decimal", "1.250,50", "1250.50"),
        ("date", "1 Maret 2047", "2047-03-01"),
        ("datetime", "2047-03-01 18.30", "2047-03-01T18:30:00+07:00"),
        ("str", "007", None),
    ],
)
def test_job_argument(kind, text, value):
    assert parse_argument(kind, text, JAKARTA) == value
