"""The timeline, heatmap, forecast and last-hour charts."""

import re
from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.test import Client

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history import totals
from distcron_app.models import AuditEntry, Run, RunDay, RunTotal, Schedule
from distcron_app.queries.history import timeline
from distcron_app.queries.history.run_search import Cursor, RunSearch, run_page, runs_matching
from distcron_app.queries.history.timeline import TimeRange
from distcron_app.queries.scheduling import forecast
from distcron_app.views import cache
from tests.clock import utc
from tests.factories import make_node, make_past_run, make_schedule, make_user

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("frozen_clock")]

HOUR, MINUTE = timedelta(hours=1), timedelta(minutes=1)


def make_run_between(
    schedule: Schedule, start: str, end: str | None, state: str = "succeeded", **given: Any
) -> Run:
    """Insert a run that was due when it started, on a day in 2026."""
    began = utc(f"2026-03-05 {start}")
    ended = utc(f"2026-03-05 {end}") if end else None
    return make_past_run(
        schedule, state, due_at=began, started_at=began, finished_at=ended, **given
    )


NOON = TimeRange(
    start=utc("2026-03-05 11:00"), end=utc("2026-03-05 12:00"), now=utc("2026-03-05 11:50")
)


# --- the list of runs by when they were due --------------------------------------------------


@pytest.mark.tier("ci")
def test_runs_of_a_day_are_paged_by_when_they_were_due(admin_client: Client) -> None:
    schedule = make_schedule("close")
    wanted = [
        make_past_run(schedule, due_at=utc("2026-03-05 23:59") - minutes * MINUTE).pk
        for minutes in range(70)
    ]
    make_past_run(schedule, due_at=utc("2026-03-04 23:59:59"))
    make_past_run(schedule, due_at=utc("2026-03-06 00:00"))
    late = make_past_run(schedule, due_at=utc("2026-03-05 00:00")).pk  # written last, due first
    path = "/cron/runs/?since=2026-03-05T00:00Z&until=2026-03-05T23:59:59.999999Z"
    found = []
    while path:
        html = admin_client.get(path).text
        found += [int(pk) for pk in re.findall(r'scope="row"><a href="/cron/runs/(\d+)/"', html)]
        older = re.search(r'rel="next" href="(\?[^"]+)"', html)
        path = f"/cron/runs/{older[1].replace('&amp;', '&')}" if older else ""
    assert found == [*wanted, late]


def test_a_page_back_is_the_page_before() -> None:
    schedule = make_schedule("close")
    for minutes in range(120):
        make_past_run(schedule, due_at=utc("2026-03-05 12:00") - minutes * MINUTE)
    runs = runs_matching(since=utc("2026-03-05 00:00"))
    first = run_page(runs)
    second = run_page(runs, Cursor(before=first.older))
    assert run_page(runs, Cursor(after=second.newer)) == first
    assert RunSearch(since=utc("2026-03-05 00:00")).count_newer(second.rows[0].pk) == len(
        first.rows
    )


@pytest.mark.databases("postgresql")
def test_an_old_day_is_found_by_an_index() -> None:
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL enable_seqscan = off")
    runs = runs_matching(since=utc("2026-03-05 00:00"), until=utc("2026-03-06 00:00"))
    plan = runs[:51].explain()
    assert "distcron_run_due" in plan
    assert "distcron_run_pkey" not in plan


# --- the timeline ------------------------------------------------------------------------------


def test_timeline_shows_only_runs_in_the_range() -> None:
    schedule, holder = make_schedule("close"), make_node("web-1")
    make_run_between(schedule, "10:00", "11:00", node=holder)
    wanted = [
        make_run_between(schedule, "08:00", "11:01", node=holder),
        make_run_between(schedule, "11:30", None, "running", node=holder),
        make_run_between(schedule, "11:59", "12:30", node=holder),
    ]
    make_run_between(schedule, "12:00", "12:01", node=holder)
    make_past_run(schedule, "skipped", due_at=utc("2026-03-05 11:10"))
    (row,) = timeline.node_timeline(NOON).rows
    assert [bar.run_id for bar in row.bars] == [each.pk for each in wanted]
    by_schedule = timeline.schedule_timeline(NOON).rows
    assert [bar.run_id for bar in by_schedule[0].bars] == [each.pk for each in wanted]


