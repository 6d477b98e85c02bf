"""The nodes' settings, with django-celery-results tuned to store each start and outcome."""

from benchmarks.settings import *  # noqa: F403

INSTALLED_APPS = [*INSTALLED_APPS, "django_celery_results"]  # noqa: F405
DATABASES["default"]["CONN_MAX_AGE"] = None  # noqa: F405
# Celery ignores CONN_MAX_AGE and closes connections around every task unless this is set.
CELERY_DB_REUSE_MAX = 1_000_000
CELERY_RESULT_BACKEND = "django-db"
CELERY_TASK_TRACK_STARTED = True
