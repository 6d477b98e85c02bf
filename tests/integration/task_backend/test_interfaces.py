"""Each interface keeps two schedules apart from three tasks."""

import json
import logging
import re
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
import sentry_sdk
from django.core.exceptions import ValidationError
from django.urls import reverse
from sentry_sdk.integrations.dedupe import DedupeIntegration
from sentry_sdk.integrations.logging import LoggingIntegration

from distcron_app import schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.errors import DistcronError
from distcron_app.jobs import registry
from distcron_app.jobs.task_calls import CALL
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.models import (
    AuditEntry,
    ChainLink,
    Notification,
    Run,
    RunOutput,
    Schedule,
    ScheduleCounts,
)
from distcron_app.notifications.messages import compose
from distcron_app.operations.edits import delete_schedules, duplicate, move_to_zone, spread
from distcron_app.operations.reverts import plan_revert
from distcron_app.queries.cluster.nodes import running_tasks
from distcron_app.queries.monitoring.run_counts import count_outcomes
from distcron_app.testing import run_due
from distcron_app.views.cache import clear_caches
from tests import sample_tasks as tasks
from tests.factories import make_node, make_past_run, make_run, make_schedule, make_user
from tests.integration.api_client import client_for
from tests.integration.notifications.scans import scan_now
from tests.integration.schedulerctl import ctl
from tests.prometheus import samples_of

pytestmark = pytest.mark.django_db

PATH, KEY = "tests.sample_tasks.add", "task-tests-sample_tasks-add"
SECRET = "hunter2-secret"
JOB = "project.demo.heartbeat"
BY = {"actor": "ops", "via": "cli"}
REASON = ("--reason", "test")
FORM = {"idempotency_key": "a" * 32, "reason": "test"}
PERIOD = {"first_at": "2025-06-01T00:00:00Z", "last_at": "2025-06-04T00:00:00Z"}


@pytest.fixture
def site(use_tasks, settings, client):
    """Two schedules, and three tasks: one has succeeded, one has failed and one waits."""
    settings.DISTCRON = {
        **settings.DISTCRON,
        "NOTIFY": ["ops@example.com"],
        "METRICS_TOKEN": "t" * 32,
    }
    make_schedule("close", tags="daily")
    make_schedule("tidy", cron="0 4 * * *")
    use_tasks({"*": {"tags": "queued", "owner": "shop"}})
    tasks.log_in.using(priority=7).enqueue("ann", SECRET)
    tasks.fail.enqueue()
    run_due(raise_errors=False)
    tasks.add.enqueue(1)
    Schedule.objects.of(TASKS).exclude(pk__in=Run.objects.values("schedule")).delete()
    user = make_user(is_superuser=True)
    client.force_login(user)
    api = client_for(user)

    def page(name, *args, query="", data=None):
        url = reverse(name if ":" in name else f"distcron:{name}", args=args) + query
        send = client.get if data is None else client.post
        response = send(url, data, follow=True)
        return b"".join(response).decode()

    def metrics():
        clear_caches()
        return client.get("/metrics", headers={"Authorization": f"Bearer {'t' * 32}"}).text

    return SimpleNamespace(
        api=lambda *args: json.dumps(api(*args, status=None), ensure_ascii=False),
        page=page,
        metrics=metrics,
        task=Schedule.objects.get(key=KEY),
    )


def cli(*words):
    answer = ctl(*words)
    return answer.out + answer.error


def error_message(function, *args, **kwargs):
    with pytest.raises((ValidationError, DistcronError)) as caught:
        function(*args, **kwargs)
    return str(caught.value)


def check_each(cases, site, is_right):
    texts = {name: case(site) for name, case in cases.items()}
    assert [name for name, text in texts.items() if not is_right(text)] == []


