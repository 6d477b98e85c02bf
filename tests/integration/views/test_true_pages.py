"""What a page says agrees with the run table, with maintenance mode and with the code."""

import html
import re
from datetime import UTC, datetime, timedelta

import pytest
from django.utils import translation

from distcron_app import job, schedules
from distcron_app.database.instants import database_now
from distcron_app.errors import RunMovedOn
from distcron_app.jobs.sending.sent_tasks import SentTask
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle import Finished
from distcron_app.lifecycle.history.totals import Totals
from distcron_app.lifecycle.sent_tasks import finish_sent
from distcron_app.models import AuditEntry, Backfill, Run, RunDay, RunTotal, Schedule, ended_attempt
from distcron_app.operations import edits, maintenance, pauses, runs
from distcron_app.parsing.instants import read_until
from distcron_app.queries.history import timeline
from distcron_app.queries.history.statistics import with_stored_failures
from distcron_app.queries.monitoring.health import failing_runs
from distcron_app.queries.scheduling.forecast import build_forecast
from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.factories import make_node, make_past_run, make_run, make_schedule
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import ctl
from tests.integration.views.backfills import make_daily, start_backfill
from tests.integration.views.stale_pages import OTHER, form_of, in_hours, url
from tests.integration.views.task_pages import ended, enqueue, rows

pytestmark = pytest.mark.django_db


@pytest.fixture
def scheduled_failure(use_tasks, own_registry, monkeypatch):
    """Return the failed run of a schedule, and that of the task which it has enqueued."""
    monkeypatch.setattr(tasks, "Declined", lambda text: print("about to fail") or KeyError(text))
    job(name="tests.noisy")(tasks.fail)
    make_schedule("nightly", job="tests.noisy")
    schedules.run_now("nightly")
    run_due()
    return Run.objects.of(SCHEDULES).get(), Run.objects.of(TASKS).get()


def test_a_scheduled_task_is_one_failure_with_its_output(admin_client, scheduled_failure):
    sender, call = scheduled_failure
    assert (sender.state, call.state) == ("failed", "failed")
    assert [each.newest for each in admin_client.get("/cron/failures/").context["groups"]] == [
        sender
    ]
    row = rows(admin_client)[call.schedule_name]
    assert (row.failed, row.awaited_failed) == (0, 1)
    assert "Counted by schedules: 1" in admin_client.get("/cron/tasks/").text
    assert list(failing_runs().values()) == [sender.pk]
    assert list(admin_client.get("/cron/runs/").context["page"].rows) == [sender]
    own_page = admin_client.get(call.schedule.get_absolute_url()).text
    assert "Retry failed runs" not in own_page
    link = re.search(r'href="(/cron/runs/\?[^"]*days=[^"]*)"', own_page)[1]
    assert list(admin_client.get(html.unescape(link)).context["page"].rows) == [call]
    page = admin_client.get(sender.get_absolute_url()).text
    assert "about to fail" in page and call.get_absolute_url() in page


@pytest.mark.parametrize(
    ("hours", "later", "health"),
    [
        (0, None, "failed"),
        (48, None, "failed"),
        (48, "stored", "healthy"),
        (48, "pruned", "healthy"),
    ],
)
def test_a_scheduled_task_shows_its_failed_calls(
    admin_client, scheduled_failure, hours, later, health
):
    _sender, call = scheduled_failure
    Run.objects.update(finished_at=in_hours(-hours))
    if later == "stored":
        ended(tasks.fail, "succeeded")
    elif later == "pruned":
        RunDay.objects.create(schedule=call.schedule, day=in_hours(0).date(), succeeded=1)

    page = admin_client.get(call.schedule.get_absolute_url())
    assert (page.context["health"], page.context["last"].failure) == (health, call)
    assert "The schedule “nightly” enqueued the last failed call" in page.text
    assert rows(admin_client)[call.schedule_name].awaited_failed == (hours < 24)


