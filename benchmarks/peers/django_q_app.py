"""The schedules for django-q2, and the process that checks them.

    python -m benchmarks.peers.django_q_app TIMESTAMP

A cluster calls ``scheduler()`` every 30 s, and no setting shortens that. This process calls it at
the scheduled time instead, which is the best case for django-q2.
"""

import sys
import time

import django

from benchmarks.query import WARM_UP_RUNS


def add_schedules(count: int) -> None:
    """Add ``count`` daily schedules that are due, and those of a warm-up."""
    django.setup()
    from django_q.models import Schedule

    Schedule.objects.bulk_create(
        Schedule(
            id=number,
            name=str(number),
            func="benchmarks.query.run_numbered_query",
            args=str(number),
            schedule_type=Schedule.DAILY,
        )
        for number in range(1, WARM_UP_RUNS + count + 1)
    )


def check_schedules(due: float) -> None:
    """Enqueue the warm-up now, and the other schedules at the Unix time ``due``."""
    django.setup()
    from django_q.brokers import get_broker
    from django_q.scheduler import scheduler

    broker = get_broker()
    scheduler(broker)
    time.sleep(max(0.0, due - time.time()))
    scheduler(broker)


if __name__ == "__main__":
    check_schedules(float(sys.argv[1]))
