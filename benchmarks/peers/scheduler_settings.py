"""Django settings for django-celery-beat and django-q2, tuned for short tasks.

``DISTCRON_BENCH_APPS`` lists the apps of one of them, because they have separate virtualenvs.
Database connections persist, as in ``settings.py``.
"""

import os

from benchmarks.peers.settings import *  # noqa: F403

TIME_ZONE = "UTC"
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    *os.environ["DISTCRON_BENCH_APPS"].split(),
]

# By default, beat saves its entries only every three minutes and a worker stores no start. Both
# are the fastest choices.
CELERY_BEAT_SCHEDULER = "django_celery_beat.schedulers:DatabaseScheduler"
CELERY_RESULT_BACKEND = "django-db"
CELERY_RESULT_EXPIRES = None
CELERY_WORKER_PREFETCH_MULTIPLIER = 64

Q_CLUSTER = {
    # Faster than the ORM broker. It does not support ``bulk``.
    "redis": os.environ["REDIS_URL"],
    "workers": 2,
    "queue_limit": 1000,
    "recycle": 1_000_000,
    # Keep every outcome. With a limit, each save also locks and prunes the older ones.
    "save_limit": 0,
    "log_level": "ERROR",
    # ``django_q_app.py`` checks the schedules instead.
    "scheduler": False,
}