def test_a_task_offers_to_retry_the_calls_before_a_scheduled_one(admin_client, scheduled_failure):
    call = ended(tasks.fail, "failed")
    Run.objects.filter(pk=call.pk).update(finished_at=in_hours(-1))
    assert "Retry failed runs" in admin_client.get(call.schedule.get_absolute_url()).text


def test_the_timeline_has_a_scheduled_task(admin_client, scheduled_failure, monkeypatch):
    sender, _call = scheduled_failure
    make_past_run(make_schedule(), "failed", node=make_node(), due_at=sender.due_at)
    row = admin_client.get("/cron/timeline/").context["timeline"].rows[0]
    assert (row.name, [bar.run_id for bar in row.bars]) == ("No node", [sender.pk])

    monkeypatch.setattr(timeline, "MAX_BARS", 0)
    link = re.search(r'href="(/cron/runs/\?node=-[^"]*)"', admin_client.get("/cron/timeline/").text)
    assert list(admin_client.get(html.unescape(link[1])).context["page"].rows) == [sender]


@pytest.mark.parametrize("query", ["?state=failed", "?state=failed&tasks=all", "?queue=default"])
def test_a_scheduled_task_is_retried_once(admin_client, scheduled_failure, query):
    sender, call = scheduled_failure
    address = url("retry_matching", query=query)
    admin_client.post(address, form_of(admin_client.get(address)))

    assert list(Run.objects.open()) == [sender]
    assert url("run_again", call.pk) not in admin_client.get(call.get_absolute_url()).text
    with pytest.raises(RunMovedOn, match="schedule 'nightly' enqueued this call"):
        runs.retry_run(call, **OTHER)


@pytest.mark.parametrize(
    ("state", "is_deleted", "counts"),
    [("cancelled", False, True), ("failed", True, True), ("failed", False, False)],
)
def test_a_task_counts_by_itself_if_no_run_stands_in_for_it(use_tasks, state, is_deleted, counts):
    result = tasks.fail.enqueue()
    Run.objects.update(triggered_by="nightly")
    sent = SentTask(task=tasks.fail.module_path, task_id=result.id, tracked=True).report()
    sender = make_run(state="running", result=sent, node=None, started_at=database_now())
    tokens = (sender.pk, sender.fencing_token, sender.owner_token)
    if is_deleted:
        sender.schedule.delete()
    finish_sent(Finished(*tokens, state, database_now(), "timeout"))

    (call,) = run_due()
    assert (call.is_retryable, call in Run.objects.failures()) == (counts, counts)
    assert Run.objects.get(pk=sender.pk).details == {"task_run": call.pk}


def test_a_number_selects_a_call_but_not_the_run_with_that_id(admin_client, use_tasks):
    unrelated = enqueue(tasks.echo, "another order")
    call = enqueue(tasks.echo, unrelated.pk)
    page = admin_client.get(url("cancel_matching", query=f"?q={unrelated.pk}"))
    assert page.context["batch"].ids == [call.pk]

    scheduled = make_run(state="queued")
    page = admin_client.get(url("cancel_matching", query=f"?q={scheduled.pk}"))
    assert page.context["batch"].ids == [scheduled.pk]


def test_a_task_is_named_by_its_path_and_retried_in_its_own_words(admin_client, use_tasks):
    ended(tasks.fail, "failed")
    Run.objects.update(fingerprint="ValueError in tests.sample_tasks.fail")
    failures = admin_client.get("/cron/failures/").text
    retry = admin_client.get(url("retry_matching", query="?state=failed")).text
    assert ">task:" not in failures + retry
    assert "even if its task is paused" in retry and "overlap" not in retry


def test_retry_is_not_offered_for_a_task_that_has_left_the_code(admin_client, use_tasks):
    run = ended(tasks.fail, "failed")
    Run.objects.update(job="task:shop.gone", fingerprint="KeyError in shop.gone")
    Schedule.objects.filter(pk=run.schedule_id).update(job="task:shop.gone")
    pages = (run.get_absolute_url(), run.schedule.get_absolute_url())
    for address in ("/cron/tasks/", "/cron/failures/", *pages):
        assert not re.search("Retry[ a-z]*…", admin_client.get(address).text)
    assert "no longer in the code" in admin_client.get(url("run_again", run.pk)).text


