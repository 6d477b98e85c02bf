"""A sent task's run ends with its true outcome, with real brokers, workers and task libraries."""

import json
import uuid
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest
from redis import Redis

from tests.hosts.databases import create_database, database_settings, query
from tests.hosts.environments import Environment
from tests.services import HOST
from tests.services.proxy import tcp_proxy
from tests.services.rabbitmq import RabbitServer
from tests.services.redis import redis_server

LIBRARIES = Environment(
    "task-libraries",
    (
        *("celery[redis]", "celery-singleton", "celery-once", "django-celery-results"),
        *("django-tasks-db", "opentelemetry-sdk", "sentry-sdk"),
    ),
    ("postgres",),
)
APP = """
import os
from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
app = Celery("mysite")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
from celery import Task, shared_task
from celery_once import QueueOnce
from celery_singleton import Singleton
from django.tasks import task

def mark(name):
    with open(name, "a") as file:
        return file.write("x")

class OwnId(Task):
    def apply_async(self, args, kwargs, task_id, producer, **options):
        return super().apply_async(args, kwargs, task_id=f"own-{args[0]}", **options)

@shared_task(name="shop.plain")
def plain(name):
    return mark(name)

@shared_task(name="shop.short_lived", expires=1)
def short_lived(name):
    return mark(name)

@shared_task(name="shop.single", base=Singleton)
def single(name):
    return mark(name)

@shared_task(name="shop.once", base=QueueOnce, once={"graceful": True})
def once(name):
    return mark(name)

@shared_task(name="shop.own_id", base=OwnId)
def own_id(name):
    return mark(name)

@shared_task(name="shop.broken")
def broken(name):
    raise ValueError("declined")

@task
def stored():
    raise ValueError("declined")
"""
FILES = {
    "mysite/celery.py": APP,
    "mysite/__init__.py": "from .celery import app",
    "mysite/telemetry.py": (Path(__file__).parent / "sources" / "telemetry.py").read_text(),
    "shop/tasks.py": TASKS,
}
MONITORING = """
import mysite.telemetry
INSTALLED_APPS += ["django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
DISTCRON |= {
    "DJANGO_TASKS": ["shop.tasks.stored"],
    "SENTRY_MONITORS": ["*"],
    "JOB_MIDDLEWARE": [
        "distcron_app.contrib.sentry.SentryMiddleware",
        "distcron_app.contrib.opentelemetry.OpenTelemetryMiddleware",
    ],
}
"""
ROUTER = """
class Router:
    def db_for_read(self, model, **hints):
        return "results" if model._meta.app_label == "django_celery_results" else None

    db_for_write = db_for_read
"""
# Well above any wait here, and below the 120 s after which Celery gives up on a silent Redis.
PATIENCE = 45


def start(make, broker, backend, settings="", files=None, **options):
    settings = f"""
CELERY_BROKER_URL = {broker!r}
CELERY_RESULT_BACKEND = {backend!r}
DISTCRON |= {{"CELERY_TASKS": ["shop.*"], "PROCESSES": 8}}
{settings}"""
    return make(LIBRARIES, settings=settings, files=FILES | (files or {}), **options)


@pytest.fixture(scope="module", params=["redis-protocol1", "amqp-protocol2"])
def host(request, make_module_host):
    kind, protocol = request.param.split("-protocol")
    with redis_server() as backend, {"redis": redis_server, "amqp": RabbitServer}[kind]() as broker:
        once = {"backend": "celery_once.backends.Redis", "settings": {"url": backend.url}}
        settings = f"CELERY_TASK_PROTOCOL = {protocol}\nCELERY_ONCE = {once!r}"
        app = {"mysite/celery.py": f"{APP}app.conf.ONCE = {once!r}"}
        host = start(make_module_host, broker.url, backend.url, settings, app)
        host.start_node()
        yield host
        host.close()


@pytest.fixture
def name():
    """The test's queue, its tasks' argument, and the file in which they count their executions."""
    return uuid.uuid4().hex


def fields(task, name, arguments=None, **schedule):
    arguments = {"task": f"shop.{task}", "args": [name], "queue": name, **(arguments or {})}
    return {"job": "distcron.celery_task", "arguments": arguments, **schedule}


def send(host, task, name, arguments=None, **schedule):
    """Return the schedule's key once its job has returned or failed."""
    key = uuid.uuid4().hex
    host.create_schedules(**{key: fields(task, name, arguments, **schedule)})
    host.wait_for(lambda: any(host.runs(key)[0][each] for each in ("result", "finished_at")), key)
    return key


