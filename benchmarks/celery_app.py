"""The Celery app of the benchmark project, with a plain task to compare distcron's with."""

import os

from celery import Celery

from benchmarks.counting import count_one

app = Celery("benchmarks", broker=os.environ["DISTCRON_BENCH_BROKER"])
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks(["distcron_app"])


def _noop() -> None:
    count_one(os.environ["DISTCRON_BENCH_TRACE"])


noop = app.task(name="noop")(_noop)


def enqueue(tasks: int, queue: str) -> None:
    with app.producer_or_acquire() as producer:
        for _ in range(tasks):
            noop.apply_async(queue=queue, producer=producer)