@pytest.mark.parametrize(("state", "shown"), [("failed", "failed"), ("succeeded", "done")])
def test_a_finished_backfill_shows_whether_it_has_failed(admin_client, state, shown):
    backfill = start_backfill(make_daily())
    Run.objects.update(state="succeeded", finished_at=database_now())
    Run.objects.filter(pk=Run.objects.first().pk).update(state=state)
    Backfill.objects.update(state="done")

    assert admin_client.get(backfill.get_absolute_url()).context["verdict"] == (shown, shown)
    listed = admin_client.get(url("backfills", backfill.schedule_id)).text
    assert ("1 failed" in listed) == (state == "failed")
    assert shown in ctl("backfills", "--all").out


def test_a_backfill_with_pruned_runs_does_not_look_successful(admin_client):
    backfill = start_backfill(make_daily())
    Run.objects.update(state="succeeded", finished_at=database_now())
    Run.objects.first().delete()
    Backfill.objects.update(state="done")
    assert admin_client.get(backfill.get_absolute_url()).context["verdict"] == ("exhausted", "done")
    assert "■ done" in ctl("backfills", "--all").out


@pytest.mark.parametrize(
    ("counted", "stored", "pruned", "shown"),
    [(1, 0, 0, 0), (0, 1, 0, 1), (1, 1, 0, 1), (3, 1, 2, 3)],
    ids=["retried", "lost-by-release", "failed", "pruned"],
)
def test_a_counted_timeline_has_the_failures_of_the_run_table(
    monkeypatch, counted, stored, pruned, shown
):
    monkeypatch.setattr(timeline, "MAX_BARS", 0)
    schedule, node, at = make_schedule(), make_node("web-1"), datetime(2026, 6, 1, 5, tzinfo=UTC)
    for state in ("succeeded", *["lost"] * stored):
        make_run(schedule, state, node=node, due_at=at, started_at=at, finished_at=at)
    if pruned:  # The totals have this run too.
        make_run(schedule, "failed", node=None, due_at=at, started_at=at, finished_at=at)
    RunTotal.objects.create(node=node, period="minute", start=at, succeeded=1, failed=counted)
    RunDay.objects.create(schedule=schedule, day=at.date(), failed=pruned)

    hour = timeline.TimeRange(
        start=at - timedelta(minutes=30), end=at + timedelta(minutes=30), now=at
    )
    (row,) = timeline.node_timeline(hour).rows
    assert [(each.count, each.bad) for each in row.periods] == [(1 + shown, shown)]


@pytest.mark.parametrize(
    ("counted", "stored", "pruned", "shown"),
    [(1, 0, 0, 0), (0, 1, 0, 1), (5, 1, 3, 4), (2, 1, 9, 2)],
    ids=["retried", "lost-by-release", "pruned-and-retried", "pruned-at-other-times"],
)
def test_charts_count_the_failures_of_the_run_table(counted, stored, pruned, shown):
    schedule, start = make_schedule(), datetime(2026, 6, 1, tzinfo=UTC)
    for _number in range(stored):
        make_past_run(schedule, "lost", finished_at=start + timedelta(hours=5))
    RunDay.objects.create(schedule=schedule, day=start.date(), failed=pruned)
    days = [Totals(start=start, failed=counted), Totals(start=start + timedelta(days=1))]
    assert [each.failed + each.lost for each in with_stored_failures(days)] == [shown, 0]


def test_a_pruned_failure_stays_in_only_one_minute():
    start = datetime(2026, 6, 1, tzinfo=UTC)
    RunDay.objects.create(schedule=make_schedule(), day=start.date(), failed=1)
    minutes = [Totals(start=start + timedelta(minutes=number), failed=1) for number in range(3)]
    assert [each.failed for each in with_stored_failures(minutes)] == [1, 0, 0]


