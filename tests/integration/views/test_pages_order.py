"""The order of facts and rows on the everyday pages, and the format of a list's times."""

import re
from datetime import timedelta

import pytest
from django.test import Client

from distcron_app.database.instants import database_now
from distcron_app.models import Schedule
from tests.factories import make_node, make_past_run, make_schedule

pytestmark = pytest.mark.django_db

WEEKDAY, DATE, TIME = r"[A-Z]\w\w", r"\d+ \w+( \d{4})?", r"[\d:]+ WIB"


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        (("failed", "succeeded"), ["success", "error"]),
        (("succeeded", "failed"), ["error", "success"]),
    ],
)
def test_a_schedule_leads_with_its_error_only_while_it_is_failing(
    admin_client: Client, states: tuple[str, str], expected: list[str]
) -> None:
    schedule = make_schedule()
    for state in states:
        make_past_run(schedule, state)
    page = admin_client.get(schedule.get_absolute_url()).text
    assert re.findall(r'id="last-(error|success)"', page) == expected


@pytest.mark.parametrize(
    ("path", "days", "pattern"),
    [
        ("/cron/", 1, f"{WEEKDAY} {TIME}"),
        ("/cron/", 7, f"{WEEKDAY} {DATE} {TIME}"),
        ("/cron/schedules/", 1, f"{WEEKDAY} {DATE} {TIME}"),
    ],
)
def test_imminent_and_later_runs_have_one_format(
    admin_client: Client, path: str, days: int, pattern: str
) -> None:
    make_node()
    for distance in (timedelta(seconds=8), timedelta(days=days)):
        Schedule.objects.filter(pk=make_schedule().pk).update(next_run_at=database_now() + distance)
    shown = re.findall(r'>([^<]*)</time> <span class="dc-relative">', admin_client.get(path).text)
    assert [bool(re.fullmatch(pattern, text)) for text in shown] == [True, True]


@pytest.mark.every_database
def test_schedules_sort_by_their_longest_recent_success(admin_client: Client) -> None:
    start = database_now() - timedelta(hours=1)
    durations = {"a-idle": [], "b-fixed": [50, 1, 1, 1, 1, 2], "c-slow": [30, 3], "d-even": [9]}
    for key, seconds in durations.items():
        schedule = make_schedule(key)
        for number, length in enumerate(seconds):
            at = start + timedelta(minutes=number)
            make_past_run(schedule, started_at=at, finished_at=at + timedelta(seconds=length))
    page = admin_client.get("/cron/schedules/?sort=duration")
    keys = [row.schedule.key for row in page.context["rows"]]
    assert keys == ["c-slow", "d-even", "b-fixed", "a-idle"]
    assert re.findall(r"longest: ([\d.]+) s", page.text) == ["30.0", "9.0", "2.0"]


def test_bulk_actions_work_on_a_list_that_is_sorted_by_duration(admin_client: Client) -> None:
    make_schedule("close")
    make_schedule("other")
    page = admin_client.get("/cron/schedules/?sort=duration&q=close").text
    form = page.partition('id="dc-chosen"')[2].partition("</form>")[0]
    query = dict(re.findall(r'<input type="\w+" name="(\w+)" value="(\w+)"', form))
    confirmation = admin_client.get("/cron/schedules/chosen/pause/", query)
    assert [schedule.key for schedule, _note in confirmation.context["rows"]] == ["close"]
