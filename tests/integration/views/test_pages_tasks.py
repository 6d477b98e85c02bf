"""Django's tasks on the dashboard, on the admin's run page and in ``schedulerctl show``."""

import io
import re
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from distcron_app import job
from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import TASKS
from distcron_app.models import Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.history import run_search
from distcron_app.queries.history.run_search import RunSearch
from distcron_app.queries.monitoring import queue_lines, schedule_summary
from distcron_app.queries.monitoring.health import failing_runs
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.queries.monitoring.tasks import count_succeeded, task_rows
from distcron_app.queries.run_explanations.loading import read_explanation
from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.factories import make_node, make_past_run, make_schedule, make_user
from tests.integration.views.task_pages import ended, enqueue, pause, rows

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
FORM = {"idempotency_key": "0123456789abcdef", "reason": "an incident"}


def listed(client, query=""):
    return [run.pk for run in client.get(f"/cron/runs/?{query}").context["page"].rows]


def act_on_matches(client, url):
    """Submit a bulk action's form as the page has filled it in."""
    hidden = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', client.get(url).text)
    return client.post(url, dict(hidden) | FORM)


class TestTasksPage:
    def test_the_tab_needs_the_backend(self, admin_client, settings):
        assert 'href="/cron/tasks/"' in admin_client.get("/cron/runs/").text
        settings.TASKS = {}
        html = admin_client.get("/cron/runs/").text
        assert "/cron/tasks/" not in html and 'name="tasks"' not in html

    @pytest.mark.every_database
    def test_a_row_counts_its_own_runs(self, admin_client):
        for state in ("succeeded", "succeeded", "failed", "lost"):
            old = ended(tasks.add, state, 1)
        Run.objects.filter(pk=old.pk).update(finished_at=database_now() - timedelta(days=2))
        waiting = enqueue(tasks.add, 1)
        enqueue(tasks.add.using(run_after=timezone.now() + timedelta(days=1)), 1)
        ended(tasks.echo, "failed")

        row = rows(admin_client)["tests.sample_tasks.add"]

        assert row.load == (1, 1, waiting.due_at, 0)
        assert (row.succeeded, row.failed, row.all_failed, row.median_seconds) == (2, 1, 2, 2)

    @pytest.mark.databases("mysql")
    def test_mysql_counts_successes_by_their_finish_time(self):
        run = ended(tasks.add, "succeeded", 1)
        with CaptureQueriesContext(connection) as queries:
            assert count_succeeded([run.schedule_id], database_now()) == 1
            assert sum(row.succeeded for row in task_rows(database_now())) == 1
        counts = [each["sql"] for each in queries if re.search("COUNT.*succeeded", each["sql"])]
        assert ["FORCE INDEX (distcron_run_ended)" in sql for sql in counts] == [True, True]

    @pytest.mark.parametrize(
        ("state", "is_shown"), [("queued", True), ("failed", True), ("succeeded", False)]
    )
    def test_a_removed_task_is_shown_while_it_matters(self, admin_client, state, is_shown):
        gone = make_schedule("gone", job="task:shop.gone", kind="manual", cron="")
        make_past_run(gone, state, trigger="task")
        assert ("Gone" in rows(admin_client)) == is_shown

    @pytest.mark.tier("ci")
    def test_the_links_retry_and_cancel_only_that_tasks_runs(self, admin_client):
        runs = [ended(tasks.add, "failed", 1), enqueue(tasks.add, 1)]
        runs += [ended(tasks.echo, "failed"), enqueue(tasks.echo)]
        html = admin_client.get("/cron/tasks/").text.replace("&amp;", "&")
        for verb in ("cancel", "retry"):
            link = rf"/cron/runs/matching/{verb}/\?schedule_id={runs[0].schedule_id}&[^\"]+"
            act_on_matches(admin_client, re.search(link, html)[0])

        states = [Run.objects.get(pk=run.pk).state for run in runs]
        assert states == ["queued", "cancelled", "failed", "queued"]

    @pytest.mark.tier("ci")
    def test_a_pause_holds_the_runs_until_the_resume(self, admin_client):
        url = f"/cron/schedules/{enqueue(tasks.add, 1).schedule_id}/"
        assert "scheduled run" not in admin_client.get(f"{url}pause/").text
        assert admin_client.post(f"{url}pause/", FORM)["Location"] == "/cron/tasks/"
        assert run_due() == []
        assert "issed" not in admin_client.get(f"{url}resume/").text
        admin_client.post(f"{url}resume/", FORM)
        assert [run.state for run in run_due()] == ["succeeded"]

    @pytest.mark.tier("ci")
    def test_no_page_offers_to_start_or_edit_a_task(self, admin_client):
        make_node()
        run = ended(tasks.add, "failed", 1)
        own = f"/cron/schedules/{run.schedule_id}/"
        controls = re.compile(rf"{own}(run|backfill|changes)|/schedule/\d+/change|use_current\"")
        pages = [own, f"{own}run/", run.get_absolute_url(), f"{run.get_absolute_url()}again/"]
        pages += ["/cron/", "/cron/tasks/", "/cron/failures/", "/cron/runs/"]
        for url in pages:
            response = admin_client.get(url)
            html = response.text.replace(f'value="{url}"', "")
            assert (response.status_code, controls.search(html)) == (200, None), url
        assert not admin_client.get(f"{own}run/").context["is_possible"]