def test_the_timeline_has_a_bar_for_an_interrupted_attempt():
    now = database_now()
    run = make_past_run(make_schedule(), "succeeded", node=make_node("web-2"), attempt=2)
    first = ended_attempt(run, "node_died", now - timedelta(minutes=10))
    first.node, first.started_at = make_node("web-1"), now - timedelta(minutes=11)
    first.save()

    drawn = timeline.node_timeline(timeline.TimeRange(start=in_hours(-1), end=now, now=now))
    bars = {row.name: [bar.state for bar in row.bars] for row in drawn.rows}
    assert (bars, drawn.count) == ({"web-1": ["lost"], "web-2": ["succeeded"]}, 1)


@pytest.mark.parametrize("by", ["node", "schedule"])
def test_a_counted_timeline_links_to_the_runs_that_it_has_counted(admin_client, monkeypatch, by):
    monkeypatch.setattr(timeline, "MAX_BARS", 0)
    schedule, node, due_at = make_schedule(), make_node(), in_hours(-0.8)
    early, late = (
        make_run(schedule, "failed", node=node, due_at=due_at, started_at=due_at, finished_at=at)
        for at in (due_at, in_hours(-0.2))
    )
    make_run(schedule, "skipped", node=node, due_at=due_at, finished_at=due_at)
    page = admin_client.get(f"/cron/timeline/?by={by}").text
    links = dict.fromkeys(re.findall(r'href="(/cron/runs/\?[^"]*finished_since[^"]*)"', page))
    listed = [list(admin_client.get(html.unescape(each)).context["page"].rows) for each in links]
    assert listed == [[early], [late]]


def test_a_past_timeline_has_an_attempt_whose_retry_began_later():
    run = make_past_run(make_schedule(), "succeeded", node=make_node("web-2"), attempt=2)
    first = ended_attempt(run, "error", in_hours(-3))
    first.started_at = in_hours(-3.5)
    first.save()

    past = timeline.TimeRange(start=in_hours(-4), end=in_hours(-2), now=in_hours(0))
    for drawn in (timeline.node_timeline(past), timeline.schedule_timeline(past)):
        assert [bar.state for row in drawn.rows for bar in row.bars] == ["failed"]


def test_predictions_allow_for_maintenance(admin_client):
    now = database_now()
    schedule = make_schedule(cron=f"{(now.minute + 30) % 60} * * * *")
    pages = ("/cron/", "/cron/schedules/", schedule.get_absolute_url(), "/admin/distcron/schedule/")
    maintenance.begin_maintenance(until=now + timedelta(hours=10), **OTHER)
    assert build_forecast(now).total == 14
    for address in pages:
        assert "Held by maintenance mode" in admin_client.get(address).text, address
    assert "Held by maintenance mode" in ctl("next", schedule.key).out

    maintenance.begin_maintenance(**OTHER)
    assert build_forecast(now).total == 0


@pytest.mark.parametrize(("text", "day"), [("14:07", 5), ("13:00", 6), ("5m", 5), ("14:05", None)])
def test_an_end_that_has_just_passed_is_not_taken_as_tomorrow(text, day):
    now = datetime(2027, 1, 5, 14, 6, tzinfo=UTC)
    if day is None:
        with pytest.raises(ValueError, match="has just passed"):
            read_until(text, UTC, now=now)
    else:
        assert read_until(text, UTC, now=now).day == day


@pytest.mark.parametrize("text", ["maintenance", "pemeliharaan"])
def test_the_audit_log_is_the_same_in_whichever_language_it_was_written(admin_client, text):
    with translation.override("id"):
        maintenance.begin_maintenance(until=datetime(2099, 1, 1, tzinfo=UTC), **OTHER)
    assert AuditEntry.objects.get().object_label == "maintenance"

    page = admin_client.get(f"/cron/audit/?object={text}", headers={"Accept-Language": "id"})
    assert "<bdi>pemeliharaan</bdi>" in page.text
    assert "<bdi>2099-01-01 07:00:00 WIB</bdi>" in page.text


def test_the_audit_log_does_not_link_to_a_deleted_schedule(admin_client):
    schedule = make_schedule()
    address = f'href="{schedule.get_absolute_url()}"'
    pauses.pause([schedule], **OTHER)
    assert address in admin_client.get("/cron/audit/").text
    edits.delete_schedules([schedule], **OTHER)
    assert address not in admin_client.get("/cron/audit/").text