def test_runs_at_the_same_time_lie_above_each_other_and_only_those_of_one_schedule_overlap() -> (
    None
):
    holder = make_node("web-1")
    slow, other = make_schedule("slow"), make_schedule("other")
    make_run_between(slow, "11:00:01", "11:20", node=holder)
    make_run_between(other, "11:05", "11:06", node=holder)
    make_run_between(slow, "11:10", "11:15", node=holder)
    make_run_between(other, "11:30", "11:31", node=holder)
    (row,) = timeline.node_timeline(NOON).rows
    assert [(bar.lane, bar.overlaps) for bar in row.bars] == [
        (0, False),
        (1, False),
        (1, True),
        (0, False),
    ]


def test_nodes_of_one_name_share_a_row_and_an_idle_one_has_an_empty_one() -> None:
    schedule = make_schedule("close")
    before, after = make_node("web-1", state="left"), make_node("web-1")
    make_node("web-2")
    make_run_between(schedule, "11:00:01", "11:01", node=before)
    make_run_between(schedule, "11:30", "11:31", node=after)
    rows = timeline.node_timeline(NOON).rows
    assert [(row.name, len(row.bars)) for row in rows] == [("web-1", 2), ("web-2", 0)]


@pytest.mark.parametrize("by", ["node", "schedule"])
def test_more_runs_than_fit_are_counted(by: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timeline, "MAX_BARS", 3)
    schedule, holder = make_schedule("close"), make_node("web-1")
    for second in range(4):
        make_run_between(
            schedule,
            "11:10",
            f"11:10:0{second}",
            "failed" if second == 2 else "succeeded",
            node=holder,
        )
    RunTotal.objects.create(
        node=holder, period="minute", start=utc("2026-03-05 11:10"), succeeded=3, failed=1
    )
    shown = timeline.node_timeline(NOON) if by == "node" else timeline.schedule_timeline(NOON)
    (row,) = shown.rows
    (period,) = row.periods
    assert (shown.is_counted, shown.count, period.count, period.bad) == (True, 4, 4, 1)
    assert period.start <= utc("2026-03-05 11:10") < period.end


def test_table_matches_the_chart(admin_client: Client) -> None:
    holder = make_node("web-1")
    schedule = make_schedule("alpha", name="<b>Alpha</b>")
    make_run_between(schedule, "11:05", "11:06", "failed", node=holder)
    make_run_between(schedule, "11:05:30", "11:40", "lost", node=holder)
    html = admin_client.get("/cron/timeline/?until=2026-03-05T12:00Z").text
    chart, table = html.split('<svg class="dc-timeline"', 1)[1].split("<table", 1)
    bars = re.findall(r'<a href="([^"]+)"[^>]*><title>(.+?)</title>', chart)
    cells = r'web-1</bdi></th><td><a href="([^"]+)"><bdi>(.+?)</bdi></a>' + 2 * "</td><td>(.+?)"
    cells += "</td>"
    rows = [(path, " · ".join(texts)) for path, *texts in re.findall(cells, table)]
    assert bars == rows
    assert len(rows) == 2
    assert "lost, overlaps" in rows[1][1]
    assert "<b>Alpha" not in html


@pytest.mark.parametrize("query", ["zoom=1y", "by=job", "until=soon", "page=0"])
def test_unusable_choice_is_refused_in_words(admin_client: Client, query: str) -> None:
    answer = admin_client.get(f"/cron/timeline/?{query}")
    assert answer.status_code == 400
    assert "Invalid filter." in answer.text


# --- the heatmap -------------------------------------------------------------------------------


