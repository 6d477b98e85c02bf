"""Dashboard content for each schedule and run state."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from distcron_app.database.instants import database_now
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.levels import get_backend
from distcron_app.models import Attempt, Run, RunOutput, Schedule
from distcron_app.views.cache import clear_caches
from tests.factories import make_node, make_past_run, make_schedule
from tests.messages import has_terms

pytestmark = pytest.mark.django_db

HOSTILE = '<script>alert(1)</script>"><img src=x onerror=alert(2)>'
NO_SCHEDULER = "No scheduler is running."
ALL_PAGES = [
    *("overview", "schedules", "runs", "timeline", "calendar", "forecast", "nodes", "locks"),
]


def page_html(client: Client, target: Run | Schedule) -> str:
    answer = client.get(target.get_absolute_url())
    assert answer.status_code == 200
    return str(answer.text)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", ALL_PAGES)
def test_banner_on_every_page_while_no_scheduler_runs(admin_client: Client, name: str) -> None:
    html = admin_client.get(reverse(f"distcron:{name}")).text
    assert NO_SCHEDULER in html
    assert "python manage.py runscheduler" in html


def test_banner_while_all_nodes_are_silent(admin_client: Client) -> None:
    make_node("web-1", lease_seconds=-1)
    assert NO_SCHEDULER in admin_client.get("/cron/").text


def test_no_banner_while_one_of_two_nodes_is_alive(admin_client: Client) -> None:
    make_node("web-1", lease_seconds=-1)
    make_node("web-2")
    assert NO_SCHEDULER not in admin_client.get("/cron/").text


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", ALL_PAGES)
def test_alert_of_an_alive_node_is_on_every_page(admin_client: Client, name: str) -> None:
    make_node("web-7", alert="locks unavailable, the database decides alone")
    html = admin_client.get(reverse(f"distcron:{name}")).text
    assert "Node web-7 reports:" in html
    assert "locks unavailable, the database decides alone" in html


def test_nodes_that_report_the_same_share_a_banner(admin_client: Client) -> None:
    for number in range(1, 4):
        make_node(f"web-{number}", alert="locks unavailable")
    html = admin_client.get("/cron/").text
    assert "Nodes web-1, web-2, web-3 report:" in html
    make_node("web-4", alert="locks unavailable")
    html = admin_client.get("/cron/").text
    assert "4 nodes report:" in html
    assert html.count("locks unavailable") == 1


@pytest.mark.tier("ci")
def test_overview_lists_problems_that_need_attention(admin_client: Client) -> None:
    def displayed() -> list[str]:
        html = admin_client.get("/cron/").text
        return re.findall(r'dc-health__bad"><a[^>]*>([^<]*)</a>', html)

    make_node("web-1")
    make_past_run(make_schedule("mail"), "succeeded")
    assert displayed() == []
    for _ in range(2):
        make_past_run(make_schedule(f"fails-{Run.objects.count()}"), "failed", reason="error")
    Schedule.objects.filter(pk=make_schedule("broken").pk).mark_invalid("x")
    make_node("web-2", lease_seconds=-1)
    clear_caches()
    assert displayed() == ["2 schedules are failing", "1 schedule is invalid", "1 of 2 nodes alive"]


def test_slots_of_a_draining_node_are_not_free(admin_client: Client) -> None:
    make_node("web-1", slots=16, running=3)
    make_node("web-2", slots=16, running=1, state="draining")
    html = admin_client.get("/cron/queue/").text
    assert "<b>13</b> slots free" in html
    assert "<b>4</b> of 17 slots busy" in html


def test_attempt_after_a_crash_is_not_late_for_it(admin_client: Client) -> None:
    due = database_now() - timedelta(hours=1)
    began, again = due + timedelta(seconds=2), due + timedelta(seconds=42)
    run = make_past_run(
        make_schedule("close"), due_at=due, first_started_at=began, started_at=again, recoveries=1
    )
    assert run.lag_seconds == 2
    # A planned retry has a new due time.
    run.due_at = due + timedelta(seconds=40)
    assert run.lag_seconds == 2
    assert "2.0 s" in admin_client.get("/cron/runs/").text


def test_empty_project_shows_the_next_steps(admin_client: Client) -> None:
    html = admin_client.get("/cron/").text
    assert "No schedules yet." in html
    assert "python manage.py runscheduler" in html


@pytest.mark.tier("ci")
@pytest.mark.parametrize("state", Run.State.values)
def test_run_of_every_state_has_a_page_and_a_row(admin_client: Client, state: str) -> None:
    holder = make_node("web-1")
    run = make_past_run(
        make_schedule("close"),
        state,
        node=holder if state in ("claimed", "running", "lost") else None,
    )
    assert f"dc-state--{state}" in page_html(admin_client, run)
    assert f"dc-state--{state}" in admin_client.get("/cron/runs/").text


@pytest.mark.tier("ci")
@pytest.mark.parametrize("reason", [reason for reason in Run.Reason.values if reason])
def test_every_reason_has_an_explanation(admin_client: Client, reason: str) -> None:
    run = make_past_run(
        make_schedule("close"), "skipped" if reason in ("misfire", "coalesced") else "failed"
    )
    Run.objects.filter(pk=run.pk).update(reason=reason)
    assert str(Run.Reason(reason).label) in admin_client.get("/cron/runs/").text
    assert page_html(admin_client, run)


def test_lost_run_shows_its_cause_and_advice(admin_client: Client) -> None:
    schedule = make_schedule("close")
    html = page_html(
        admin_client, make_past_run(schedule, "lost", reason="node_died", node=make_node("web-4"))
    )
    assert "web-4 stopped" in html
    assert "unknown whether" in html
    assert "not restarted" in html
    assert "Check whether" in html
    assert f'href="{reverse("distcron:run_again", args=[Run.objects.get().pk])}"' in html
    assert reverse("distcron:run_now", args=[schedule.pk]) + '"' not in html  # one way is enough


def test_lost_run_that_was_repeated_once_says_so(admin_client: Client) -> None:
    lost = make_past_run(
        make_schedule("close"), "lost", reason="node_died", delivery="at_least_once", recoveries=1
    )
    assert "already been recovered" in page_html(admin_client, lost)


def test_run_skipped_for_overlap_links_the_blocking_run(admin_client: Client) -> None:
    schedule = make_schedule("close")
    active = make_past_run(schedule, "running", node=make_node("web-1"))
    skipped = make_past_run(
        schedule, "skipped", reason="overlap", details={"blocked_by": active.pk}
    )
    html = page_html(admin_client, skipped)
    assert "Skipped: the previous run" in html
    assert f'<a href="{active.get_absolute_url()}">Blocked by run #{active.pk}</a>' in html


def test_coalesced_row_says_how_many_occurrences_it_stands_for(admin_client: Client) -> None:
    details = {
        "first_at": "2026-11-29T07:00:00+00:00",
        "last_at": "2026-11-29T07:55:00+00:00",
        "count": 12,
    }
    run = make_past_run(
        make_schedule("close", timezone="Asia/Jakarta"),
        "skipped",
        reason="coalesced",
        details=details,
    )
    html = page_html(admin_client, run)
    assert "12 scheduled times" in html
    assert 'datetime="2026-11-29T07:00:00.000Z" title="2026-11-29 07:00:00 UTC">' in html
    assert "14:00 WIB" in html
    assert "14:55 WIB" in html


@pytest.mark.tier("ci")
@pytest.mark.parametrize("details", [None, [], "x", {"count": "many"}, {"first_at": "soon"}])
def test_run_with_odd_details_still_has_a_page(admin_client: Client, details: Any) -> None:
    assert page_html(
        admin_client,
        make_past_run(make_schedule("close"), "skipped", reason="misfire", details=details),
    )


def test_running_run_of_a_silent_node_shows_the_next_step(admin_client: Client) -> None:
    run = make_past_run(
        make_schedule("close"), "running", node=make_node("web-9", lease_seconds=-1)
    )
    assert "web-9 is not responding" in page_html(admin_client, run)


def test_late_report_is_marked(admin_client: Client) -> None:
    html = page_html(admin_client, make_past_run(make_schedule("close"), "succeeded", late=True))
    assert "reported late" in html
    assert "was marked lost" in html


def test_refused_late_report_of_an_earlier_attempt_is_shown(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"), "succeeded", attempt=2, fencing_token=8)
    Attempt.objects.create(
        run=run,
        number=1,
        node=make_node("web-3"),
        fencing_token=7,
        reason="node_died",
        ended_at=database_now(),
        late_state="failed",
        late_at=database_now(),
    )
    html = page_html(admin_client, run)
    assert "web-3" in html
    assert has_terms(html, ("late “failed”", "ignored"))


def test_the_name_of_a_job_is_broken_between_its_parts(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close", job="shop.close_day"), "failed")
    html = admin_client.get(reverse("distcron:run_again", args=[run.pk])).text
    assert "shop.<wbr>close_<wbr>day</span></code>" in html


def test_times_of_a_run_have_offsets_from_due(admin_client: Client) -> None:
    due = datetime(2026, 11, 29, 6, 0, tzinfo=UTC)
    run = make_past_run(
        make_schedule("close", timezone="America/New_York"),
        due_at=due,
        claimed_at=due + timedelta(milliseconds=61),
        started_at=due + timedelta(milliseconds=104),
        finished_at=due + timedelta(seconds=76, milliseconds=104),
    )
    html = page_html(admin_client, run)
    assert '<b class="dc-offset">+61 ms</b>' in html
    assert '<b class="dc-offset">+104 ms</b>' in html
    assert "<dd>1 min 16 s</dd>" in html
    assert "01:00 EST" in html
    assert ' 06:00:00 UTC">' in html
    assert "dc-utc" not in html


def test_traceback_shows_the_frames_of_the_app_first(admin_client: Client) -> None:
    failed = make_past_run(
        make_schedule("close"), "failed", reason="error", error="MailError: busy"
    )
    RunOutput.objects.create(
        run=failed,
        traceback=(
            "Traceback (most recent call last):\n"
            '  File "/srv/shop/jobs.py", line 4, in close\n    send()\n'
            '  File "/venv/lib/python3.12/site-packages/mailer/net.py", line 9, in send\n'
            "    raise MailError\n"
            "MailError: busy\n"
        ),
    )
    html = page_html(admin_client, failed)
    first, rest = html.split("Full traceback")
    assert "/srv/shop/jobs.py" in first
    assert "site-packages" not in first
    assert "site-packages/mailer/net.py" in rest


def test_secret_arguments_are_masked(admin_client: Client) -> None:
    run = make_past_run(
        make_schedule("close"), arguments={"batch": 5, "auth": {"apiToken": "s3cr3t-value"}}
    )
    html = page_html(admin_client, run)
    assert "s3cr3t-value" not in html
    # PostgreSQL reorders the keys of a JSON object.
    assert "auth=&#x27;••••&#x27;" in html
    assert "batch=5" in html


def test_runs_of_a_deleted_schedule_are_still_shown(admin_client: Client) -> None:
    schedule = make_schedule("close", name="Old export")
    kept = make_past_run(schedule, node=make_node("web-1"))
    deleted_id = schedule.pk
    schedule.delete()
    assert "Old export" in admin_client.get("/cron/runs/").text
    assert "(deleted)" in page_html(admin_client, kept)
    found = admin_client.get("/cron/runs/", {"schedule": deleted_id}).text
    assert f'href="{kept.get_absolute_url()}"' in found


def test_run_of_a_forgotten_node_shows_its_id(admin_client: Client) -> None:
    holder = make_node("web-1")
    run = make_past_run(make_schedule("close"), node=holder)
    short_id = str(holder.pk)[:8]
    holder_id = holder.pk
    holder.delete()
    assert short_id in page_html(admin_client, run)
    found = admin_client.get("/cron/runs/", {"node": str(holder_id)}).text
    assert f'href="{run.get_absolute_url()}"' in found


def test_invalid_schedule_shows_its_error(admin_client: Client) -> None:
    schedule = make_schedule("close")
    Schedule.objects.filter(pk=schedule.pk).mark_invalid("Job 'shop.export': not registered.")
    schedule.refresh_from_db()
    assert "Job &#x27;shop.export&#x27;: not registered." in page_html(admin_client, schedule)
    assert "Old" not in admin_client.get("/cron/schedules/", {"state": "active"}).text


def test_schedule_shows_its_rule_in_words_and_three_upcoming_runs(admin_client: Client) -> None:
    html = page_html(
        admin_client, make_schedule("close", cron="30 2 * * *", timezone="America/New_York")
    )
    assert "At 02:30 every day" in html
    instants = html.split("dc-list--times")[1].split("</ol>")[0]
    assert instants.count("<time ") == 3
    assert instants.count("02:30 E") == 3


@pytest.mark.tier("ci")
def test_schedule_with_a_broken_rule_still_has_a_page(admin_client: Client) -> None:
    schedule = make_schedule("close")
    Schedule.objects.filter(pk=schedule.pk).update(
        cron="99 * * * *", timezone="Mars/Base", next_run_at=database_now()
    )
    schedule.refresh_from_db()
    assert "99 * * * *" in page_html(admin_client, schedule)
    assert admin_client.get("/cron/").status_code == 200


def test_history_of_a_schedule_has_the_skipped_occurrences(admin_client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule, "skipped", reason="overlap", details={"blocked_by": 1})
    assert "was still active" in page_html(admin_client, schedule)


def test_overview_lists_items_that_need_attention(admin_client: Client) -> None:
    make_node("web-1")
    schedule = make_schedule("alpha")
    make_past_run(schedule, "failed", reason="error", error="Boom of today")
    make_past_run(
        schedule,
        "failed",
        error="Boom of last week",
        finished_at=database_now() - timedelta(days=7),
    )
    make_past_run(schedule, "lost", reason="node_died")
    late = make_schedule("beta", name="Late one")
    Schedule.objects.filter(pk=late.pk).update(next_run_at=database_now() - timedelta(minutes=9))
    paused = make_schedule("gamma", name="Paused one")
    Schedule.objects.filter(pk=paused.pk).update(state="paused", state_reason="vendor outage")
    html = admin_client.get("/cron/").text
    attention = html.split('id="attention"')[1].split("Running now")[0]
    assert "Boom of today" in attention
    assert "Boom of last week" not in attention
    assert "dc-state--lost" in attention
    assert "Late one" in attention
    assert "Paused one" not in attention


def test_overview_names_the_run_that_has_succeeded_since(admin_client: Client) -> None:
    def recovered() -> str:
        html = admin_client.get("/cron/").text.split('id="recovered"')[1].split("Running now")[0]
        return " ".join(re.sub("<[^>]+>", " ", html).split())

    make_node("web-1")
    schedule, other, gone = make_schedule("sync"), make_schedule("mail"), make_schedule("gone")
    lost, failed, last = (
        make_past_run(schedule, "lost"),
        make_past_run(other, "failed"),
        make_past_run(gone, "failed"),
    )
    again = [make_past_run(each, "succeeded").pk for each in (schedule, other)]
    for each in (schedule, other):
        make_past_run(each, "skipped", reason="overlap")
        make_past_run(each, "succeeded")
    gone.delete()
    shown = recovered()
    assert f"Sync #{lost.pk} → #{again[0]}" in shown
    assert f"Mail #{failed.pk} → #{again[1]}" in shown
    # It is unknown whether it would.
    assert f"#{last.pk} " not in shown


def test_overview_shows_the_progress_of_a_running_job(admin_client: Client) -> None:
    holder = make_node("web-1", running=1)
    make_past_run(
        make_schedule("close"),
        "running",
        node=holder,
        progress_percent=58.4,
        progress_message="Page 4",
    )
    html = admin_client.get("/cron/").text
    assert 'max="100" value="58"' in html
    assert "Page 4" in html


@pytest.mark.parametrize(
    ("language", "shown"),
    [("en", (">20,000<", ">1,003 ms<", "58.4 %")), ("id", (">20.000<", ">1.003 ms<", "58,4%"))],
)
def test_numbers_are_written_as_in_the_language(
    admin_client: Client, language: str, shown: tuple[str, ...]
) -> None:
    holder = make_node("web-1", running=1, claimed_last_hour=20_000, tick_lag_ms=1003)
    active = make_past_run(make_schedule("close"), "running", node=holder, progress_percent=58.4)
    speaks = {"headers": {"accept-language": language}}
    html = admin_client.get("/cron/nodes/", **speaks).text
    html += admin_client.get(active.get_absolute_url(), **speaks).text
    assert [number for number in shown if number not in html] == []


def test_node_without_a_lease_is_called_silent(admin_client: Client) -> None:
    make_node("web-1", lease_seconds=-1)
    assert has_terms(admin_client.get("/cron/nodes/").text, ("Lease expired", "next node"))
    make_node("web-2")
    assert "Another node will recover" in admin_client.get("/cron/nodes/").text


@pytest.mark.tier("ci")
def test_job_and_user_text_is_escaped(admin_client: Client) -> None:
    holder = make_node(HOSTILE[:60], alert=HOSTILE, host=HOSTILE)
    schedule = make_schedule("close", name=HOSTILE, notes=HOSTILE, arguments={HOSTILE: HOSTILE})
    Schedule.objects.filter(pk=schedule.pk).update(
        state="paused", state_reason=HOSTILE, state_by=HOSTILE
    )
    bad = make_past_run(
        schedule,
        "failed",
        node=holder,
        error=HOSTILE,
        arguments={HOSTILE: HOSTILE},
        result={"x": HOSTILE},
        trigger="manual",
        triggered_by=HOSTILE,
    )
    RunOutput.objects.create(run=bad, output=HOSTILE, traceback=HOSTILE)
    make_past_run(schedule, "running", node=holder, progress_message=HOSTILE)
    paths = [f"/cron/{name}" for name in ("", "schedules/", "runs/", "nodes/", "locks/")]
    paths += [bad.get_absolute_url(), schedule.get_absolute_url()]
    paths += [f"/cron/runs/?state={HOSTILE}&node={HOSTILE}", f"/cron/schedules/?q={HOSTILE}"]
    for path in paths:
        html = admin_client.get(path).text
        assert "<script>alert" not in html, path
        assert "<img src=x" not in html, path


def test_control_characters_of_the_output_are_made_visible(admin_client: Client) -> None:
    run = make_past_run(make_schedule("close"))
    RunOutput.objects.create(run=run, output="\x1b[31mred\x1b[0m \u202egnp.exe\x07")
    html = page_html(admin_client, run)
    assert "red \\x202egnp.exe\\x07" in html


def test_redrawn_line_shows_its_last_state_except_in_the_download(admin_client: Client) -> None:
    run, output = make_past_run(make_schedule("close"), attempt=2), "\rstep one\rstep two\n"
    RunOutput.objects.create(run=run, output=output)
    attempt = run.attempts.create(
        number=1, fencing_token=1, ended_at=run.finished_at, output=output
    )
    for path in (
        run.get_absolute_url(),
        reverse("admin:distcron_run_change", args=[run.pk]),
        reverse("admin:distcron_attempt_change", args=[attempt.pk]),
    ):
        html = admin_client.get(path).text
        assert "step two" in html, path
        assert "step one" not in html, path
    assert admin_client.get(reverse("distcron:run_output", args=[run.pk])).text == output


def test_locks_page_shows_holder_and_time_left(admin_client: Client, settings: Any) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "NODE_NAME": "web-5"}
    schedule = make_schedule("close", name="Close invoices")
    token = new_owner_token()
    get_backend().acquire({f"schedule:{schedule.pk}": token, "other": new_owner_token()}, 90_000)
    html = admin_client.get("/cron/locks/").text
    assert "Close invoices" in html
    assert "web-5" in html
    assert "90 s" in html
    assert token[:8] in html
    assert token not in html


@pytest.mark.tier("ci")
def test_locks_are_unknown_while_redis_is_down(admin_client: Client, settings: Any) -> None:
    settings.CACHES = settings.CACHES | {
        "distcron": settings.CACHES["distcron"] | {"LOCATION": "redis://127.0.0.1:1/0"}
    }
    settings.DISTCRON = {"LOCK_BACKEND": "redis"}
    alive = make_node("web-1")
    schedule = make_schedule("close")
    answer = admin_client.get("/cron/locks/")
    assert answer.status_code == 200
    assert "Lock status is unavailable." in answer.text
    active = make_past_run(schedule, "running", node=alive)
    for path in ("/cron/", schedule.get_absolute_url(), active.get_absolute_url()):
        for query in ("", "?fragment=live"):
            html = admin_client.get(f"{path}{query}").text
            assert "Lock status is unavailable." in html, path
            assert "standard is unavailable" in html, path
            assert "missing, although" not in html, path
    for path in ("/cron/runs/", "/cron/nodes/"):
        assert admin_client.get(path).status_code == 200