LISTS = {
    "list": lambda site: cli("list", "--wide"),
    "list --json": lambda site: cli("list", "--state", "active", "--json"),
    "export": lambda site: cli("export", "--json"),
    "export-crontab": lambda site: cli("export-crontab"),
    "pause --all": lambda site: cli("pause", "--all", "--dry-run", *REASON),
    "forecast": lambda site: cli("forecast", "--json") + "tidy",
    "suggestion": lambda site: cli("show", "tidy-tests-sample_tasks-add") + "tidy",
    "API": lambda site: site.api("GET schedules"),
    "API bulk": lambda site: site.api(
        "POST bulk/pause", {"filter": {"key_prefix": "t"}, "reason": "x"}
    ).replace(JOB, "tidy"),
    "apply": lambda site: str(schedules.apply([], remove_others="t", dry_run=True)),
    "dashboard": lambda site: site.page("schedules"),
    "dashboard search": lambda site: site.page("schedules", query="?q=t"),
    "dashboard select all": lambda site: site.page("pause_chosen", query="?all=1"),
    "dashboard forecast": lambda site: site.page("forecast"),
    "timeline": lambda site: site.page("timeline", query="?by=schedule"),
    "picker": lambda site: site.page("explain"),
    "admin": lambda site: site.page("admin:distcron_schedule_changelist"),
    "admin form": lambda site: site.page("admin:distcron_schedule_add"),
}


def test_lists_have_only_schedules(site):
    make_run(
        Schedule.objects.get(key="tidy"), started_at=database_now(), finished_at=database_now()
    )

    def is_right(text):
        text = text.replace("'tidy-tests-sample_tasks-add'", "")
        return "tidy" in text.lower() and "sample_tasks" not in text

    check_each(LISTS, site, is_right)
    assert ctl("status", "--json").data["schedules"]["active"] == 2
    assert "1 of 2" in cli("list", "--tag", "daily")


def test_a_project_with_only_tasks_has_no_schedules_yet(site):
    Schedule.objects.of(SCHEDULES).delete()
    cases = {
        "list": lambda site: cli("list"),
        "dashboard": lambda site: site.page("schedules"),
        "overview": lambda site: site.page("overview"),
        "admin": lambda site: site.page("admin:distcron_schedule_changelist"),
    }
    check_each(cases, site, lambda text: "no schedules yet" in text.lower())


def change_of(task):
    return AuditEntry.objects.create(
        actor="migrate",
        verb="change",
        object_type="schedule",
        object_id=str(task.pk),
        before={"max_attempts": 2},
        after={"max_attempts": 1},
    )


LINK = [{"event": "succeeded", "key": KEY}]
REFUSALS = {
    "edit": lambda site: cli("edit", PATH, "--set", "max_attempts=3"),
    "add": lambda site: cli("add", KEY, JOB, "0 5 * * *"),
    "run": lambda site: cli("run", PATH),
    "backfill": lambda site: cli("backfill", PATH, "--from", "2025-06-01", "--to", "2025-06-02"),
    "export": lambda site: cli("export", PATH),
    "export-crontab": lambda site: cli("export-crontab", KEY),
    "API edit": lambda site: site.api(f"PATCH schedules/{KEY}", {"job": JOB}),
    "API link": lambda site: site.api("PATCH schedules/tidy", {"starts": LINK}),
    "API run": lambda site: site.api(f"POST schedules/{KEY}/run"),
    "API arguments": lambda site: site.api(f"POST schedules/{KEY}/run", {"arguments": {"a": 1}}),
    "API backfill": lambda site: site.api(
        f"POST schedules/{KEY}/backfill", PERIOD | {"dry_run": True}
    ),
    "update": lambda site: error_message(schedules.update, KEY, notes="x"),
    "replace": lambda site: error_message(schedules.create_or_update, KEY, JOB, None),
    "apply": lambda site: error_message(schedules.apply, [schedules.Entry(KEY, JOB, None)]),
    "run_now": lambda site: error_message(schedules.run_now, KEY),
    "duplicate": lambda site: error_message(duplicate, site.task, **BY),
    "zone": lambda site: error_message(move_to_zone, [site.task], "Asia/Tokyo", **BY),
    "jitter": lambda site: error_message(spread, [site.task], 60, **BY),
    "revert": lambda site: error_message(plan_revert, site.task, change_of(site.task)),
    "dashboard run": lambda site: site.page(
        "run_now", site.task.pk, data={"idempotency_key": "a" * 32}
    ),
    "admin": lambda site: site.page("admin:distcron_schedule_change", site.task.pk),
}


def test_operations_for_schedules_refuse_a_task(site):
    def stored():
        return list(Schedule.objects.values()), Run.objects.count(), ChainLink.objects.count()

    before = stored()
    check_each(REFUSALS, site, lambda text: "is a task." in text)
    assert stored() == before