def test_bad_day_leads_to_its_runs(admin_client: Client) -> None:
    today = database_now().replace(hour=0, minute=0, second=0, microsecond=0)
    bad = today - timedelta(days=9)
    RunTotal.objects.create(
        node=make_node("web-1"), period="day", start=bad, succeeded=90, failed=10
    )
    RunDay.objects.create(schedule=make_schedule(), day=bad.date(), failed=10)
    html = admin_client.get("/cron/calendar/").text
    assert "100 runs, 10 failed" in html
    path = f"/cron/runs/?since={bad:%Y-%m-%d}T00:00:00Z&amp;until={bad:%Y-%m-%d}T23:59:59.999999Z"
    assert html.count(f'href="{path}"') == 2  # on the chart, and in the table


def test_calendar_of_one_schedule_counts_its_own_runs(admin_client: Client) -> None:
    schedule = make_schedule("alpha")
    make_past_run(schedule, "failed")
    make_past_run(schedule, "skipped")
    make_past_run(make_schedule("beta"), "failed")
    html = admin_client.get("/cron/calendar/?schedule=alpha").text
    assert "1 run, 1 failed" in html
    assert "/cron/runs/?schedule_key=alpha&amp;since=" in html
    assert admin_client.get("/cron/calendar/?schedule=nope").status_code == 400


# --- the forecast ------------------------------------------------------------------------------


def test_bursts_list_simultaneous_schedules_except_very_frequent_ones() -> None:
    now = utc("2090-03-05 09:17")
    rare = [
        make_schedule(f"r-{number}", cron="0 12 * * *", timezone="UTC").pk for number in range(3)
    ]
    often = make_schedule("often", cron="*/5 * * * *", timezone="UTC").pk
    make_schedule("alone", cron="30 12 * * *", timezone="UTC")
    found = forecast.build_forecast(now)
    (crowd,) = found.peaks(5)
    assert (crowd.at, crowd.schedules) == (utc("2090-03-05 12:00"), rare)
    assert found.frequent == [(often, 288)]
    busiest = max(found.loads(), key=lambda load: load.most)
    assert (busiest.start, busiest.most, busiest.count) == (utc("2090-03-05 12:00"), 4, 4)


def test_dst_changes_of_the_zones_in_use_are_reported() -> None:
    start = utc("2026-03-05 00:00")
    zones = ["Asia/Jakarta", "America/New_York"]
    (change,) = forecast.dst_transitions(zones, start, start + timedelta(days=14))
    assert (change.zone, change.at, change.forward) == (
        "America/New_York",
        utc("2026-03-08 07:00"),
        HOUR,
    )


def test_forecast_marks_more_starts_than_slots(admin_client: Client) -> None:
    make_node("web-1", slots=1)
    for number in range(3):
        make_schedule(f"s-{number}")
    html = admin_client.get("/cron/forecast/").text
    assert "3 start together" in html
    assert "be delayed." in html
    assert 'class="dc-load--over"' in html


def test_forecast_says_how_long_the_last_waits_for_a_slot(admin_client: Client) -> None:
    make_node("web-1", slots=2)
    due = database_now() - timedelta(hours=1)
    for number in range(15):
        # A schedule without runs counts like the others.
        schedule = make_schedule(f"s-{number}")
        if number:
            make_past_run(
                schedule, due_at=due, started_at=due, finished_at=due + timedelta(seconds=12)
            )
    html = admin_client.get("/cron/forecast/").text
    assert "delayed" in html and "about 1 min 24 s" in html


def test_forecast_shows_the_typical_duration_of_upcoming_runs(admin_client: Client) -> None:
    together, often = (
        [make_schedule("a"), make_schedule("b")],
        make_schedule("often", cron="* * * * *"),
    )
    due = database_now() - timedelta(hours=1)
    for own, seconds in ((together[0], 12), (often, 3)):
        ended = due + timedelta(seconds=seconds)
        make_past_run(own, due_at=due, started_at=due, finished_at=ended)
    html = admin_client.get("/cron/forecast/").text
    assert "<bdi>A</bdi></a> (~12.0 s), " in html
    assert "<bdi>B</bdi></a></span>" in html
    assert "median duration 3.0 s" in html


