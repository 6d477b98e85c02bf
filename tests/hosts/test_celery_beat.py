"""Follow "Migrating from celery beat" with django-celery-beat, RabbitMQ and a real worker."""

import json
import os
import shlex
import signal
from collections import Counter
from datetime import timedelta
from itertools import pairwise

import pytest

from tests.docs import code_blocks, example
from tests.hosts.celery_beat import previous_release
from tests.hosts.environments import CELERY
from tests.services.rabbitmq import RabbitServer
from tests.services.redis import redis_server

PAGE = "docs/how-to/celery.md"
SETTINGS = """
INSTALLED_APPS += ["django_celery_results"]
CELERY_RESULT_BACKEND = "django-db"
CELERY_BEAT_SCHEDULE = {"orders": {"task": "shop.tasks.sync_orders", "schedule": 2}}
"""
APP = """
import os
from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
app = Celery("mysite")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
import json, os, time
from celery import shared_task

@shared_task(bind=True)
def sync_orders(self):
    with open("executed", "a") as file:
        file.write(json.dumps(self.request.id) + "\\n")
    while os.path.exists("hold"):
        time.sleep(0.1)
    return self.request.id

@shared_task(name="shop.total", bind=True, autoretry_for=(OSError,), default_retry_delay=0)
def total(self, *numbers, factor=1):
    request = self.request
    if not request.retries:
        raise OSError("try again")
    delivery = request.delivery_info
    return [sum(numbers) * factor, delivery["routing_key"], delivery["priority"], request.tenant]
"""
FILES = {
    "mysite/celery.py": APP,
    "mysite/__init__.py": "from .celery import app",
    "shop/tasks.py": TASKS,
    "executed": "",
}
ROW = """
from django_celery_beat.models import IntervalSchedule, PeriodicTask

PeriodicTask.objects.create(
    name="total", task="shop.total", args="[1, 2]", kwargs='{"factor": 10}', queue="reports",
    priority=3, headers='{"tenant": "acme"}', expire_seconds=600,
    interval=IntervalSchedule.objects.create(every=5, period="seconds"),
)
"""


@pytest.fixture
def broker():
    with RabbitServer() as server:
        yield server


def test_migrate_lose_a_node_and_go_back(broker, make_host, installer):
    _add, _uninstall, preview, node, apply, check, pause, start_beat, _worker = map(
        shlex.split, code_blocks(PAGE, "sh")
    )
    settings = f"{SETTINGS}CELERY_BROKER_URL = {broker.url!r}"
    host = make_host(CELERY, database="postgresql", redis=True, settings=settings, files=FILES)
    previous = previous_release(host, installer)
    previous.shell(ROW)

    def executed():
        return Counter(map(json.loads, (host.path / "executed").read_text().splitlines()))

    def waiting():
        return {r["id"] for r in host.runs("orders") if r["state"] == "running" and r["result"]}

    def count_nodes(state):
        return len(host.query("SELECT id FROM distcron_node WHERE state = %s", [state]))

    # With two processes, Celery could store RETRY after the immediate retry has stored SUCCESS.
    host.spawn("celery", "-A", "mysite", "worker", "-c", "1", "-Q", "celery,reports")
    beat = previous.spawn(*start_beat)
    host.wait_for(executed, "beat to send a task")

    report = host.run(*preview, check=False)
    allowlist = example(PAGE, "settings.py, from the report").splitlines()[1]
    assert allowlist in (report.stdout + report.stderr).replace("'", '"')
    host.add_settings(allowlist)
    host.run(*preview)
    nodes = [host.spawn(*node) for _ in range(3)]
    host.wait_for(lambda: count_nodes("active") == 3, "three nodes")
    beat.stop()
    host.run(*apply)
    assert host.wait_for_runs("total")[0]["result"] == [30, "reports", 3, "acme"]
    assert "total" in host.run(*check).stdout

    # Kill one node and drain another while tasks are in progress.
    host.write("hold", "")
    held = host.wait_for(lambda: len(ids := waiting()) >= 4 and ids, "unfinished tasks")
    os.killpg(nodes[0].pid, signal.SIGKILL)
    assert nodes[1].stop() == 0
    host.wait_for(lambda: count_nodes("dead"), "the killed node to be declared dead")
    (host.path / "hold").unlink()
    host.wait_for_runs("orders", len(host.runs("orders")) + 2)

    host.run(*pause)
    host.wait_for(lambda: all(run["finished_at"] for run in host.runs()), "all outcomes")
    runs, counts = host.runs("orders"), executed()
    succeeded = {run["id"]: run["result"] for run in runs if run["state"] == "succeeded"}
    lost = [run for run in runs if run["state"] == "lost"]
    assert held <= succeeded.keys()
    assert len(succeeded) + len(lost) == len(runs), [(r["state"], r["reason"]) for r in runs]
    assert set(counts.values()) == {1}
    ours = {task_id for task_id in counts if task_id[14] == "5"}  # beat's UUIDs are version 4
    assert set(succeeded.values()) <= ours
    assert len(succeeded) <= len(ours) <= len(runs)
    times = sorted(run["scheduled_at"] for run in runs)
    assert {later - earlier for earlier, later in pairwise(times)} == {timedelta(seconds=2)}

    previous.spawn(*start_beat)
    host.wait_for(lambda: len(executed()) > len(counts) + 1, "beat to take over")
    assert len(host.runs("orders")) == len(runs)


def test_redis_results_timeouts_and_a_broker_outage(make_host):
    with redis_server() as redis:
        settings = f"""
            CELERY_BROKER_URL = CELERY_RESULT_BACKEND = {redis.url!r}
            DISTCRON["CELERY_TASKS"] = ["shop.*"]
        """
        host = make_host(CELERY, settings=settings, files=FILES)

        def run(key, arguments, **fields):
            fields |= {"job": "distcron.celery_task", "arguments": arguments}
            host.create_schedules(**{key: fields})
            return host.wait_for_runs(key)[0]

        worker = host.spawn("celery", "-A", "mysite", "worker", "-c", "1")
        host.start_node()
        failed = run("failed", {"task": "shop.total", "args": ["a"]})
        assert failed["fingerprint"] == "TypeError in shop.total", failed
        assert "shop/tasks.py" in failed["traceback"]
        worker.stop()
        assert run("slow", {"task": "shop.total"}, run_timeout_seconds=10)["reason"] == "timeout"
    assert run("outage", {"task": "shop.total"})["error"].startswith("OperationalError")
