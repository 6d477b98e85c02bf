"""The process that makes the calls of ``task_interfaces``. It is driven like ``caller``."""

import io
import itertools
import json
import sys
import time
from collections.abc import Callable
from typing import Any

import django
from django.core.management import call_command
from django.db.models import F

django.setup()

from benchmarks.queued import tasks  # noqa: E402
from benchmarks.rows import analyze, copy_rows  # noqa: E402

_TASK = tasks.QUERIES[0]
_result_ids: list[str] = []


def add_results(count: int) -> None:
    _result_ids.extend(_TASK.enqueue().id for _ in range(count))


def has_results() -> bool:
    return all(_TASK.get_result(each).status == "SUCCESSFUL" for each in reversed(_result_ids))


def add_schedules(count: int, runs: int) -> None:
    """Add the schedules "allow" and "limit", and ``count`` with a short history. Only distcron."""
    from distcron_app import cron, job, schedules
    from distcron_app.models import Run

    manual = job(name="manual")(lambda: None)
    entries = [
        schedules.Entry("allow", manual, None, overlap="allow"),
        schedules.Entry("limit", manual, None),
    ]
    entries += [
        schedules.Entry(f"daily-{n}", manual, cron(f"{n % 60} {n // 60 % 24} * * *"))
        for n in range(count)
    ]
    schedules.apply(entries)
    first = Run.objects.filter(pk__in=[schedules.run_now(each.key).pk for each in entries[2:]])
    first.update(state="succeeded", started_at=F("due_at"), finished_at=F("due_at"))
    if count:
        copy_rows(first, range(1, runs), {})
        analyze()


def add_tasks(count: int) -> None:
    """Add calls of one task, of which a tenth still wait. Only distcron."""
    from distcron_app.models import Run

    _TASK.enqueue()
    newest = Run.objects.order_by("-pk")[:1]
    times = {name: f"r.{name} - n * interval '1 second'" for name in ("due_at", "effective_at")}
    ended = dict.fromkeys(("started_at", "finished_at"), times["due_at"])
    ended |= {"state": "'succeeded'", "attempt": "1"}
    copy_rows(newest, range(1, count // 10), times)
    copy_rows(newest, range(count // 10, count), times | ended)
    analyze()


def get_result(count: int) -> float:
    ids = itertools.cycle(_result_ids)
    return _cpu_seconds(lambda: _TASK.get_result(next(ids)), count)


def enqueue(count: int) -> float:
    return _cpu_seconds(_TASK.enqueue, count)


def run_now(count: int, key: str) -> float:
    from distcron_app import schedules

    return _cpu_seconds(lambda: schedules.run_now(key, queue_if_busy=True), count)


def list_schedules(count: int) -> float:
    output = io.StringIO()
    return _cpu_seconds(
        lambda: call_command("schedulerctl", "list", stdout=output, stderr=output), count
    )


def _cpu_seconds(call: Callable[[], Any], count: int) -> float:
    before = time.process_time()
    for _ in range(count):
        call()
    return time.process_time() - before


if __name__ == "__main__":
    for line in sys.stdin:
        name, keywords = json.loads(line)
        print(json.dumps(globals()[name](**keywords)), flush=True)