def test_an_export_names_the_schedules_that_it_would_omit(admin_client):
    stored, in_code = make_schedule("stored"), make_schedule("coded", defined_in="shop.jobs:7")
    selection = {"action": "export_selected", "_selected_action": [stored.pk, in_code.pk]}
    page = admin_client.post("/admin/distcron/schedule/", selection)
    assert "shop.jobs:7" in page.text and "Content-Disposition" not in page

    file = admin_client.post("/admin/distcron/schedule/", selection | {"partial": "yes"})
    assert "stored" in file.text and "coded" not in file.text


def test_a_count_links_to_the_runs_that_it_has_counted(admin_client, use_tasks):
    recent, old = ended(tasks.fail, "failed"), ended(tasks.fail, "failed")
    Run.objects.update(fingerprint="Declined in tests.sample_tasks.fail")
    Run.objects.filter(pk=old.pk).update(finished_at=in_hours(-25))
    for address in ("/cron/", "/cron/tasks/", "/cron/failures/"):
        page = admin_client.get(address).text
        [link] = set(re.findall(r'href="(/cron/runs/\?[^"]*days=1[^"]*)"', page))
        listed = admin_client.get(html.unescape(link)).context["page"].rows
        assert list(listed) == [recent], address


@pytest.mark.parametrize("via", ["dashboard", "cli", "api"])
@pytest.mark.parametrize(("due", "state"), [("", "queued"), ("any", "cancelled")])
def test_a_deferred_call_is_cancelled_only_if_chosen(
    admin_client, admin_user, use_tasks, via, due, state
):
    waiting, deferred = enqueue(tasks.add, 1), enqueue(tasks.add.using(run_after=in_hours(72)), 2)
    if via == "cli":
        flags = ["--due", due] if due else []
        said = ctl("cancel", "--all", "--state", "queued", "--reason", "x", "--yes", *flags).error
    elif via == "api":
        body = {"filter": {"state": ["queued"]} | ({"due": due} if due else {}), "reason": "x"}
        counted = (api := client_for(admin_user))("POST bulk/cancel", body)
        api("POST bulk/cancel", body | {"cursor": counted["cursor"]})
        said = f"{counted['deferred']} deferred call is left out."
    else:
        address = url("cancel_matching", query="?state=queued" + (due and f"&due={due}"))
        page = admin_client.get(address)
        admin_client.post(address, form_of(page))
        said = page.text

    assert ("1 deferred call is left out." in said) == (not due)
    states = dict(Run.objects.values_list("pk", "state"))
    assert states == {waiting.pk: "cancelled", deferred.pk: state}


@pytest.mark.parametrize(("jitter", "delay"), [(0, 241), (300, 1)])
def test_the_start_delay_of_a_catch_up_counts_from_its_scheduled_time(jitter, delay):
    now, schedule = database_now(), make_schedule(spread_seconds=jitter)
    times = {"due_at": now, "started_at": now + timedelta(seconds=1)}
    run = make_past_run(schedule, scheduled_at=now - timedelta(minutes=4), **times)
    assert run.lag_seconds == delay


def test_the_expiry_of_maintenance_is_audited_once(frozen_clock):
    maintenance.begin_maintenance(until=in_hours(1), **OTHER)
    ends = AuditEntry.objects.filter(verb="maintenance_off").values_list("actor", "reason")
    for seconds, expected in ((0, 0), (3601, 1), (60, 1)):
        frozen_clock.advance(seconds)
        run_due()
        assert list(ends.all()) == [(Schedule.SCHEDULER_ACTOR, OTHER["reason"])] * expected


def test_a_task_says_that_its_result_is_cut(admin_client, use_tasks):
    result = tasks.repeat.enqueue("x", 100_000)
    (run,) = run_due()
    assert "get_result() returns all of it" in admin_client.get(run.get_absolute_url()).text
    result.refresh()
    assert len(result.return_value) == 100_000
