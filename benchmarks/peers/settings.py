"""Django settings for Celery, Huey and the simple loop."""

import os
from pathlib import Path

from project.service_urls import database_settings

SECRET_KEY = "benchmark-only"
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "huey.contrib.djhuey",
    "benchmarks.peers",
]
DATABASES = {"default": database_settings(os.environ["DATABASE_URL"], Path())}
CACHES = {
    "default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": os.environ["REDIS_URL"],
    }
}
CELERY_BROKER_URL = os.environ["REDIS_URL"]
HUEY = {"name": "peers", "url": os.environ["REDIS_URL"]}

DATABASES["default"]["CONN_HEALTH_CHECKS"] = False
if os.environ.get("DISTCRON_BENCH_PERSISTENT", "1"):
    DATABASES["default"]["CONN_MAX_AGE"] = None
    # Celery ignores CONN_MAX_AGE and closes connections around every task unless this is set.
    CELERY_DB_REUSE_MAX = 1_000_000
else:
    DATABASES["default"]["CONN_MAX_AGE"] = 0
