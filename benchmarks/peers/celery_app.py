"""The Celery app, with the query job and the schedules for celery beat."""

from datetime import timedelta

import django
from celery import Celery
from django.utils import timezone

from benchmarks.query import WARM_UP_RUNS, run_counted_query, run_numbered_query

app = Celery("peers")
app.config_from_object("django.conf:settings", namespace="CELERY")
query = app.task(name="query")(run_counted_query)
numbered_query = app.task(name="numbered_query")(run_numbered_query)


def enqueue(jobs: int) -> None:
    for _ in range(jobs):
        query.delay()


def add_schedules(count: int) -> None:
    """Add ``count`` daily schedules that are due, and the tasks of a warm-up."""
    django.setup()
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    # Beat compares every entry before it sends a task, so extra schedules would slow it down. A
    # single one shows that beat has loaded, and the rest of the warm-up is sent directly.
    for number in range(1, WARM_UP_RUNS):
        numbered_query.delay(number)
    daily = IntervalSchedule.objects.create(every=1, period=IntervalSchedule.DAYS)
    yesterday = timezone.now() - timedelta(days=1)
    PeriodicTask.objects.bulk_create(
        PeriodicTask(
            id=number,
            name=str(number),
            task="numbered_query",
            args=f"[{number}]",
            interval=daily,
            last_run_at=yesterday,
        )
        for number in range(WARM_UP_RUNS, WARM_UP_RUNS + count + 1)
    )
