"""The forecast's list of upcoming runs, and the links to it."""

import html
import re
from datetime import UTC, datetime, timedelta

import pytest

from distcron_app.testing import frozen_clock
from tests.factories import make_invoice_schedule, make_node, make_schedule

pytestmark = pytest.mark.django_db

PAGE = "/cron/forecast/"
NOW = datetime(2090, 3, 5, 13, 14, 20, tzinfo=UTC)
FIVE_SECONDS = {"kind": "interval", "cron": "", "interval_seconds": 5, "interval_anchor": NOW}


@pytest.fixture(autouse=True)
def clock(settings):
    settings.TIME_ZONE = "UTC"
    with frozen_clock(NOW) as frozen:
        yield frozen


def daily(key, hour, minute=0, **values):
    return make_schedule(key, cron=f"{minute} {hour} * * *", timezone="UTC", **values)


def listed(response):
    return [
        (f"{row['entry'].at:%d %H:%M:%S}", *(each.name for each in row["schedules"]))
        for row in response.context["entries"]
    ]


def follow(client, response, pattern):
    """Open the first link to the forecast whose start tag is followed by ``pattern``."""
    link = re.search(rf'href="(?:{PAGE})?(\?[^"#]*)#upcoming"[^>]*>{pattern}', response.text)
    return client.get(PAGE + html.unescape(link[1]))


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("query", "since", "until"),
    [
        ("", "05 13:14", "06 13:14"),
        ("since=22:00&until=06:00", "05 22:00", "06 06:00"),
        ("since=22.00&until=6am", "05 22:00", "06 06:00"),
        ("since=13:00&until=15:00", "05 13:14", "05 15:00"),
        ("since=02:00&until=04:00", "06 02:00", "06 04:00"),
        ("since=22:00", "05 22:00", "06 22:00"),
        ("since=22:00&until=22:00", "05 22:00", "06 22:00"),
        ("until=2h", "05 13:14", "05 15:14"),
        ("since=2090-03-07&until=2090-03-07", "07 00:00", "08 00:00"),
        ("since=2090-03-07 22:00&until=06:00", "07 22:00", "08 06:00"),
        ("since=2090-03-07T22:00%2B07:00&until=30m", "07 15:00", "07 15:30"),
        ("since=2090-03-01&until=2090-03-02", "03 00:00", "03 00:00"),
    ],
)
def test_a_period_is_read_from_now_on(admin_client, query, since, until):
    data = admin_client.get(f"{PAGE}?{query}").context["form"].cleaned_data

    assert (f"{data['since']:%d %H:%M}", f"{data['until']:%d %H:%M}") == (since, until)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "query",
    [
        *("since=soon", "until=25:00", "since=9999-01-01", "until=32d", "since=%00"),
        *("since=2090-03-08&until=2090-03-06", "by=node", "page=0", "page=201", "schedule_id=x"),
        "since=99999999999999d",
    ],
)
def test_bad_input_is_explained(admin_client, query):
    response = admin_client.get(f"{PAGE}?{query}")

    assert response.status_code == 400
    assert "Invalid filter." in response.text


def test_a_past_period_is_called_over(admin_client):
    assert "This period is over." in admin_client.get(f"{PAGE}?until=2090-03-02").text


def test_tonight_lists_each_run_in_order(admin_client):
    daily("backup", 3, 30)
    daily("digest", 8)
    daily("elsewhere", 2, environments="mars")
    make_schedule("sync", cron="0 */4 * * *", timezone="UTC")
    make_schedule("yearly", cron="0 0 1 1 *")

    page = admin_client.get(PAGE)
    tonight = follow(admin_client, page, "Tonight")

    assert "Next 24 hours: 8 runs of 3 schedules" in page.text
    assert listed(tonight) == [
        ("06 00:00:00", "Sync"),
        ("06 03:30:00", "Backup"),
        ("06 04:00:00", "Sync"),
    ]


def test_tonight_is_the_night_that_has_begun(admin_client, clock):
    daily("backup", 3, 30)
    clock.move_to(NOW + timedelta(hours=12))

    assert listed(admin_client.get(f"{PAGE}?since=22:00&until=06:00")) == [
        ("06 03:30:00", "Backup")
    ]


@pytest.mark.tier("ci")
@pytest.mark.every_database
def test_many_runs_are_grouped_by_job_and_lead_to_its_runs(admin_client):
    make_schedule("stamp", **FIVE_SECONDS)
    make_invoice_schedule("close", timezone="UTC")
    daily("clean", 3, job="distcron.management_command", arguments={"command": "clearsessions"})

    jobs = admin_client.get(f"{PAGE}?since=22:00&until=06:00")
    runs = follow(admin_client, jobs, "5,760 runs")
    second = follow(admin_client, runs, "Next page")

    assert [(row["entry"].job, row["entry"].runs) for row in jobs.context["entries"]] == [
        ("project.demo.heartbeat", 5760),
        ("project.demo.invoice_close", 1),
        ("manage.py clearsessions", 1),
    ]
    assert listed(runs)[::49] == [("05 22:00:00", "Stamp"), ("05 22:04:05", "Stamp")]
    assert listed(second)[0] == ("05 22:04:10", "Stamp")


def test_a_bar_leads_to_its_five_minutes(admin_client):
    for minute in (0, 4, 5):
        daily(f"at-{minute}", 2, minute)

    runs = follow(admin_client, admin_client.get(PAGE), "<title>02:00")

    assert listed(runs) == [("06 02:00:00", "At-0"), ("06 02:04:00", "At-4")]
    assert 'value="2090-03-06 02:00"' in runs.text


def test_the_overview_leads_to_the_runs_that_it_leaves_out(admin_client):
    daily("a", 2)
    daily("b", 2, spread_seconds=1800, spread_key="b")
    daily("later", 3)

    runs = follow(admin_client, admin_client.get("/cron/"), "and 1 more")

    assert [name for _at, name in listed(runs)] == ["A", "B"]


def test_the_starts_of_one_schedule_do_not_exceed_the_slots(admin_client):
    make_node("web-1", slots=4)
    make_schedule(**FIVE_SECONDS)

    text = admin_client.get(PAGE).text

    assert "Peak: 12" in text
    assert "dc-load--over" not in text