class TestOverview:
    def test_routine_tasks_are_only_in_their_totals(self, admin_client):
        make_node()
        ended(tasks.add, "failed", 1)
        ended(tasks.add, "succeeded", 1)
        Run.objects.filter(pk=enqueue(tasks.add, 1).pk).update(state="running", owner_token="a")
        pause(enqueue(tasks.echo).schedule)
        run = make_past_run(make_schedule())

        response = admin_client.get("/cron/")

        found = response.context["overview"]
        assert "sample_tasks" not in response.text
        assert (found.successes, found.problem_count, found.is_healthy) == ([run], 0, True)
        totals = found.tasks
        counts = (totals.queued, totals.running, totals.succeeded, totals.failed, totals.paused)
        assert counts == (1, 1, 1, 1, 1)

    def test_tasks_hide_no_success_among_many_schedules(self, monkeypatch):
        monkeypatch.setattr(schedule_summary, "_MAX_SEARCHED_SCHEDULES", 1)
        run = make_past_run(make_schedule())
        ended(tasks.add, "succeeded", 1)
        assert schedule_summary.recent_success_ids(2, 10) == [run.pk]

    def test_failing_tasks_come_after_a_failing_schedule(self, admin_client):
        make_node()
        invoice = make_past_run(make_schedule(), "failed")
        failed = [ended(each, "failed") for each in (tasks.add, tasks.echo, tasks.fail)]
        failed.append(ended(tasks.log_in, "failed"))

        found = admin_client.get("/cron/").context["overview"]

        assert [each.run for each in found.failing] == [invoice, *failed[:0:-1]]
        assert (found.failing_count, found.tasks.failing) == (1, 4)

    def test_leftover_tasks_do_not_count_as_schedules(self, admin_client, settings):
        make_node(queues=["default"])
        ended(tasks.echo, "failed")
        enqueue(tasks.add.using(queue_name="mail"), 1)
        Run.objects.update(due_at=database_now() - timedelta(hours=1))
        settings.TASKS = {}

        found = admin_client.get("/cron/").context["overview"]

        assert (found.failing_count, found.blocked_count) == (0, 0)
        assert (found.tasks.failing, found.tasks.blocked) == (1, 1)
        assert set(rows(admin_client)) == {tasks.add.module_path, tasks.echo.module_path}

    def test_leftover_tasks_without_problems_have_no_totals(self, admin_client, settings):
        ended(tasks.add, "succeeded", 1)
        settings.TASKS = {}
        assert admin_client.get("/cron/").context["overview"].tasks is None

    def test_a_task_without_a_node_for_its_queue_needs_attention(self, admin_client):
        make_node(queues=["default"])
        run = enqueue(tasks.add.using(queue_name="mail"), 1)
        Run.objects.update(due_at=database_now() - timedelta(hours=1))

        response = admin_client.get("/cron/")

        found = response.context["overview"]
        assert [schedule.pk for schedule, _cause in found.blocked] == [run.schedule_id]
        assert (found.blocked_count, found.tasks.blocked, found.is_healthy) == (0, 1, False)
        assert 'id="attention"' in response.text

    @pytest.mark.every_database
    def test_a_task_fails_only_until_a_later_call_succeeds(self):
        for state in ("failed", "succeeded", "queued"):
            ended(tasks.add, state, 1)
        failed = [ended(tasks.echo, state) for state in ("succeeded", "failed")][-1]
        assert failing_runs() == {failed.schedule_id: failed.pk}

    @pytest.mark.every_database
    def test_stalls_are_found_beside_the_backlogs_of_several_tasks(self, monkeypatch):
        monkeypatch.setattr(queue_lines, "SAMPLE_SIZE", 4)
        monkeypatch.setattr(queue_lines, "LONG_LINE", 2)
        make_node()
        overdue = [enqueue(each) for each in (tasks.add, tasks.echo) for _ in range(5)]
        overdue += [enqueue(tasks.fail), make_past_run(make_schedule(), "queued")]
        Run.objects.update(due_at=database_now() - timedelta(hours=1))
        Run.objects.filter(job__endswith="fail").update(attempt=1)
        Schedule.objects.of(TASKS).update(updated_at=database_now() - timedelta(days=1))
        enqueue(tasks.add.using(priority=9, run_after=timezone.now() + timedelta(days=1)))
        enqueue(tasks.log_in)

        stalls = classify_schedules(read_membership()).stalls

        assert set(stalls) == {run.schedule_id for run in overdue}
        assert len(queue_lines.leading_run_ids(database_now() - timedelta(minutes=1))) == 7

    def test_the_queue_page_shows_djangos_priority(self, admin_client):
        enqueue(tasks.add.using(priority=37), 1)
        assert 'data-label="Priority">37<' in admin_client.get("/cron/queue/").text


