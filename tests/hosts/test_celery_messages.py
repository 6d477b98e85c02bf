"""Stored arguments cannot make a real Celery worker run another task or exit."""

import uuid

import pytest

from tests.hosts.environments import CELERY
from tests.services.rabbitmq import RabbitServer
from tests.services.redis import redis_server

APP = """
import os
from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
app = Celery("mysite")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
from celery import shared_task

@shared_task(name="shop.report", bind=True)
def report(self, marker):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return self.request.get("tenant")

@shared_task(name="private.wipe")
def wipe(marker):
    open(marker, "w").close()
"""
FILES = {
    "mysite/celery.py": APP,
    "mysite/__init__.py": "from .celery import app",
    "shop/tasks.py": TASKS,
}
# As an earlier release could have left them. A node sees the run only after the commit.
STORE = """
from django.db import transaction
from distcron_app import cron, schedules
from distcron_app.models import Run, Schedule

with transaction.atomic():
    schedules.create_or_update(key, "distcron.celery_task", cron("@yearly"), arguments=valid)
    schedules.run_now(key)
    Schedule.objects.filter(key=key).update(arguments=valid | changes)
    Run.objects.filter(schedule__key=key).update(arguments=valid | changes)
"""
ORDINARY = {
    "headers": {"tenant": {"ids": [1, 2**40, 0.5, None, True, "é"]}, "groups": "a", "x-id": "b"},
    "priority": 255,
    "options": {"time_limit": 10**9, "soft_time_limit": 10**8, "countdown": 0.001},
}
UNSAFE = {
    "retry": {"headers": {"headers": {"task": "private.wipe"}}},
    "timelimit": {"headers": {"timelimit": 60}},
    "events": {"exchange": "celeryev", "routing_key": "worker.heartbeat"},
    "type-marker": {"headers": {"tenant": {"__type__": "other", "__value__": 1}}},
    "unacked": {"queue": "unacked"},
}


@pytest.fixture(scope="module", params=["redis-protocol2", "amqp-protocol1"])
def host(request, make_module_host):
    kind, protocol = request.param.split("-protocol")
    with redis_server() as backend, {"redis": redis_server, "amqp": RabbitServer}[kind]() as broker:
        settings = f"""
            CELERY_BROKER_URL = {broker.url!r}
            CELERY_RESULT_BACKEND = {backend.url!r}
            CELERY_TASK_PROTOCOL = {protocol}
            DISTCRON["CELERY_TASKS"] = ["shop.*"]
        """
        host = make_module_host(CELERY, settings=settings, files=FILES)
        host.start_node()
        yield host
        host.close()


@pytest.mark.parametrize("case", UNSAFE)
def test_a_stored_unsafe_message_is_not_sent(host, case):
    queue = uuid.uuid4().hex
    valid = {"task": "shop.report", "args": [queue], "queue": queue}
    worker = host.spawn(*f"celery -A mysite worker -c 1 -l INFO -Q {queue} -n {queue}".split())
    host.wait_for(lambda: " ready." in worker.output, "the worker")

    def run(key, changes, *, until):
        def is_over():
            return not worker.is_running or any(host.runs(key)[0][column] for column in until)

        host.shell(f"key, valid, changes = {(key, valid, changes)!r}\n{STORE}")
        host.wait_for(is_over, key)
        return host.runs(key)[0]

    try:
        unsafe = run(f"unsafe-{case}", UNSAFE[case], until=["finished_at", "result"])
        ordinary = run(f"ordinary-{case}", ORDINARY, until=["finished_at"])
        assert worker.is_running, worker.output
    finally:
        worker.close()
    assert not (host.path / queue).exists(), "The forbidden task ran."
    assert (unsafe["state"], unsafe["reason"]) == ("failed", "invalid_arguments")
    assert ordinary["result"] == ORDINARY["headers"]["tenant"], ordinary["error"]