def test_the_shortest_abbreviation_of_tag_still_works(site):
    make_schedule("tagged", tags="nightly")
    (listed,) = ctl("list", "--tag", "nightly", "--json").data["schedules"]
    assert listed["key"] == "tagged"


def test_a_task_is_addressed_by_its_key_or_path(site):
    def state():
        return schedules.get(KEY).state

    listed = ctl("list", "--tasks", "--json").data["schedules"]
    assert [each["name"].rpartition(".")[2] for each in listed] == ["add", "fail", "log_in"]
    assert ctl("list", "--tasks").lines[1].split()[-2:] == ["1", "0"]
    assert (ctl("pause", PATH, KEY, *REASON).code, state()) == (0, "paused")
    assert (ctl("resume", "--all", "--yes").code, state()) == (0, "paused")
    site.api(f"POST schedules/{KEY}/resume")
    assert state() == "active"
    assert schedules.pause(KEY, reason="test").state == "paused"
    assert json.loads(site.api(f"GET schedules/{KEY}"))["key"] == KEY
    for words in ([PATH], ["--tag", "queued", "--state", "queued"]):
        assert len(ctl("runs", *words, "--json").data["runs"]) == 1
    for query, count in ((f"schedule_key={KEY}", 1), (f"schedule={KEY}", 1), ("owner=shop", 3)):
        assert len(json.loads(site.api(f"GET runs?{query}"))["runs"]) == count
    assert ctl("retry", "--all", "--owner", "shop", "--yes").code == 0
    assert ctl("cancel", "--all", "--key-prefix", "task-", "--yes", *REASON).code == 0
    assert Run.objects.filter(state="cancelled").count() == 2
    assert ctl("prune", "--schedule", PATH, "--yes", *REASON).code == 0


def test_the_list_of_tasks_counts_deferred_calls(site):
    for _ in range(2):
        make_run(site.task, "queued", trigger="task", due_at=datetime(2090, 1, 1, tzinfo=UTC))
    heading, row, *_others = ctl("list", "--tasks").lines
    assert heading.split()[-5:] == ["NOT", "YET", "DUE", "WAITING", "RUNNING"]
    assert row.split()[-3:] == ["2", "1", "0"]


DELETIONS = {
    "CLI": lambda site: cli("delete", PATH, "--yes", *REASON),
    "API": lambda site: site.api(f"DELETE schedules/{KEY}?reason=test"),
    "dashboard": lambda site: site.page("delete_schedule", site.task.pk, data=FORM),
    "Python": lambda site: str(schedules.delete(KEY, reason="test")),
}


def test_a_task_in_the_code_cannot_be_deleted(site):
    schedules.pause(KEY, reason="test")
    cases = DELETIONS | {
        "Python": lambda site: error_message(schedules.delete, KEY, reason="test"),
        "dashboard": lambda site: site.page("delete_schedule", site.task.pk),
    }
    check_each(
        cases,
        site,
        lambda text: "defined in code" in text and "sample_tasks:" in text.replace("<wbr>", ""),
    )
    assert "defined_in_code" in DELETIONS["API"](site)
    assert f"task {PATH!r}" in DELETIONS["CLI"](site)
    DELETIONS["dashboard"](site)
    site.page("admin:distcron_schedule_act", "delete", query=f"?ids={site.task.pk}", data=FORM)
    assert delete_schedules([site.task], reason="test", **BY).changed == ()
    assert schedules.get(KEY).state == "paused"
    assert "Delete…" not in site.page("schedule", site.task.pk)


@pytest.mark.parametrize("interface", DELETIONS)
def test_a_task_that_has_left_the_code_can_be_deleted(site, interface):
    registry.remove(TASKS.jobs)
    assert "Delete…" in site.page("schedule", site.task.pk)
    DELETIONS[interface](site)
    assert not Schedule.objects.filter(key=KEY).exists()


