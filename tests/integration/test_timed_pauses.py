"""Every page and command shows the runs after a timed pause, as a node runs them."""

from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django.http import QueryDict

from distcron_app import schedules
from distcron_app.admin.preview import build_preview
from distcron_app.forms.actions import PauseForm
from distcron_app.forms.fields import UntilField
from distcron_app.models import Calendar, Run, Schedule
from distcron_app.queries.monitoring.badges import feed
from distcron_app.queries.monitoring.schedule_summary import summarize_schedules
from distcron_app.queries.run_explanations.upcoming import upcoming_runs
from distcron_app.queries.scheduling.schedules import next_effective_run
from distcron_app.testing import frozen_clock, run_until
from tests.factories import make_schedule, make_user
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

# A Sunday.
NOW = datetime(2090, 3, 5, 20, 10, tzinfo=UTC)
RESUME = datetime(2090, 3, 6, 2, 30, tzinfo=UTC)
END = datetime(2090, 3, 6, 5, 30, tzinfo=UTC)
MISFIRE = {"on_resume": "misfire"}
RUN_ALL = MISFIRE | {"misfire": "run_all", "catchup_window_seconds": 86_400}


@pytest.fixture(autouse=True)
def clock():
    with frozen_clock(NOW) as frozen:
        yield frozen


def paused(key="close", until=RESUME, **values):
    make_schedule(key, **{"cron": "0 * * * *", "timezone": "UTC"} | values)
    schedules.pause(key, reason="Stocktaking", until=until)
    return Schedule.objects.get(key=key)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("values", "hours"),
    [
        ({}, [3, 4, 5]),
        ({"cron": "30 * * * *"}, [3, 4, 5]),
        ({"max_runs": 2}, [3, 4]),
        ({"ends_at": RESUME}, []),
        ({"starts_at": RESUME + timedelta(hours=1)}, [4, 5]),
        ({"spread_seconds": 600}, [3, 4, 5]),
        (MISFIRE, [2, 3, 4, 5]),
        (MISFIRE | {"cron": "30 * * * *"}, [2, 3, 4, 5]),
        (MISFIRE | {"max_runs": 2}, [2, 3]),
        (MISFIRE | {"misfire": "skip"}, [3, 4, 5]),
        (RUN_ALL | {"misfire": "skip", "misfire_grace_seconds": 6000}, [1, 2, 3, 4, 5]),
        (MISFIRE | {"start_deadline_seconds": 600}, [3, 4, 5]),
        (MISFIRE | {"kind": "once", "cron": "", "run_at": RESUME - timedelta(hours=1)}, [1]),
        (RUN_ALL | {"catchup_max": 2}, [1, 2, 3, 4, 5]),
        (RUN_ALL | {"catchup_max": 3, "catchup_per_minute": 2}, [0, 1, 2, 3, 4, 5]),
        (RUN_ALL | {"max_runs": 2}, [21, 22]),
        (RUN_ALL | {"max_runs": 2, "start_deadline_seconds": 7200}, [1, 2]),
        (RUN_ALL | {"catchup_per_minute": 1, "start_deadline_seconds": 1810}, [3, 4, 5]),
        (RUN_ALL | {"weekdays": "7"}, [0, 1, 2, 3, 4, 5]),
        (RUN_ALL | {"weekdays": "1"}, [21, 22, 23]),
    ],
    ids=str,
)
def test_the_predicted_runs_are_those_that_a_node_starts(values, hours):
    values = dict(values)
    if weekdays := values.pop("weekdays", ""):
        values["calendar"] = Calendar.objects.create(name="x", weekdays=weekdays, timezone="UTC")
    schedule = paused(**values)
    upcoming = upcoming_runs(schedule, schedule.upcoming(20))
    predicted = [run for run in upcoming if run.due_at <= END and not run.excluded]
    next_run = next_effective_run(schedule)

    run_until(END)

    started = Run.objects.filter(started_at__isnull=False).order_by("scheduled_at")
    assert [run.scheduled_at.hour for run in started] == hours
    assert [(run.scheduled_at, run.due_at) for run in predicted] == [
        (run.scheduled_at, run.started_at) for run in started
    ]
    if not schedule.spread_seconds:
        assert next_run == (started[0].started_at if hours else None)


