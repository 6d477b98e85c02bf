"""The tasks of the ``task_backlogs`` benchmark, and its steps that run in a Django subprocess."""

import time
from collections.abc import Mapping
from typing import Any

from django.db import connection, transaction
from django.tasks import task

from benchmarks.rows import analyze, copy_rows
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.nodes import register
from distcron_app.locks.levels import get_level
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.due.lanes import Lane
from distcron_app.scheduler.liveness.leases import LeaseRegistry

_HISTORY = 2_000
_READS = """
SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname LIKE 'distcron%'
"""


def sync(customer: int) -> None:
    time.sleep(1)


def other() -> None:
    pass


_sync, _other = task(sync), task(other)
globals().update(sync=_sync, other=_other)


def queue_backlog(calls: int, keys: int) -> None:
    """Analyze a quiet history, and then queue the calls key by key, and one of another task."""
    _other.enqueue()
    copy_rows(Run.objects.all(), range(_HISTORY), {"state": "'cancelled'"})
    Run.objects.filter(state=Run.State.QUEUED).delete()
    analyze()
    _sync.enqueue(0)
    first = Run.objects.filter(pk=Run.objects.latest("pk").pk)
    key = f"'c-' || (n / {max(1, calls // keys)})"
    copy_rows(first, range(calls - 1), {"concurrency_key": key})
    _other.enqueue()


def add_schedule(fields: Mapping[str, Any]) -> None:
    schedule = Schedule(key="every-second", name="Every second", **fields)
    schedule.full_clean()
    schedule.save()


def rows_per_poll() -> int:
    """Return the rows and index entries that a poll reads once every key has a claimed run."""
    config, clock = get_config(), Clock()
    leases = LeaseRegistry(60_000, clock=clock)
    dispatcher = Dispatcher(
        config=config, clock=clock, find_level=get_level, leases=leases, lane=Lane(workload=TASKS)
    )
    node_id = register(config)
    dispatcher.claim_queued(node_id, config.slots)
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(_READS)
        (before,) = cursor.fetchone()
        dispatcher.claim_queued(node_id, config.slots)
        cursor.execute(_READS)
        return int(cursor.fetchone()[0] - before)