@pytest.mark.tier("ci")
def test_jitter_is_added_to_a_burst_once_and_audited(client: Client) -> None:
    together = [make_schedule(name) for name in "abc"]
    Schedule.objects.filter(pk=together[2].pk).update(defined_in="billing.jobs:5")
    next_at = Schedule.objects.get(pk=together[0].pk).next_run_at
    assert next_at is not None
    path = f"/cron/forecast/{int(next_at.timestamp())}/spread/"
    client.force_login(make_user("view_schedule", username="siti", is_staff=False))
    assert client.get(path).status_code == 403
    assert path not in client.get("/cron/forecast/").text
    client.force_login(
        make_user("view_schedule", "change_schedule", username="budi", is_staff=False)
    )
    assert path in client.get("/cron/forecast/").text
    assert "2 schedules will keep" in client.get(path).text
    typed = {"seconds": "90", "reason": "Too much at two", "idempotency_key": "k" * 32}
    assert client.post(path, typed)["Location"] == "/cron/forecast/"
    client.post(path, typed | {"seconds": "30"})
    stored = Schedule.objects.order_by("pk").values_list("spread_seconds", "next_run_at")
    assert list(stored) == [(90, next_at), (90, next_at), (0, next_at)]
    entries = AuditEntry.objects.values_list("actor", "verb", "reason", "after")
    assert [*entries] == 2 * [("budi", "change", "Too much at two", {"spread_seconds": 90})]


def test_jitter_says_what_will_be_skipped_and_then_what_was(client: Client) -> None:
    next_at = make_schedule().next_run_at
    make_schedule()
    make_schedule(job="tests.call_api", arguments={"api_key": "k"})
    assert next_at is not None
    path = f"/cron/forecast/{int(next_at.timestamp())}/spread/"
    client.force_login(make_user("view_schedule", "change_schedule", username="budi"))
    assert "1 will be skipped. User budi lacks" in client.get(path).text
    typed = {"seconds": "90", "idempotency_key": "k" * 32}
    assert "1 was skipped." in client.post(path, typed, follow=True).text


def test_jitter_cannot_be_added_for_a_past_minute(admin_client: Client) -> None:
    assert admin_client.get("/cron/forecast/0/spread/").status_code == 404
    assert admin_client.get(f"/cron/forecast/{10**17}/spread/").status_code == 404


# --- the overview ------------------------------------------------------------------------------


def attention_actions(client: Client) -> set[str]:
    """Return the URLs of the buttons under "Needs attention"."""
    html = client.get("/cron/").text.split('id="attention"')[1].split("Last hour")[0]
    return set(re.findall(r'<a class="dc-row-action[^"]*" href="([^"]+)"', html))


@pytest.mark.tier("ci")
def test_needs_attention_offers_only_applicable_and_permitted_actions(client: Client) -> None:
    make_node("web-1")
    failing, mended, paused = (
        make_schedule("failing"),
        make_schedule("mended"),
        make_schedule("paused"),
    )
    Schedule.objects.filter(pk=paused.pk).update(
        state="paused", state_by=Schedule.SCHEDULER_ACTOR, next_run_at=None
    )
    failed = make_past_run(failing, "failed")
    make_past_run(mended, "lost")
    make_past_run(mended, "failed")
    make_past_run(mended)
    again = {f"/cron/runs/{failed.pk}/again/"}
    pauses = {f"/cron/schedules/{failing.pk}/pause/", f"/cron/schedules/{paused.pk}/resume/"}
    for name, permissions, expected in (
        ("siti", ["run_schedule", "pause_schedule"], again | pauses),
        ("budi", ["run_schedule"], again),
        ("ratna", ["pause_schedule"], pauses),
        ("agus", ["view_schedule"], set()),
    ):
        client.force_login(make_user("view_dashboard", *permissions, username=name, is_staff=False))
        assert attention_actions(client) == expected