def test_a_pause_without_an_end_has_no_runs():
    schedule = paused(until=None)

    assert (schedule.upcoming(3), next_effective_run(schedule)) == ([], None)


def test_a_schedule_that_left_the_code_during_the_pause_has_no_runs():
    paused()
    Schedule.objects.mark_removed_from_code(NOW + timedelta(minutes=1))

    assert Schedule.objects.get().upcoming(3) == []


def test_a_pause_that_no_node_has_ended_has_the_missed_run_after_its_end(clock):
    schedule = paused()
    clock.move_to(END)

    assert [at.hour for at in schedule.upcoming(2)] == [5, 6]
    assert next_effective_run(schedule) == END


@pytest.mark.tier("ci")
def test_the_pages_show_the_first_run_after_the_pause(admin_client):
    schedule = paused()

    for path in (
        "/cron/",
        "/cron/schedules/",
        "/cron/forecast/",
        "/admin/distcron/schedule/",
        schedule.get_absolute_url(),
    ):
        html = admin_client.get(path).text
        assert 'datetime="2090-03-06T03:00:00' in html, path
        assert "holidays skipped" not in html


@pytest.mark.parametrize("command", [["next", "close"], ["show", "close"], ["list"]])
def test_the_commands_show_the_first_run_after_the_pause(command):
    paused()

    out = ctl(*command, "--utc").out

    assert "03:00" in out
    assert "21:00" not in out


@pytest.mark.parametrize(
    ("values", "hour", "sentence"),
    [
        ({}, 2, "Will not run unless resumed"),
        ({}, 3, "Scheduled, and not due yet"),
        (MISFIRE, 2, "Scheduled, and not due yet"),
        (MISFIRE | {"max_runs": 2}, 4, "Will run only if"),
    ],
)
def test_a_time_is_explained_by_what_happens_after_the_pause(values, hour, sentence):
    paused(**values)

    assert sentence in ctl("explain", "close", "--at", f"2090-03-06T0{hour}:00Z").out


@pytest.mark.parametrize(("hour", "sentence"), [(1, "not due yet"), (2, "Will run only if")])
def test_an_explanation_does_not_count_holidays_towards_the_limit(hour, sentence):
    sundays = Calendar.objects.create(name="x", weekdays="7", timezone="UTC")
    paused(until=NOW + timedelta(minutes=5), calendar=sundays, max_runs=2)

    assert sentence in ctl("explain", "close", "--at", f"2090-03-06T0{hour}:00Z").out


def test_missed_holidays_are_recorded_only_up_to_the_end_date():
    sundays = Calendar.objects.create(name="x", weekdays="7", timezone="UTC")
    paused(calendar=sundays, ends_at=NOW + timedelta(hours=2), **MISFIRE)

    run_until(END)

    assert [(run.reason, run.details["count"]) for run in Run.objects.all()] == [("calendar", 2)]


@pytest.mark.parametrize(("cron", "hours"), [("0 * * * *", [21, 22]), ("5 * * * *", [23, 0])])
def test_the_preview_has_the_missed_runs_that_saving_keeps(clock, cron, hours):
    schedule = paused(max_runs=2, **RUN_ALL)
    clock.move_to(NOW + timedelta(hours=2))

    preview = build_preview(QueryDict(f"kind=cron&cron={cron}&timezone=UTC&max_runs=2"), schedule)

    assert [datetime.fromisoformat(row.at).hour for row in preview.rows] == hours
    assert not Run.objects.exists()
    saved = Schedule.objects.get()
    saved.cron = cron
    saved.save()
    assert [at.hour for at in saved.upcoming(5)] == hours