@pytest.mark.every_database
class TestRunList:
    @pytest.fixture
    def runs(self):
        return {
            "invoice": make_past_run(make_schedule(), "failed", error="No paper").pk,
            "manual": make_past_run(make_schedule(), trigger="manual").pk,
            "failed": ended(tasks.add, "failed", 1).pk,
            "succeeded": ended(tasks.add, "succeeded", 1).pk,
            "queued": enqueue(tasks.add, 1).pk,
        }

    @pytest.mark.parametrize(
        ("query", "expected", "has_notice"),
        [
            ("", "failed manual invoice", True),
            ("since=2020-01-01", "failed manual invoice", True),
            ("state=succeeded&state=queued", "queued manual", True),
            ("state=queued", "queued", False),
            ("trigger=task", "queued succeeded failed", False),
            ("job=task:tests.sample_tasks.add", "queued succeeded failed", False),
            ("tasks=all", "queued succeeded failed manual invoice", False),
            ("tasks=none", "manual invoice", False),
            ("tasks=none&state=failed", "invoice", False),
        ],
    )
    def test_routine_tasks_are_hidden(self, admin_client, runs, query, expected, has_notice):
        response = admin_client.get(f"/cron/runs/?{query}")
        assert {run.pk for run in response.context["page"].rows} == {
            runs[name] for name in expected.split()
        }
        assert ('id="hidden-tasks"' in response.text) == has_notice

    @pytest.mark.databases("sqlite")
    def test_sqlite_passes_over_no_task(self):
        with CaptureQueriesContext(connection) as queries:
            RunSearch(task_states=()).page()
        with connection.cursor() as cursor:
            cursor.execute(f"EXPLAIN QUERY PLAN {queries[0]['sql']}")
            assert "distcron_run_trigger" in str(cursor.fetchall())

    def test_pages_follow_each_other_in_both_directions(self, runs):
        search = RunSearch(task_states=Run.BROKEN_STATES)
        first = search.page(size=2)
        second = search.page(size=2, before=first.older)
        assert [run.pk for run in (*first.rows, *second.rows)] == sorted(runs.values())[2::-1]
        assert search.page(size=2, after=second.newer).rows == first.rows
        assert search.count_newer(runs["invoice"]) == 2

    def test_hidden_tasks_do_not_use_up_a_search(self, admin_client, runs, monkeypatch):
        monkeypatch.setattr(run_search, "MAX_SEARCHED_RUNS", 2)
        behind = admin_client.get("/cron/runs/?q=paper").context["behind"]
        assert [run.pk for run in behind.rows] == [runs["invoice"]]
        assert listed(admin_client, "q=paper&tasks=failed") == [runs["invoice"]]
        assert listed(admin_client, "q=paper&tasks=all") == []

    @pytest.mark.parametrize(
        ("query", "expected"),
        [
            ("q=paper&state=failed", "invoice"),
            ("q=paper&state=failed&tasks=none", "invoice"),
            ("q=paper&trigger=timetable", "invoice"),
            ("trigger=manual", "manual"),
            ("q=add&state=failed&trigger=task", "failed"),
        ],
    )
    def test_tasks_that_a_filter_excludes_do_not_use_up_a_search(
        self, admin_client, runs, monkeypatch, query, expected
    ):
        monkeypatch.setattr(run_search, "MAX_SEARCHED_RUNS", 2)
        monkeypatch.setattr(run_search, "MAX_SCANNED_RUNS", 2)
        assert listed(admin_client, query) == [runs[expected]]

    def test_routine_tasks_do_not_use_up_the_admins_search(self, admin_client, runs, monkeypatch):
        def found(text):
            response = admin_client.get(f"/admin/distcron/run/?q={text}")
            return [run.pk for run in response.context["cl"].result_list]

        monkeypatch.setattr(run_search, "MAX_SEARCHED_RUNS", 2)
        assert found("paper") == [runs["invoice"]]
        assert found("tasks.add") == [runs["queued"], runs["succeeded"], runs["failed"]]
        for _ in range(2):
            make_past_run(make_schedule())
        assert found("paper") == []

    def test_an_upward_scan_stops_at_the_nearest_limit(self, monkeypatch):
        monkeypatch.setattr(run_search, "MAX_SEARCHED_RUNS", 2)
        triggers = ["timetable"] * 3 + ["manual"] * 3
        ids = [make_past_run(make_schedule(), trigger=each).pk for each in triggers]
        search = RunSearch(text="nothing", task_states=())
        assert search.page(is_last=True).newer == search.page(after=ids[0] - 1).newer == ids[1]

    @pytest.mark.parametrize(("query", "count"), [("", 1), ("tasks=none", 0), ("tasks=all", 3)])
    @pytest.mark.parametrize("kind", ["csv", "json"])
    def test_exports_leave_out_the_hidden_tasks(self, admin_client, runs, kind, query, count):
        text = b"".join(admin_client.get(f"/cron/runs/export.{kind}?{query}")).decode()
        assert "No paper" in text
        assert text.count("task:tests.sample_tasks.add") == count

    def test_a_bulk_action_spares_the_hidden_tasks(self, admin_client, runs):
        for query, count in (
            ("queue=default", 0),
            ("q=add&tasks=failed", 0),
            ("q=add", 1),
            ("tasks=all", 0),
        ):
            response = admin_client.get(f"/cron/runs/matching/cancel/?{query}")
            assert len(response.context["batch"].ids) == count

    def test_search_finds_a_result_id(self, admin_client, monkeypatch):
        monkeypatch.setattr(run_search, "MAX_SEARCHED_RUNS", 2)
        result_id, *_later = (tasks.add.enqueue(1).id for _ in range(4))
        run = Run.objects.earliest("pk")
        assert listed(admin_client, f"q={result_id.upper()}") == [run.pk]
        found = admin_client.get(f"/admin/distcron/run/?q={result_id}").context["cl"].result_list
        assert list(found) == list(RunSearch(text=result_id).matching()) == [run]

    def test_search_finds_another_uuid_in_an_error(self, admin_client):
        other = "019a0000-0000-7000-8000-000000000000"
        run = make_past_run(make_schedule(), "failed", error=f"No order {other}")
        assert listed(admin_client, f"q={other}") == [run.pk]


