"""Pages that show the same work give the same account of it."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone

from distcron_app.database.instants import database_now
from distcron_app.models import Run
from distcron_app.queries.time_explanations.explain import explain_time
from tests import sample_tasks as tasks
from tests.factories import make_node, make_past_run, make_schedule
from tests.integration.views.task_pages import ended, enqueue, pause, rows

pytestmark = pytest.mark.django_db
HOUR = timedelta(hours=1)


@pytest.mark.parametrize("is_dead", [True, False])
def test_the_overview_marks_the_run_of_a_dead_node(admin_client, is_dead):
    node = make_node("web-7", expires_at=database_now() + (-HOUR if is_dead else HOUR))
    run = make_past_run(make_schedule(), "running", node=node)

    html = admin_client.get("/cron/").text

    assert ("not responding:</strong> <bdi>web-7<" in html) is is_dead
    assert ("unresponsive" in html.partition('id="running"')[2]) is is_dead
    assert ("web-7 is not responding" in admin_client.get(run.get_absolute_url()).text) is is_dead


@pytest.mark.parametrize("has_caught_up", [True, False])
def test_a_schedule_that_has_caught_up_is_not_said_to_be_idle(admin_client, has_caught_up):
    now, schedule = database_now(), make_schedule()
    details = {Run.MISSED: True} | ({Run.NEEDS_BACKFILL: True} if has_caught_up else {})
    times = {"scheduled_at": now - 50 * HOUR, "finished_at": now}
    make_past_run(schedule, "skipped", reason="misfire", details=details, **times)
    if has_caught_up:
        make_past_run(schedule, scheduled_at=now - HOUR)

    html = admin_client.get("/cron/").text

    assert ("too old to catch up" in html) is has_caught_up
    assert ("has not run since" in html) is not has_caught_up


def test_the_empty_overview_asks_for_a_node_only_if_there_is_none(admin_client):
    assert "Start a node" in admin_client.get("/cron/").text
    make_node()
    assert "Start a node" not in admin_client.get("/cron/").text


def late_behind_a_long_run(node, **options):
    """Return an overdue schedule and its scheduled time, and take one of the node's slots."""
    now = database_now()
    make_past_run(make_schedule("hog"), "running", node=node, started_at=now - 2 * HOUR)
    at = (now - HOUR).replace(minute=0, second=0, microsecond=0)
    late = make_schedule("late", cron="0 * * * *", timezone="UTC", created_at=at - HOUR, **options)
    type(late).objects.filter(pk=late.pk).update(next_run_at=at, created_at=at - HOUR)
    late.refresh_from_db()
    return late, at


def test_explain_and_the_overview_agree_on_full_slots(admin_client):
    late, at = late_behind_a_long_run(make_node(slots=1, running=0))

    assert "All slots are taken" in admin_client.get("/cron/").text
    assert explain_time(late, at, now=database_now()).code == "due_busy"


def test_the_runs_that_keep_a_triggered_node_from_ending_are_named(admin_client, settings):
    settings.DISTCRON = settings.DISTCRON | {"TRIGGER_INTERVAL_SECONDS": 60}
    late_behind_a_long_run(make_node(slots=1, running=1, state="draining"))

    assert "All slots are taken by these runs: 1 × Hog" in admin_client.get("/cron/").text


@pytest.mark.parametrize(("priority", "code"), [(49, "due_busy"), (50, "due")])
def test_a_reserved_slot_is_free_for_an_urgent_schedule(settings, priority, code):
    settings.DISTCRON = settings.DISTCRON | {"RESERVED_SLOTS": 1}
    late, at = late_behind_a_long_run(make_node(slots=2, running=1), priority=priority)

    assert explain_time(late, at, now=database_now()).code == code


@pytest.mark.usefixtures("use_tasks")
class TestTasks:
    @pytest.mark.every_database
    def test_the_overdue_calls_of_a_paused_task_are_waiting(self, admin_client):
        run = [enqueue(tasks.add, 1) for _ in range(3)][-1]
        enqueue(tasks.add.using(run_after=timezone.now() + HOUR), 1)
        pause(run.schedule)

        response = admin_client.get("/cron/queue/")

        (line,) = response.context["backlog"].lines
        load = rows(admin_client)["tests.sample_tasks.add"].load
        assert (line.waiting + line.paused, line.later) == (load.waiting, load.deferred) == (3, 1)
        assert 'data-label="Not yet due">1<' in response.text
        assert '>3<span class="dc-sub">Paused: 3<' in response.text
        assert response.context["backlog"].waiting == 0

    @pytest.mark.parametrize(("hours", "health"), [(1, "failed"), (25, "healthy")])
    def test_a_task_with_recent_failures_is_not_healthy(self, admin_client, hours, health):
        run = ended(tasks.add, "failed", 1)
        Run.objects.update(finished_at=database_now() - hours * HOUR)
        ended(tasks.add, "succeeded", 1)

        assert admin_client.get(run.schedule.get_absolute_url()).context["health"] == health
        assert rows(admin_client)["tests.sample_tasks.add"].needs_attention is (health == "failed")

    def test_a_tasks_page_has_the_actions_of_its_row(self, admin_client):
        url = ended(tasks.add, "failed", 1).schedule.get_absolute_url()
        ended(tasks.add, "succeeded", 1)
        assert "Cancel waiting runs" not in admin_client.get(url).text
        enqueue(tasks.add, 1)

        html = admin_client.get(url).text

        assert "Some calls have failed" in html and "no longer in the code" not in html
        links = re.compile(r"/cron/runs/matching/\w+/\?schedule_id=[^\"]+")
        assert len(links.findall(html)) == 2
        assert links.findall(html) == links.findall(admin_client.get("/cron/tasks/").text)

    def test_a_tasks_page_says_that_it_has_left_the_code(self, admin_client):
        gone = make_schedule("gone", job="task:shop.gone", kind="manual", cron="")
        assert "no longer in the code" in admin_client.get(gone.get_absolute_url()).text