def test_next_starts_after_the_pause_in_another_environment_too():
    paused(environments="elsewhere")

    assert "03:00" in ctl("next", "close", "-n", "1", "--utc").out


def test_json_keeps_the_stored_time_apart_from_the_next_run():
    paused()

    (listed,) = ctl("list", "--json").data["schedules"]

    assert listed["next_run_at"] is None
    assert listed["next_effective_run_at"] == "2090-03-06T03:00:00Z"


def test_the_feed_has_a_missed_run_at_the_end_of_the_pause():
    lines = feed(paused(**MISFIRE), NOW).splitlines()

    starts = [line for line in lines if line.startswith("DTSTART")]
    assert starts[:2] == ["DTSTART:20900306T023000Z", "DTSTART:20900306T030000Z"]


def test_the_overview_counts_a_resuming_schedule_with_the_others():
    paused(until=NOW + timedelta(minutes=5))
    make_schedule(cron="0 * * * *")

    summary = summarize_schedules(NOW, 1)

    assert [(time.at.hour, time.count) for time in summary.upcoming] == [(21, 2)]
    assert summary.counts["soon"] == 2


@pytest.mark.parametrize(
    ("typed", "expected"),
    [("18:00", "2090-03-06T18:00:00+07:00"), ("02:30", "2090-03-07T02:30:00+07:00")],
)
def test_a_time_without_a_date_means_the_next_such_time(typed, expected):
    field = UntilField()
    field.set_zone(ZoneInfo("Asia/Jakarta"))
    value = field.widget.value_from_datadict({"until_date": "", "until_time": typed}, {}, "until")

    assert field.clean(value) == datetime.fromisoformat(expected)


def pause_in_form(day, at):
    data = {"until_date": day, "until_time": at, "idempotency_key": "a" * 8}
    form = PauseForm(data, schedules=[schedules.get("close")])
    assert form.is_valid(), form.errors
    schedules.pause("close", reason="Stocktaking", until=form.cleaned_data["until"])


def pause_in_cli(day, at):
    ctl("pause", "close", "--reason", "Stocktaking", "--until", f"{day} {at}".strip())


def pause_in_api(day, at):
    api = client_for(make_user("view_schedule", "pause_schedule"))
    api("POST schedules/close/pause", {"reason": "Stocktaking", "until": f"{day} {at}".strip()})


def pause_in_python(day, at):
    until = datetime.fromisoformat(f"{day}T{at}+07:00") if at else date.fromisoformat(day)
    schedules.pause("close", reason="Stocktaking", until=until)


@pytest.mark.parametrize("pause", [pause_in_form, pause_in_cli, pause_in_api, pause_in_python])
@pytest.mark.parametrize(("at", "first_day"), [("", 9), ("00:00", 10)])
def test_a_pause_until_a_date_ends_before_its_midnight_run(pause, at, first_day):
    make_schedule("close", cron="@daily", timezone="Asia/Jakarta")

    pause("2090-03-09", at)

    midnight = datetime(2090, 3, first_day, tzinfo=ZoneInfo("Asia/Jakarta"))
    assert schedules.get("close").upcoming(1) == [midnight]


@pytest.mark.tier("ci")
def test_a_node_starts_the_midnight_run_after_a_pause_until_its_date():
    paused(cron="@daily", until=date(2090, 3, 7))

    run_until(datetime(2090, 3, 7, 1, tzinfo=UTC))

    runs = Run.objects.order_by("scheduled_at")
    assert [(run.scheduled_at.day, run.state) for run in runs] == [(6, "skipped"), (7, "succeeded")]


@pytest.mark.parametrize("typed", ["21.10.00", "21:10", "+1h"])
def test_a_pause_until_a_time_is_not_shortened(typed):
    make_schedule("close", timezone="UTC")

    pause_in_cli(typed, "")

    assert schedules.get("close").paused_until == datetime(2090, 3, 5, 21, 10, tzinfo=UTC)