def ended(host, key):
    def finished():
        return next((run for run in host.runs(key)[-1:] if run["finished_at"]), None)

    return host.wait_for(finished, f"the end of {key}", timeout=PATIENCE)


@contextmanager
def worker(host, name):
    process = host.spawn(*f"celery -A mysite worker -P solo -l INFO -Q {name} -n {name}".split())
    try:
        host.wait_for(lambda: " ready." in process.output, "the worker")
        yield
    finally:
        process.close()


def executions(host, name):
    return len((host.path / name).read_text()) if (host.path / name).exists() else 0


def wait_past_expiry(host, seconds):
    sent = datetime.now(UTC)
    host.wait_for(lambda: (datetime.now(UTC) - sent).total_seconds() > seconds)


def test_a_later_trigger_reads_the_outcome_before_it_claims(make_host, name):
    once = ("runscheduler", "--once")
    with redis_server() as server:
        host = start(make_host, server.url, server.url)
        host.create_schedules(sent=fields("plain", name))
        host.manage(*once)
        assert [run["state"] for run in host.runs("sent")] == ["running"]
        with worker(host, name), Redis.from_url(server.url) as backend:
            host.wait_for(lambda: backend.keys("celery-task-meta-*"), "the result")
        host.shell(
            "from django.utils import timezone; from distcron_app.models import Schedule; "
            "Schedule.objects.update(state='active', next_run_at=timezone.now())"
        )
        host.manage(*once)
    assert [run["state"] for run in host.runs("sent")] == ["succeeded", "running"]


def test_an_expired_task_cancels_its_run(host, name):
    keys = [
        send(host, "plain", name, {"expire_seconds": 1}),
        send(host, "short_lived", name, run_timeout_seconds=3600),
    ]
    wait_past_expiry(host, 1)
    with worker(host, name):
        runs = [ended(host, key) for key in keys]
    assert {(run["state"], run["reason"]) for run in runs} == {("cancelled", "expired")}
    assert executions(host, name) == 0


def test_a_task_that_timed_out_in_the_queue_never_starts(host, name):
    retries = {"retry_on_timeout": True, "max_attempts": 2, "backoff_delays": "1"}
    run = ended(host, send(host, "plain", name, run_timeout_seconds=4, **retries))
    assert (run["state"], run["reason"], run["attempt"]) == ("failed", "timeout", 2)
    last = send(host, "plain", name)
    with worker(host, name):
        assert ended(host, last)["state"] == "succeeded"
    assert executions(host, name) == 1


def test_a_singletons_duplicate_follows_the_existing_task(host, name):
    first, second = send(host, "single", name), send(host, "single", name)
    with worker(host, name):
        # The task waits for its countdown, and must survive the timeout of a duplicate.
        other = f"{name}-delayed"
        owner = send(host, "single", other, {"queue": name, "options": {"countdown": 18}})
        impatient = send(host, "single", other, {"queue": name}, run_timeout_seconds=5)
        runs = [ended(host, key) for key in (first, second, owner, impatient)]
    assert [run["state"] for run in runs] == ["succeeded"] * 3 + ["failed"]
    assert ["Nothing was sent" in run["output"] for run in runs] == [False, True, False, True]
    assert (executions(host, name), executions(host, other)) == (1, 1)


def test_the_lock_of_an_expired_singleton_fails_later_runs(host, name):
    expired = send(host, "single", name, {"expire_seconds": 1})
    wait_past_expiry(host, 1)
    with worker(host, name):
        assert ended(host, expired)["reason"] == "expired"
    run = ended(host, send(host, "single", name))
    assert (run["state"], "lock" in run["error"]) == ("failed", True)


def test_a_duplicate_that_celery_once_declines_ends_at_once(host, name):
    first = send(host, "once", name)
    run = ended(host, send(host, "once", name))
    assert (run["state"], "Nothing was sent" in run["output"]) == ("succeeded", True)
    assert host.runs(first)[0]["state"] == "running"


def test_an_id_that_the_class_chooses_is_followed_past_its_earlier_result(host, name):
    first = send(host, "own_id", name)
    with worker(host, name):
        assert ended(host, first)["state"] == "succeeded"
    second = ended(host, send(host, "own_id", name, run_timeout_seconds=5))
    assert (second["state"], second["reason"]) == ("failed", "timeout")


