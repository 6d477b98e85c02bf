"""A minimal project that both the released and the current code can run."""

import json
import os

import pymysql

from tests.compatibility import TASK_POLICIES

pymysql.version_info = (2, 2, 7, "final", 0)
pymysql.install_as_MySQLdb()

SECRET_KEY = "tests-only"
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "tests.compatibility.urls"
TIME_ZONE = "UTC"
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "distcron_app",
    "tests.compatibility",
]
# The admin is installed for its imports only.
SILENCED_SYSTEM_CHECKS = [f"admin.E{number}" for number in (403, 406, 408, 409, 410)]
DATABASES = {"default": json.loads(os.environ["COMPATIBILITY_DATABASE"])}
EMAIL_BACKEND = "django.core.mail.backends.locmem.EmailBackend"
TASKS = {
    "default": {
        "BACKEND": "distcron_app.task_backend.Backend",
        "QUEUES": ["default", "slow"],
        "OPTIONS": {"POLICIES": TASK_POLICIES},
    }
}
DISTCRON = {
    "ENVIRONMENT": os.environ.get("COMPATIBILITY_ENVIRONMENT", "production"),
    "LOCK_DIRECTORY": os.path.abspath("locks"),
    "METRICS_CLIENTS": ["127.0.0.1"],
    "MANAGEMENT_COMMANDS": ["check"],
    "NOTIFY": ["ops@example.com"],
    "NOTIFY_GATHER_SECONDS": 0,
    "PROCESSES": 1,
    # A new node waits for one lease before it recovers the recorded node's runs.
    "NODE_LEASE_SECONDS": 3,
    "HEARTBEAT_SECONDS": 0.5,
    # The recorded runs are older than the default retention.
    "KEEP_DAYS": 0,
    "KEEP_FAILED_DAYS": 0,
}
