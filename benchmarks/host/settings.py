"""Settings of the project. ``DISTCRON_BENCH_APP`` is the scheduler's app, or empty for none."""

import os
import threading
from pathlib import Path

from project.service_urls import database_settings

SCHEDULER_APP = os.environ["DISTCRON_BENCH_APP"]

SECRET_KEY = "benchmark-only"
ROOT_URLCONF = "benchmarks.host.urls"
STATIC_URL = "static/"
DATABASES = {"default": database_settings(os.environ["DATABASE_URL"], Path())}
# Django's defaults, which that function overrides.
DATABASES["default"].update(CONN_MAX_AGE=0, CONN_HEALTH_CHECKS=False)
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "benchmarks.host",
    *filter(None, [SCHEDULER_APP]),
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]

DISTCRON = {"REDIS_URL": os.environ["REDIS_URL"], "MANAGEMENT_COMMANDS": ["stamp"]}
CELERY_BROKER_URL = os.environ["REDIS_URL"]
CELERY_BEAT_SCHEDULER = "django_celery_beat.schedulers:DatabaseScheduler"
Q_CLUSTER = {"workers": 2, "timeout": 30, "redis": os.environ["REDIS_URL"]}

if os.environ.get("DISTCRON_BENCH_LARGE"):
    # Stands in for libraries that bring a web process to 100 MB, and that prevent forking.
    _BALLAST = [f"{number:01000}" for number in range(52_000)]
    threading.Thread(target=threading.Event().wait, name="agent", daemon=True).start()
