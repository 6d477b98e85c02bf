"""Create the chains, manual runs and backfills of ``schedule_options``, in a Django subprocess."""

import copy
from datetime import timedelta

from django.db import transaction
from django.utils import timezone

from distcron_app import lifecycle
from distcron_app.database import instances
from distcron_app.models import Backfill, ChainLink, Schedule

DAY = timedelta(days=1)


def add_chains() -> None:
    """Let each schedule of the first half trigger one of the second half."""
    ids = list(Schedule.objects.order_by("pk").values_list("pk", flat=True))
    parents, followers = ids[: len(ids) // 2], ids[len(ids) // 2 :]
    with transaction.atomic():
        instances.insert(
            [
                ChainLink(schedule_id=parent, follower_id=follower)
                for parent, follower in zip(parents, followers, strict=False)
            ]
        )


@transaction.atomic
def add_manual_runs() -> None:
    """Queue a manual run of one schedule, and a copy of it for each of the others."""
    first = Schedule.objects.earliest("pk")
    run = lifecycle.queue_manual(first, by="benchmark")
    ids = Schedule.objects.exclude(pk=first.pk).order_by("pk").values_list("pk", flat=True)
    copies = [copy.copy(run) for _pk in ids]
    for each, pk in zip(copies, ids, strict=True):
        each.schedule_id = pk
    instances.insert(copies)


@transaction.atomic
def add_backfills(days: int) -> None:
    """Queue a sequential backfill of each schedule's last ``days``."""
    now = timezone.now()
    times = [now - DAY * number for number in range(days, 0, -1)]
    for schedule in Schedule.objects.order_by("pk"):
        backfill = Backfill.objects.create(
            schedule=schedule,
            schedule_name=schedule.name,
            first_at=times[0],
            last_at=times[-1],
            planned=days,
            created_at=now,
        )
        lifecycle.queue_backfill(backfill, schedule, times, start=now)