class TestRunPage:
    @pytest.mark.tier("ci")
    @pytest.mark.every_database
    def test_every_interface_shows_the_call(self, admin_client):
        task = tasks.echo.using(priority=37)
        result = task.enqueue(2, [1], zebra=3, password="hunter22", a=None)
        (run,) = run_due()
        out = io.StringIO()
        call_command("schedulerctl", "show", str(run.pk), stdout=out)
        pages = [run.get_absolute_url(), f"/admin/distcron/run/{run.pk}/change/"]
        for text in (out.getvalue(), *(admin_client.get(url).text for url in pages)):
            text = text.replace("&#x27;", "'")
            assert "tests.sample_tasks.echo(2, [1], zebra=3, password='••••', a=None)" in text
            assert result.id in text and re.search(r"priority\W+(.*>)?37", text, re.I | re.S)
            assert "hunter22" not in text and "-164" not in text.replace(result.id, "")

    def why(self, run):
        run = Run.objects.get(pk=run.pk)
        explanation = read_explanation(run, database_now(), with_audit=False)
        return f"{explanation.why} {explanation.warning}"

    def test_each_cause_of_a_wait_is_named(self, use_tasks):
        use_tasks({"*.echo": {"max_active": 1}})
        make_node(queues=["default"], jobs=[f"task:{tasks.echo.module_path}"])
        first, second = enqueue(tasks.echo), enqueue(tasks.echo)
        assert "free slot" in self.why(second)
        Run.objects.filter(pk=first.pk).update(state="running", owner_token="a")
        assert "limit of concurrent runs (1)" in self.why(second)
        later = tasks.echo.using(run_after=timezone.now() + timedelta(days=1))
        assert "Deferred" in self.why(enqueue(later))
        assert "no node has this task" in self.why(enqueue(tasks.add, 1))
        assert "serves the queue “mail”" in self.why(enqueue(tasks.add.using(queue_name="mail")))
        pause(second.schedule)
        Run.objects.filter(pk=second.pk).update(attempt=1, reason="retry", error="Declined.")
        assert re.search("Declined.*task to be resumed", self.why(second))


