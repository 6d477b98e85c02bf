"""Give a scheduler one daily schedule of the command ``stamp``.

    python -m benchmarks.peers.daily APP TIMESTAMP FILE

The first run is due at the Unix time TIMESTAMP. APScheduler keeps its schedule in memory, so for
the APP ``apscheduler`` this process is the scheduler.
"""

import json
import sys
from datetime import UTC, datetime, timedelta

import django
from django.core.management import call_command

_DAY = timedelta(days=1)


def add_to_distcron(due: datetime, path: str) -> None:
    from distcron_app.models import Schedule

    Schedule.objects.create(
        key="daily",
        job="distcron.management_command",
        arguments={"command": "stamp", "args": [path]},
        kind="interval",
        interval_seconds=int(_DAY.total_seconds()),
        starts_at=due,
    )


def add_to_beat(due: datetime, path: str) -> None:
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    daily = IntervalSchedule.objects.create(every=1, period=IntervalSchedule.DAYS)
    PeriodicTask.objects.create(
        name="daily", task="stamp", args=json.dumps([path]), interval=daily, last_run_at=due - _DAY
    )


def add_to_django_q(due: datetime, path: str) -> None:
    from django_q.models import Schedule

    Schedule.objects.create(
        func="django.core.management.call_command",
        args=repr(("stamp", path)),
        schedule_type=Schedule.DAILY,
        next_run=due,
    )


def run_apscheduler(due: datetime, path: str) -> None:
    from apscheduler.schedulers.blocking import BlockingScheduler

    scheduler = BlockingScheduler(timezone=UTC)
    scheduler.add_job(call_command, "interval", ["stamp", path], days=1, start_date=due)
    scheduler.start()


_FUNCTIONS = {
    "distcron_app": add_to_distcron,
    "django_celery_beat": add_to_beat,
    "django_q": add_to_django_q,
    "apscheduler": run_apscheduler,
}

if __name__ == "__main__":
    app, timestamp, file = sys.argv[1:]
    django.setup()
    _FUNCTIONS[app](datetime.fromtimestamp(int(timestamp), UTC), file)