def test_faults_of_a_redis_result_backend(make_host, name):
    with redis_server() as broker, redis_server() as backend, tcp_proxy(backend.port) as proxy:
        options = "CELERY_RESULT_BACKEND_TRANSPORT_OPTIONS = {'retry_policy': {'max_retries': 0}}"
        host = start(make_host, broker.url, f"redis://{HOST}:{proxy.port}/0", options)
        node = host.start_node()
        patient = send(host, "plain", name)
        timed = send(host, "plain", f"{name}-unserved", run_timeout_seconds=8)
        proxy.partition()
        run = ended(host, timed)
        assert (run["state"], run["reason"]) == ("failed", "timeout")

        proxy.heal()
        proxy.refuse()
        # In a reused worker, Celery would subscribe on its old connection without noticing the cut.
        assert ended(host, send(host, "plain", name, isolation="own"))["state"] == "failed"
        with Redis.from_url(broker.url) as client:
            assert client.llen(name) == 1

        proxy.accept()
        later = send(host, "plain", name)
        with worker(host, name):
            assert {ended(host, key)["state"] for key in (patient, later)} == {"succeeded"}
        node.close()


def test_lookups_reconnect_to_a_second_database(make_host, postgresql, redis, name):
    results = create_database(postgresql)
    settings = f"""
INSTALLED_APPS += ["django_celery_results"]
DATABASES["results"] = {database_settings(results)!r}
DATABASE_ROUTERS = ["mysite.router.Router"]"""
    host = start(make_host, redis.url, "django-db", settings, {"mysite/router.py": ROUTER})
    host.manage("migrate", "django_celery_results", "--database=results")
    host.start_node()
    key = send(host, "plain", name)
    terminate = (
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
        "WHERE datname = current_database() AND pid <> pg_backend_pid() AND query LIKE %s"
    )
    host.wait_for(lambda: query(results, terminate, ["%taskresult%"]), "a lookup")
    with worker(host, name):
        assert ended(host, key)["state"] == "succeeded"


def test_sentry_and_opentelemetry_report_the_outcome(make_host, redis, name):
    def items(kind):
        path = host.path / f"{kind}.jsonl"
        return list(map(json.loads, path.read_text().splitlines())) if path.exists() else []

    def statuses(key):
        return [each["status"] for each in items("check_in") if each["monitor_slug"] == key]

    def spans(key):
        return [each for each in items("spans") if each["attributes"]["distcron.schedule"] == key]

    host = start(make_host, redis.url, redis.url, MONITORING)
    schedules = {
        "broken": fields("broken", name),
        "plain": fields("plain", name),
        "stored": {"job": "shop.tasks.stored"},
        "ignored": fields("broken", name, {"options": {"ignore_result": True}}),
        "committed": fields("broken", name, delivery="transactional"),
    }
    host.create_schedules(**schedules)
    host.shell("""
        from django.db.models import F
        from distcron_app.models import Run
        Run.objects.update(trigger="timetable", scheduled_at=F("due_at"))
    """)
    host.create_schedules(manual=fields("plain", name))
    sender = host.start_node()
    host.wait_for(lambda: all(run["result"] for run in host.runs()), "the tasks to be sent")
    assert sender.stop() == 0
    assert statuses("broken") == statuses("stored") == ["in_progress"]

    host.manage("db_worker", "--batch")
    node = host.start_node()
    with worker(host, name):
        assert all(ended(host, key) for key in (*schedules, "manual"))
    assert node.stop() == 0

    for key in schedules:
        assert statuses(key) == ["in_progress", "error" if key in ("broken", "stored") else "ok"]
    assert len({each["check_in_id"] for each in items("check_in")}) == len(schedules)
    for key in ("broken", "stored"):
        sending, outcome = spans(key)
        assert [each["attributes"]["distcron.state"] for each in spans(key)] == ["sent", "failed"]
        assert outcome["parent_id"] == sending["context"]["span_id"]
        assert outcome["attributes"]["error.type"] == "ValueError"
    sending, outcome = (each["attributes"] for each in spans("manual"))
    assert outcome == sending | {"distcron.state": "succeeded"}


def test_a_nodes_sentry_event_is_named_after_the_job(make_host, redis, name):
    host = start(make_host, redis.url, redis.url, "import mysite.telemetry")
    node = host.start_node()
    with worker(host, name):
        assert ended(host, send(host, "broken", name))["state"] == "failed"
    host.wait_for(lambda: node.events("run_finished"))
    assert node.stop() == 0
    events = map(json.loads, (host.path / "event.jsonl").read_text().splitlines())
    (event,) = [each for each in events if each.get("logger") == "distcron.jobs"]
    assert event["transaction"] == "distcron.celery_task"