@pytest.mark.tier("ci")
class TestPermissions:
    def test_result_ids_need_view_run(self, client):
        result = tasks.add.enqueue("quokka", "s")
        (run,) = run_due()
        client.force_login(make_user("view_dashboard", "view_schedule"))
        for url in ("/cron/", "/cron/tasks/", "/cron/queue/", run.schedule.get_absolute_url()):
            html = client.get(url).text
            assert "quokka" not in html and result.id not in html and "/cron/runs/?" not in html
        for url in (run.get_absolute_url(), f"/cron/runs/?q={result.id}"):
            assert client.get(url).status_code == 403
        client.force_login(make_user("view_run"))
        html = client.get(run.get_absolute_url()).text
        assert result.id in html and "quokka" not in html
        assert client.get("/cron/tasks/").status_code == 403

    def test_actions_need_their_permissions(self, client):
        run = ended(tasks.add, "failed", 1)
        enqueue(tasks.add, 1)
        client.force_login(make_user("view_schedule", "view_run"))
        assert not re.search("/matching/|/pause/", client.get("/cron/tasks/").text)
        urls = [f"/cron/runs/matching/{verb}/" for verb in ("retry", "cancel")]
        urls += [f"/cron/schedules/{run.schedule_id}/{verb}/" for verb in ("pause", "resume")]
        assert {client.post(url, FORM).status_code for url in urls} == {403}

    def test_a_retry_needs_the_permission_of_the_tasks_job(self, client, own_registry, use_tasks):
        job(name="tests.adding", permission="auth.change_user")(tasks.add)
        use_tasks()
        run = ended(tasks.add, "failed", 1)
        url = f"/cron/runs/matching/retry/?schedule_id={run.schedule_id}&state=failed"
        for extra, state in (((), "failed"), (("auth.change_user",), "queued")):
            client.force_login(make_user("view_run", "run_schedule", *extra))
            act_on_matches(client, url)
            assert Run.objects.get().state == state


def test_pages_show_a_tasks_concurrency_key(admin_client, use_tasks):
    use_tasks({"*.log_in": {"concurrency_key": "user-{user}"}})
    run = enqueue(tasks.log_in, "siti", "hunter22")
    page = admin_client.get(f"/cron/runs/{run.pk}/").text
    assert ("user-siti" in page, "hunter22" in page) == (True, False)
