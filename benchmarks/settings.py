"""Settings for benchmark nodes: the project's settings plus the benchmark jobs."""

import json
import os

if os.environ["DATABASE_URL"].startswith("mariadb"):
    import pymysql

    # Django asks for a mysqlclient version; PyMySQL speaks the same protocol.
    pymysql.version_info = (2, 2, 7, "final", 0)
    pymysql.install_as_MySQLdb()

from project.service_urls import cache_settings
from project.settings import *  # noqa: F403

INSTALLED_APPS = [*INSTALLED_APPS, "benchmarks"]  # noqa: F405
# Django's defaults, which the project overrides.
DATABASES["default"].update(CONN_MAX_AGE=0, CONN_HEALTH_CHECKS=False)  # noqa: F405
_QUORUM = {
    f"quorum-{number}": cache_settings(url)["distcron"]
    for number, url in enumerate(json.loads(os.environ.get("DISTCRON_BENCH_QUORUM", "[]")))
}
CACHES = {**CACHES, **_QUORUM}  # noqa: F405
# Do not create the project's own schedules.
DISTCRON = {
    **DISTCRON,  # noqa: F405
    "SYNC_ON_MIGRATE": False,
    "METRICS_CLIENTS": ["127.0.0.1"],
    "QUORUM_ALIASES": list(_QUORUM),
    # Used when Redis is not configured.
    "LOCK_DIRECTORY": os.environ["DISTCRON_BENCH_LOCKS"],
}
if "DISTCRON_BENCH_BROKER" in os.environ:
    DISTCRON |= {"CELERY_APP": "benchmarks.celery_app.app", "CELERY_QUEUES": ["celery"]}
