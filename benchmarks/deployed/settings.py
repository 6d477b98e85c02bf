"""The settings of ``benchmarks.host``, with the frequent job scheduled for each peer."""

from benchmarks.deployed.work import INTERVAL_SECONDS
from benchmarks.host.settings import *  # noqa: F403
from benchmarks.host.settings import INSTALLED_APPS, SCHEDULER_APP

INSTALLED_APPS.append("benchmarks.deployed")
CELERY_BEAT_SCHEDULE = {"frequent": {"task": "frequent", "schedule": INTERVAL_SECONDS}}
if SCHEDULER_APP == "django_ox":
    _FREQUENT = {"task": "benchmarks.deployed.ox_tasks.frequent", "every": INTERVAL_SECONDS}
    TASKS = {
        "default": {
            "BACKEND": "django_ox.backend.OxBackend",
            "OPTIONS": {"SCHEDULES": {"frequent": _FREQUENT}},
        }
    }