def test_a_nodes_load_includes_its_tasks(site):
    node, _idle = make_node("full", running=1), make_node("idle")
    make_run(schedules.get("tidy"), "running", node=node)
    for state in ("claimed", "running", "running", "running", "succeeded"):
        make_run(site.task, state, node=node, trigger="task")
    cases = {
        "nodes": lambda site: cli("nodes"),
        "Nodes page": lambda site: site.page("nodes"),
        "admin list": lambda site: site.page("admin:distcron_node_changelist"),
        "admin": lambda site: site.page("admin:distcron_node_change", node.pk),
    }
    check_each(cases, site, lambda text: re.findall(r"\+ (\d+) task", text) == ["3"])
    assert site.page("queue").count("+ 3 tasks") == 2
    for document in (ctl("nodes", "--json").data, json.loads(site.api("GET nodes"))):
        loads = [(each["running"], each["running_tasks"]) for each in document["nodes"]]
        assert loads == [(1, 3), (0, 0)]
    assert "4 active runs" in cli("drain", "full", *REASON)
    assert ctl("drain", "full", "--yes", *REASON).code == 0
    assert "4 runs left" in site.page("nodes")


def test_a_celery_workers_tasks_are_not_counted_twice(site, settings):
    settings.DISTCRON = settings.DISTCRON | {"CELERY_QUEUES": ["mail"]}
    make_run(site.task, "running", node=make_node(), trigger="task", queue="mail")
    assert running_tasks() == {}


def test_a_project_without_tasks_does_not_count_them(django_assert_num_queries):
    with django_assert_num_queries(0):
        assert running_tasks() == {}


def test_the_drain_page_counts_the_runs_that_it_does_not_name(site):
    node = make_node()
    for _ in range(12):
        make_run(site.task, "running", node=node, trigger="task", started_at=database_now())
    assert "and 2 more" in site.page("drain_node", node.pk)


def test_the_job_filter_takes_a_tasks_path(site):
    run = Run.objects.get(state="queued")
    assert [each["id"] for each in ctl("runs", "--job", PATH, "--json").data["runs"]] == [run.pk]
    assert run.get_absolute_url() in site.page("runs", query=f"?job={PATH}")


def test_pausing_all_schedules_says_that_tasks_keep_running(site, settings):
    words = ("pause", "--all", "--dry-run", *REASON)
    assert "Tasks keep running." in cli(*words)
    assert "Tasks keep running." not in cli("pause", "tidy", *REASON)
    settings.TASKS = {}
    assert "Tasks keep running." not in cli(*words)


def test_problems_of_tasks_are_reported_as_such(site):
    make_node(jobs=[JOB])
    long_ago = database_now() - timedelta(days=1)
    Run.objects.filter(state="queued").update(due_at=long_ago)
    Schedule.objects.update(updated_at=long_ago)
    make_past_run(Schedule.objects.get(key="tidy"), "failed")
    expected = ["blocked tasks: 1", "failing schedules: 1", "failing tasks: 1"]

    status, health = ctl("status", "--json").data, json.loads(site.api("GET health"))

    assert status["problems"] == expected
    assert health["checks"] == status["checks"]
    assert (status["checks"]["blocked"], status["checks"]["failing"]) == (1, 2)
    doctor = cli("doctor")
    assert "Its runs keep waiting." in doctor
    assert "list --tasks --failing" in doctor
    assert "sample_tasks.fail" in cli("list", "--tasks", "--failing", "--json")


def test_alerts_count_tasks_as_tasks(site):
    scan_now()
    failure = Notification.objects.get()
    message = compose([failure] * 4, get_config())
    assert message.subject.endswith("4 calls failed")
    assert "schedule " not in message.text.lower()
    assert "Scheduled" not in message.text


def test_documents_have_the_priority_but_not_the_exact_call(site, caplog):
    caplog.set_level(logging.DEBUG, "distcron")
    run = Run.objects.get(state="succeeded")
    cases = {
        "runs": lambda site: cli("runs", "--json"),
        "show": lambda site: cli("show", str(run.pk)),
        "show --json": lambda site: cli("show", str(run.pk), "--json"),
        "tail": lambda site: cli("tail", "--json"),
        "failures": lambda site: cli("failures", "--json"),
        "audit": lambda site: (
            cli("retry", "--all", "--owner", "shop", "--yes") + cli("audit", "--json")
        ),
        "API": lambda site: site.api(f"GET runs/{run.pk}"),
        "API task": lambda site: site.api(f"GET schedules/{run.schedule.key}"),
        "CSV": lambda site: site.page("runs_csv", query="?trigger=task&state=succeeded"),
        "JSON": lambda site: site.page("runs_json", query="?trigger=task&state=succeeded"),
        "log": lambda site: str(run_due(raise_errors=False)) + caplog.text + PATH,
    }
    check_each(
        cases, site, lambda text: "sample_tasks" in text and CALL not in text and SECRET not in text
    )
    task = ctl("show", str(run.pk), "--json").data["run"]["task"]
    assert (task["path"], task["priority"]) == ("tests.sample_tasks.log_in", 7)
    assert tasks.log_in.get_result(task["result_id"]).status == "SUCCESSFUL"


