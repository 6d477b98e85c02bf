"""The system tests' Celery app: ``celery -A tests.system.celery_app``."""

from __future__ import annotations

import os

from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.system.settings")

app = Celery("system", broker=os.environ["DISTCRON_SYSTEM_BROKER"])
app.conf.broker_connection_retry_on_startup = True
app.autodiscover_tasks()
