"""Settings for one task queue, with its defaults and persistent connections."""

import os
from pathlib import Path
from typing import Any

from benchmarks.queued.backends import BACKENDS, DJ_QUEUE, OURS, OX, THREADS, WORKERS
from project.service_urls import cache_settings, database_settings

SYSTEM = os.environ["DISTCRON_BENCH_SYSTEM"]
HAS_SCHEDULE = bool(os.environ["DISTCRON_BENCH_SCHEDULE"])

SECRET_KEY = "benchmark-only"
USE_TZ = True
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    BACKENDS[SYSTEM].app,
    "benchmarks.queued",
]
DATABASES = {"default": database_settings(os.environ["DATABASE_URL"], Path())}
DATABASES["default"].update(CONN_MAX_AGE=None, CONN_HEALTH_CHECKS=False)
CACHES = cache_settings(os.environ["REDIS_URL"])
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
DISTCRON = {"LOCK_DIRECTORY": os.environ["DISTCRON_BENCH_LOCKS"]}
TASKS: dict[str, dict[str, Any]] = {}

if BACKENDS[SYSTEM].path:
    TASKS["default"] = {"BACKEND": BACKENDS[SYSTEM].path}
if SYSTEM == OURS:
    _POLICIES = {
        "*.unique_numbered": {"unique": True},
        "*.one_at_a_time": {"max_active": 1},
        "*.four_at_a_time": {"max_active": 4},
        "*.one_per_key": {"concurrency_key": "line-{number}"},
    }
    TASKS["default"]["OPTIONS"] = {"POLICIES": _POLICIES}
if SYSTEM == DJ_QUEUE:
    TASKS["default"]["OPTIONS"] = {"workers": [{"processes": WORKERS, "threads": THREADS}]}
if HAS_SCHEDULE and SYSTEM == OX:
    # django-ox queues a scheduled task with the others, so only a priority keeps it on time.
    _TICK = {"task": "benchmarks.queued.tasks.tick", "every": 1, "priority": 100}
    TASKS["default"]["OPTIONS"] = {"SCHEDULES": {"tick": _TICK}}