def echo_arguments(get_result):
    def middleware(attempt):
        print(dict(attempt.arguments))
        return get_result(attempt)

    return middleware


def test_middleware_gets_the_named_arguments_without_the_exact_call(use_tasks, settings):
    settings.DISTCRON = settings.DISTCRON | {"JOB_MIDDLEWARE": [f"{__name__}.echo_arguments"]}
    tasks.add.enqueue(1, b=2)
    run_due()
    assert RunOutput.objects.get().output == "{'a': 1, 'b': 2}\n"


def test_sentry_events_lack_the_exact_call(use_tasks, settings, monkeypatch):
    middleware = ["distcron_app.contrib.sentry.SentryMiddleware"]
    settings.DISTCRON = settings.DISTCRON | {"JOB_MIDDLEWARE": middleware}
    events = []

    class Transport(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.extend(item.payload.json for item in envelope.items if item.type == "event")

    client = sentry_sdk.Client(
        dsn="http://key@127.0.0.1/1",
        transport=Transport,
        release="1",
        default_integrations=False,
        integrations=[DedupeIntegration(), LoggingIntegration()],
    )
    with monkeypatch.context() as patch:
        patch.setattr(sentry_sdk.get_global_scope(), "client", client)
        tasks.fail.enqueue()
        run_due(raise_errors=False)
    client.close()
    assert events
    assert [each["logger"] for each in events if CALL in str(each)] == []


@pytest.mark.parametrize("is_dropped", [False, True])
def test_tasks_take_nothing_from_the_remainder_of_the_schedules(site, settings, is_dropped):
    earlier = database_now() - timedelta(minutes=1)

    def count(succeeded):
        ScheduleCounts.objects.update(until=earlier - timedelta(minutes=1))
        return count_outcomes([succeeded, 0, 0, 0, 0], 10)

    count(0)
    Run.objects.exclude(finished_at=None).update(started_at=earlier, finished_at=earlier)
    assert count(3).schedules["task-tests-sample_tasks-log_in"][0] == 1
    if is_dropped:
        settings.TASKS = {}
    assert count(3).rest == [3, 0, 0, 0, 0]


@pytest.mark.every_database
def test_metrics_tell_tasks_from_schedules(site):
    now = database_now()
    tasks.add.using(run_after=datetime(2090, 1, 1, tzinfo=UTC)).enqueue(1)
    Run.objects.filter(state="queued", reason="").update(due_at=now - timedelta(hours=1))
    make_run(Schedule.objects.get(name="tests.sample_tasks.fail"), "running", trigger="task")
    site.metrics()
    earlier = now - timedelta(minutes=1)
    ScheduleCounts.objects.update(until=earlier - timedelta(minutes=1))
    Run.objects.exclude(finished_at=None).update(started_at=earlier, finished_at=earlier)

    found = samples_of(site.metrics())

    add, fail = f'{{task="{PATH}"}}', '{task="tests.sample_tasks.fail"}'
    expected = {
        'distcron_schedules{state="active"}': 2,
        "distcron_run_duration_seconds_count": 0,
        'distcron_task_runs_total{task="tests.sample_tasks.fail",outcome="failed"}': 1,
        f"distcron_task_waiting{add}": 1,
        f"distcron_task_deferred{add}": 1,
        f"distcron_task_running{add}": 0,
        f"distcron_task_running{fail}": 1,
        f"distcron_task_failing{add}": 0,
        f"distcron_task_failing{fail}": 1,
    }
    assert {name: found[name] for name in expected} == expected
    assert found[f"distcron_task_oldest_wait_seconds{add}"] >= 3600
    assert not [name for name in found if 'schedule="task' in name]
