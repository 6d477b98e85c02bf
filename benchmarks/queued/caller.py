"""The process that enqueues tasks, as a web server would.

It stays up, so that a measurement includes no start-up. Each line of its input names a function
and its keyword arguments in JSON, and it answers with a line that has the result.

The ``add_`` functions leave their transaction open, and ``commit()`` shows the workers their tasks.
"""

import contextlib
import json
import os
import sys
import time
from collections.abc import Sequence
from datetime import timedelta
from functools import partial
from typing import Any

import django
from django.apps import apps
from django.db import connection, transaction
from django.utils import timezone

django.setup()

from benchmarks.queued import tasks  # noqa: E402
from benchmarks.queued.backends import BACKENDS  # noqa: E402
from benchmarks.rows import copy_rows, execute  # noqa: E402
from benchmarks.sampling import median_call_ms  # noqa: E402

_BACKEND = BACKENDS[os.environ["DISTCRON_BENCH_SYSTEM"]]
_transactions = contextlib.ExitStack()


def enqueue(count: int) -> float:
    """Enqueue each task in a transaction of its own, and return this process's CPU seconds."""
    before = time.process_time()
    for _ in range(count):
        tasks.QUERIES[0].enqueue()
    return time.process_time() - before


def enqueue_numbers(name: str, count: int, at_once: bool) -> tuple[float, float]:
    """Enqueue a task with each number below ``count``. Return the CPU and the elapsed seconds."""
    task = getattr(tasks, name)
    before, started = time.process_time(), time.perf_counter()
    if at_once:
        from distcron_app.task_backend import enqueue_many

        enqueue_many(task, zip(range(count)))
    else:
        for number in range(count):
            task.enqueue(number)
    return time.process_time() - before, time.perf_counter() - started


def enqueue_timed(since: float | None = None) -> None:
    """Enqueue a task that reports the seconds from now, or from a Unix time, to its start."""
    tasks.timed.enqueue(time.time() if since is None else since)


def add_due(count: int, task_count: int = 1) -> None:
    """Add a backlog that is spread over ``task_count`` different tasks."""
    _add(tasks.QUERIES[:task_count], count)


def add_noops(count: int) -> None:
    _add([tasks.noop], count)


def add_limited(count: int, name: str, keys: int = 0) -> None:
    """Add a backlog of a task that has a limit, which is shared equally by its ``keys``."""
    for arguments in [[key] for key in range(keys)] or [[]]:
        _add([getattr(tasks, name)], count // (keys or 1), *arguments)


def add_slow(count: int, seconds: float) -> None:
    _add([tasks.slow], count, seconds)


def add_deferred(count: int, priority: int = 0) -> None:
    """Defer calls of the task that the backlogs use, for a month."""
    run_after = timezone.now() + timedelta(days=30)
    _add([tasks.QUERIES[0].using(run_after=run_after, priority=priority)], count)


def add_paused(count: int) -> None:
    """Pause a task, and add calls of it. Only distcron can pause one."""
    from distcron_app import schedules
    from distcron_app.models import Schedule

    schedule = Schedule.objects.get(job=f"task:{tasks.PAUSED.module_path}")
    schedules.pause(schedule.key, reason="Benchmark")
    _add([tasks.PAUSED], count)


def create_schedule(key: str, **options: Any) -> None:
    """Create a schedule of the query job that runs only on request."""
    from distcron_app import schedules

    schedules.create_or_update(key, "query", None, **options)


def add_requests(count: int, key: str) -> None:
    """Add manual runs of a schedule."""
    from distcron_app.models import Run

    _transactions.enter_context(transaction.atomic())
    # Copies of the last of these, which waits if the schedule has a limit.
    first = [_request(key) for _ in range(5)]
    copy_rows(Run.objects.filter(pk=first[-1].pk), range(count - len(first)), {})


def time_calls(key: str = "") -> float:
    """Return the milliseconds of a request for this schedule, or of enqueueing a task."""
    return median_call_ms(partial(_request, key) if key else tasks.QUERIES[0].enqueue)


def _request(key: str) -> Any:
    from distcron_app import schedules

    return schedules.run_now(key, queue_if_busy=True)


def prepare_commit() -> tuple[str, int]:
    """Do what would slow the commit down. Return the transaction's id, and the due tasks."""
    execute("SET CONSTRAINTS ALL IMMEDIATE")
    execute(f"ANALYZE {', '.join(_BACKEND.queue_tables)}")
    # now() is the start of the transaction, which is before the tasks became due.
    due = _BACKEND.due.replace("now()", "statement_timestamp()")
    with connection.cursor() as cursor:
        cursor.execute(
            f"SELECT pg_current_xact_id()::xid::text, count(*) FROM {_BACKEND.table} WHERE {due}"
        )
        xid, count = cursor.fetchone()
    return xid, count


def commit() -> None:
    _transactions.close()


def _add(originals: Sequence[Any], count: int, *arguments: object) -> None:
    """Enqueue each task once, and copy the rows in SQL until there are about ``count``."""
    _transactions.enter_context(transaction.atomic())
    if _BACKEND.ready_table:
        # Each task has two rows, which dj-queue's own bulk call writes.
        repeated = list(originals) * (count // len(originals))
        originals[0].get_backend().enqueue_all([(task, arguments, {}) for task in repeated])
        return
    (model,) = (each for each in apps.get_models() if each._meta.db_table == _BACKEND.table)
    values = {name: f"r.{name} - n * interval '10 microseconds'" for name in _BACKEND.times}
    if _BACKEND.has_uuid:
        values["id"] = "gen_random_uuid()"
    for task in originals:
        task.enqueue(*arguments)
    rows = model._default_manager.order_by(f"-{_BACKEND.order}")[: len(originals)]
    copy_rows(rows, range(1, count // len(originals)), values)


if __name__ == "__main__":
    for line in sys.stdin:
        name, keywords = json.loads(line)
        print(json.dumps(globals()[name](**keywords)), flush=True)
