"""The system tests' Celery app: ``celery -A tests.system.celery_app``."""

import os

from celery import Celery
from kombu import Exchange, Queue

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.system.settings")

app = Celery("system", broker=os.environ["DISTCRON_SYSTEM_BROKER"])
app.conf.broker_connection_retry_on_startup = True
if os.environ.get("DISTCRON_SYSTEM_QUORUM_QUEUES"):
    exchange, quorum = Exchange("tasks", "topic"), {"x-queue-type": "quorum"}
    app.conf.task_queues = [
        Queue(name, exchange, f"to.{name}", queue_arguments=quorum) for name in ("celery", "handed")
    ]
    app.conf.broker_transport_options = {"confirm_publish": True}
app.autodiscover_tasks()
