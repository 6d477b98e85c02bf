"""Django settings for a database backend of Django's tasks, with persistent connections."""

import os

from benchmarks.peers.settings import *  # noqa: F403

_BACKEND = os.environ["DISTCRON_BENCH_TASK_BACKEND"]

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", _BACKEND.partition(".")[0]]
CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
TASKS = {"default": {"BACKEND": _BACKEND}}
