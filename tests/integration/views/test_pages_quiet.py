"""Lists and pages mention what is unusual, and say it once."""

import re
from datetime import timedelta

import pytest
from django.utils.html import strip_tags

from distcron_app.database.instants import database_now
from distcron_app.models import Attempt, RunOutput, Schedule
from distcron_app.views import schedules as schedule_views
from tests.factories import VIEWS, make_past_run, make_schedule, make_user
from tests.integration.views.run_page import run_page_html

pytestmark = pytest.mark.django_db

ERROR = "MailError: busy"
TRACEBACK = f'Traceback:\n  File "/srv/jobs.py", line 4, in close\n    send()\n{ERROR}\n'


def state_labels(client):
    """Return the words of the state labels in the schedule list."""
    html = client.get("/cron/schedules/").text
    return [strip_tags(mark) for mark in re.findall(r'<span class="dc-state .*?</span>', html)]


@pytest.mark.parametrize(
    ("values", "runs", "expected"),
    [
        ({}, [], []),
        ({}, ["succeeded"], ["succeeded"]),
        ({}, ["failed"], ["failed"]),
        ({}, ["running"], ["running"]),
        ({}, ["succeeded", "running"], ["running"]),
        ({}, ["failed", "running"], ["running", "failed"]),
        ({}, ["failed", "cancelled"], ["failing", "cancelled"]),
        ({"state": "paused"}, ["succeeded"], ["succeeded", "paused"]),
        ({"state": "invalid"}, [], ["invalid"]),
    ],
)
def test_a_schedule_row_names_its_state_only_if_it_is_not_active(
    admin_client, values, runs, expected
):
    schedule = make_schedule()
    Schedule.objects.update(**values)
    for state in runs:
        make_past_run(schedule, state)
    assert state_labels(admin_client) == expected


@pytest.mark.parametrize(("minutes", "mark"), [(5, "paused"), (-5, "pause ended")])
def test_a_pause_that_is_over_is_not_shown_as_paused(admin_client, minutes, mark):
    schedule = make_schedule()
    until = database_now() + timedelta(minutes=minutes)
    Schedule.objects.update(state="paused", paused_until=until, next_run_at=None)

    html = admin_client.get(schedule.get_absolute_url()).text

    assert state_labels(admin_client) == [mark]
    assert f"</svg>{mark}</span>" in html
    assert ("No scheduled runs start" in html) is (mark == "paused")


@pytest.mark.parametrize(("count", "shown"), [(0, []), (2, ["2"]), (4, ["2+"])])
def test_a_schedule_page_counts_its_queued_runs(admin_client, monkeypatch, count, shown):
    monkeypatch.setattr(schedule_views, "_MAX_COUNT", 2)
    schedule = make_schedule()
    make_past_run(make_schedule(), "queued")
    for state in ["running", "failed", *["claimed", "queued", "queued", "queued"][:count]]:
        make_past_run(schedule, state)
    html = admin_client.get(schedule.get_absolute_url()).text
    assert (
        re.findall(r'id="queued-runs"><a [^>]*queued&amp;state=claimed">(.*?)</a>', html) == shown
    )


@pytest.mark.parametrize(
    ("state", "words"),
    [
        ("queued", "waiting for an earlier run"),
        ("running", "waited for an earlier run"),
        ("skipped", "the previous run was still active"),
    ],
)
def test_a_waiting_run_does_not_read_like_a_skip(admin_client, state, words):
    make_past_run(make_schedule(), state, reason="overlap")
    assert f'<span class="dc-sub">{words}' in admin_client.get("/cron/runs/").text


def test_rare_schedule_actions_are_in_a_menu(admin_client, client):
    url = make_schedule().get_absolute_url()
    heading = admin_client.get(url).text.split("</h1>")[1].split("</details>")[0]
    buttons, menu = (re.findall(r">([^<>]+)</a>", part) for part in heading.split("<details"))
    assert buttons == ["Run now…", "Pause…", "Edit"]
    assert menu == ["Backfill…", "Duplicate…", "Delete…"]

    client.force_login(make_user(*VIEWS, "run_schedule"))
    assert "dc-row-menu" not in client.get(url).text


def test_a_failed_run_shows_its_error_once_and_its_claim_last(admin_client):
    run = make_past_run(
        make_schedule(), "failed", reason="error", error=ERROR, attempt=2, fencing_token=4712
    )
    RunOutput.objects.create(run=run, traceback=TRACEBACK, output="invoice closed")
    Attempt.objects.create(
        run=run, number=1, fencing_token=4711, reason="error", error=ERROR, ended_at=run.due_at
    )

    html = run_page_html(admin_client, run)
    unfolded = strip_tags(re.sub(r"<details.*?</details>", "", html))

    assert unfolded.count(ERROR) == 1
    assert "in close send()" in unfolded
    assert "Failed: the job raised an error." not in unfolded
    order = [ERROR, "Job call", "invoice closed", "Attempts", "Timing and claim details", "4711"]
    assert sorted(order, key=html.index) == order
    for folded in ("Claimed", "Fencing token", f"send() {ERROR}"):
        assert folded in html
        assert folded not in unfolded


def test_a_run_that_waits_for_a_retry_shows_its_error_once(admin_client):
    run = make_past_run(make_schedule(), "queued", reason="retry", error=ERROR, attempt=1)
    assert run_page_html(admin_client, run).count(ERROR) == 1


def test_a_transactional_failure_still_mentions_the_rollback(admin_client):
    run = make_past_run(
        make_schedule(), "failed", reason="error", error=ERROR, delivery="transactional"
    )
    assert "were rolled back" in run_page_html(admin_client, run)


@pytest.mark.parametrize(
    ("state", "output", "has_card"),
    [("failed", "", False), ("lost", "", False), ("failed", "x", True), ("running", "", True)],
)
def test_the_output_card_is_left_out_if_it_stays_empty(admin_client, state, output, has_card):
    run = make_past_run(make_schedule(), state)
    RunOutput.objects.create(run=run, output=output)
    assert ('id="log"' in run_page_html(admin_client, run)) is has_card