@pytest.mark.tier("ci")
def test_overview_counts_the_runs_due_soon_if_it_cannot_list_them(admin_client: Client) -> None:
    for minutes in (30, 30, 30, 120):
        at = database_now().replace(second=0, microsecond=0) + timedelta(minutes=minutes)
        Schedule.objects.filter(pk=make_schedule().pk).update(next_run_at=at)
    assert "3 due within an hour" in admin_client.get("/cron/").text


@pytest.mark.tier("ci")
def test_latency_page_shows_the_start_delay(admin_client: Client) -> None:
    now = database_now()
    assert "<b>–</b> start delay" in admin_client.get("/cron/latency/").text
    cache.clear_caches()
    counted = totals.NodeTotals(Clock())
    counted.begin(make_node("web-1").pk)
    counted.started(timedelta(milliseconds=300), now, count=100)
    counted.write(force=True)
    html = admin_client.get("/cron/latency/").text
    late = re.search(r"<b>(\d+) ms</b> start delay", html)
    assert late and 256 <= int(late[1]) <= 512


def test_failures_in_a_row_are_one_line_with_their_count(admin_client: Client) -> None:
    make_node("web-1")
    schedule, mended = make_schedule("alpha"), make_schedule("beta")
    make_past_run(schedule)
    for number in range(5):
        make_past_run(schedule, "failed", error=f"Boom {number}")
    make_past_run(mended, "failed", error="Once")
    make_past_run(mended)
    html = admin_client.get("/cron/").text
    attention = html.split('id="attention"')[1].split("Running now")[0]
    assert "5 consecutive failures" in attention
    assert "Boom 4" in attention
    assert "Boom 3" not in attention
    assert attention.count("Recovered") == 1
    assert attention.index("Alpha") < attention.index("Beta")
    assert "dc-health--bad" in html


def test_many_overdue_schedules_are_one_line(admin_client: Client) -> None:
    make_node("web-1")
    for name in "abcd":
        make_schedule(name)
    Schedule.objects.update(next_run_at=database_now() - HOUR)
    make_schedule("broken", name="Broken one")
    Schedule.objects.filter(key="broken").update(state="invalid", next_run_at=None)
    html = admin_client.get("/cron/").text
    attention = html.split('id="attention"')[1].split("Running now")[0]
    assert attention.count("dc-state--overdue") == 1
    assert "4 schedules" in attention
    assert "Broken one" in attention


def test_paused_and_recovered_schedules_are_healthy(admin_client: Client) -> None:
    make_node("web-1")
    schedule = make_schedule("close")
    make_past_run(schedule, "failed")
    make_past_run(schedule)
    Schedule.objects.filter(pk=make_schedule("paused").pk).update(state="paused", next_run_at=None)
    assert "Healthy" in admin_client.get("/cron/").text


def test_schedules_due_together_share_one_upcoming_line(admin_client: Client) -> None:
    for name in "abcd":
        make_schedule(name, cron="0 2 * * *")
    make_schedule("later", cron="0 3 * * *", timezone="UTC")
    coming = admin_client.get("/cron/").text.split('id="upcoming"')[1]
    assert "and 3 more" in coming
    assert "Later" in coming


def test_running_job_is_measured_by_its_schedule(admin_client: Client) -> None:
    schedule = make_schedule("close")
    for _number in range(3):
        make_past_run(schedule)
    make_past_run(
        schedule,
        "running",
        node=make_node("web-1"),
        started_at=database_now() - timedelta(minutes=5),
    )
    html = admin_client.get("/cron/").text
    assert re.search(r'class="dc-caution">[^<]*longer[^<]* 11\.9 s', html)


def test_overview_without_locks_says_so_and_shows_the_rest(
    admin_client: Client, settings: Any
) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "redis"}
    settings.CACHES = settings.CACHES | {
        "distcron": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": "redis://127.0.0.1:1/0",
        }
    }
    make_node("web-1")
    make_schedule("alpha")
    html = admin_client.get("/cron/").text
    assert "Locks are unavailable" in html
    assert "Lock level standard is unavailable" in html
    assert "Alpha" in html
