"""The overview says whether the jobs worked, what is running, and what runs next."""

import re
from datetime import timedelta

import pytest
from django.utils.html import strip_tags

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.models import FailureSilence, Schedule
from distcron_app.queries.monitoring import schedule_summary
from tests.factories import make_node, make_past_run, make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


@pytest.fixture(autouse=True)
def node():
    return make_node("web-1")


def card_text(html, name):
    """Return the text of the card or note with this id, or None."""
    found = re.search(rf'(?s)<(section|p) [^>]*id="{name}">(.*?)</\1>', html)
    return found and " ".join(strip_tags(found[2]).split())


def headline(html):
    return " ".join(
        strip_tags(re.search(r'(?s)<section class="dc-health.*?</section>', html)[0]).split()
    )


def pause(schedule, by="ratna"):
    Schedule.objects.filter(pk=schedule.pk).update(
        state="paused", state_by=by, state_reason="Not today", next_run_at=None
    )


def paused(schedule):
    pause(schedule)


def failed_and_paused(schedule):
    make_past_run(schedule, "failed")
    pause(schedule)


def failed_and_silenced(schedule):
    make_past_run(schedule, "failed", fingerprint="OSError")
    until = database_now() + timedelta(days=1)
    FailureSilence.objects.create(schedule=schedule, fingerprint="OSError", until=until)


def failed_and_recovered(schedule):
    make_past_run(schedule, "failed")
    make_past_run(schedule)


def lost_and_recovered(schedule):
    make_past_run(schedule, "lost")
    make_past_run(schedule)


def failed(schedule):
    make_past_run(schedule, "failed")


def missed(schedule):
    at = database_now() - timedelta(hours=1)
    make_past_run(schedule, "skipped", reason="misfire", scheduled_at=at, details={"missed": True})


def paused_by_the_scheduler(schedule):
    pause(schedule, by=Schedule.SCHEDULER_ACTOR)


def invalid(schedule):
    Schedule.objects.filter(pk=schedule.pk).mark_invalid("No such job.")


@pytest.mark.parametrize(
    "arrange",
    [paused, failed_and_paused, failed_and_silenced, failed_and_recovered, lost_and_recovered],
)
def test_what_is_deliberate_or_over_needs_no_attention(admin_client, arrange):
    arrange(make_schedule(name="Backup"))

    html = admin_client.get("/cron/").text

    assert headline(html).startswith("Healthy")
    assert "Needs attention" not in html


@pytest.mark.parametrize(
    ("arrange", "reason"),
    [
        (failed, "1 schedule is failing"),
        (missed, "Runs were missed"),
        (paused_by_the_scheduler, "1 paused after failures"),
        (invalid, "1 schedule is invalid"),
    ],
)
def test_the_headline_names_what_the_rows_show(admin_client, arrange, reason):
    arrange(make_schedule(name="Backup"))

    html = admin_client.get("/cron/").text

    assert headline(html).startswith(f"Needs attention {reason}")
    assert "Backup" in card_text(html, "attention")
    assert card_text(html, "paused") is None


def test_deliberate_pauses_take_one_line(admin_client):
    for name in "ABC":
        pause(make_schedule(name=name))
    assert card_text(admin_client.get("/cron/").text, "paused") == "Paused: A, B, C"

    admin_client.post(
        f"/cron/schedules/{make_schedule().pk}/pause/",
        {"reason": "Not today", "idempotency_key": "k" * 16, "confirm": "yes"},
    )
    assert card_text(admin_client.get("/cron/").text, "paused") == "4 schedules are paused"


@pytest.mark.parametrize("searched", [200, 3])
def test_each_schedule_that_works_is_listed_once(admin_client, monkeypatch, searched):
    monkeypatch.setattr(schedule_summary, "_MAX_SEARCHED_SCHEDULES", searched)
    nightly, frequent, broken = (make_schedule(name=name) for name in ("Backup", "Poll", "Export"))
    make_schedule(name="New")
    make_past_run(nightly, finished_at=database_now() - timedelta(hours=9))
    make_past_run(broken)
    for _ in range(12):
        make_past_run(frequent)
    make_past_run(broken, "failed")

    text = card_text(admin_client.get("/cron/").text, "succeeded")

    # Of many schedules, only those with one of the newest runs are searched.
    assert re.findall("Backup|Poll|Export|New", text) == ["Poll", "Backup"][: 1 + (searched > 3)]


def test_the_headline_counts_the_successes_of_the_last_24_hours(admin_client, node):
    make_schedule()
    totals = NodeTotals(Clock())
    totals.begin(node.pk)
    for hours, count in ((25, 100), (23, 4), (1, 1)):
        totals.ended("succeeded", database_now() - timedelta(hours=hours), count)
    totals.write(force=True)

    assert "5 runs succeeded in 24 h" in headline(admin_client.get("/cron/").text)


def test_many_running_jobs_leave_room_for_the_upcoming_runs(admin_client, node):
    for _ in range(6):
        make_past_run(make_schedule(name="Digest"), "running", node=node)

    text = card_text(admin_client.get("/cron/").text, "running")

    assert (text.count("Digest"), "All 6" in text) == (4, True)


def test_latencies_are_under_system_and_not_on_the_overview(admin_client, node):
    make_past_run(make_schedule())
    totals = NodeTotals(Clock())
    totals.begin(node.pk)
    totals.started(timedelta(milliseconds=12), database_now())
    totals.ended("succeeded", database_now())
    totals.write(force=True)

    overview, latency = (admin_client.get(path).text for path in ("/cron/", "/cron/latency/"))

    for text in ("p99", "≤", "locks “standard”"):
        assert (text in overview, text in latency) == (False, True)
    assert "Runs per minute" in overview


def test_a_cancelled_job_that_still_runs_says_so(admin_client, node):
    make_past_run(make_schedule(), "running", node=node, cancel_requested_at=database_now())
    assert "Waiting for the job to stop" in card_text(admin_client.get("/cron/").text, "running")
