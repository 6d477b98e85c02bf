"""Write many schedules with the project's scheduler, and print each operation's times as JSON.

python -m benchmarks.host.bulk COUNT
"""

import contextlib
import io
import itertools
import json
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

import django
from django.apps import apps
from django.core.management import call_command
from django.db import connection, transaction

ZONES = ("UTC", "Asia/Jakarta", "Europe/Berlin", "America/New_York")
JOB = "host.send_digest"

# The CPU seconds and elapsed seconds of each operation.
timings: dict[str, tuple[float, float]] = {}


def send_digest(customer_id: int) -> None:
    """Do nothing."""


def main() -> None:
    django.setup()
    is_ours = apps.is_installed("distcron_app")
    (distcron if is_ours else celery_beat)(int(sys.argv[1]))
    print(json.dumps(timings))


@contextlib.contextmanager
def timed(name: str) -> Iterator[None]:
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE")  # as autovacuum would between operations
    cpu, elapsed = time.process_time(), time.perf_counter()
    yield
    timings[name] = time.process_time() - cpu, time.perf_counter() - elapsed


def rows(count: int, shift: int = 0) -> Iterator[dict[str, Any]]:
    """Yield schedules with 1,440 times of day in each zone. ``shift`` moves them by hours."""
    for number in range(count):
        yield {
            "key": f"digest-{number}",
            "job": JOB,
            "cron": f"{number % 60} {(number // 60 + shift) % 24} * * *",
            "timezone": ZONES[number // 7 % len(ZONES)],
            "arguments": {"customer_id": number},
        }


def distcron(count: int) -> None:
    from distcron_app import cron, job, schedules
    from distcron_app.models import Schedule
    from distcron_app.scheduler.housekeeping.replanning import plan_unplanned

    job(name=JOB)(send_digest)
    digests = Schedule.objects.filter(job=JOB)

    def apply(shift: int) -> schedules.Changes:
        return schedules.apply(
            schedules.Entry(row.pop("key"), row.pop("job"), cron(row.pop("cron")), **row)
            for row in rows(count, shift)
        )

    def ctl(*arguments: str) -> None:
        call_command("schedulerctl", *arguments, stdout=io.StringIO(), stderr=io.StringIO())

    with timed("`apply()`, create"):
        expect(len(apply(0).created), count)
    with timed("`apply()`, update"):
        expect(len(apply(1).updated), count)
    with timed("`apply()`, unchanged"):
        expect(len(apply(1).unchanged), count)
    with timed("Pause"):
        ctl("pause", "--all", "--job", JOB, "--reason", "Outage", "--yes")
    expect(digests.filter(state="paused").count(), count)
    with timed("Resume"):
        ctl("resume", "--all", "--job", JOB, "--yes")
    expect(digests.filter(state="active").count(), count)
    with timed("`apply()`, remove"):
        expect(len(schedules.apply([], remove_others="digest-").removed), count)
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump({"schedules": list(rows(count))}, file)
        file.flush()
        with timed("Import"):
            ctl("import", file.name, "--yes")
    expect(digests.count(), count)
    digests.delete()
    Schedule.objects.bulk_create((Schedule(name="Digest", **row) for row in rows(count)), 500)
    with timed("Planning"):
        while Schedule.objects.unplanned().exists():
            plan_unplanned()
    expect(digests.filter(state="active").count(), count)


def celery_beat(count: int) -> None:
    from django_celery_beat.models import CrontabSchedule, PeriodicTask, PeriodicTasks

    def tasks() -> Iterator[Any]:
        crontabs: dict[tuple[str, str], Any] = {}
        for row in rows(count):
            timing = row["cron"], row["timezone"]
            if timing not in crontabs:
                minute, hour, *_days = row["cron"].split()
                crontabs[timing] = CrontabSchedule.objects.create(
                    minute=minute, hour=hour, timezone=row["timezone"]
                )
            arguments = json.dumps(row["arguments"])
            yield PeriodicTask(
                name=row["key"], task=JOB, crontab=crontabs[timing], kwargs=arguments
            )

    with timed("django-celery-beat, `save()`"):
        # Each save updates one shared row, which takes quadratic time in a single transaction.
        remaining = tasks()
        while batch := list(itertools.islice(remaining, 100)):
            with transaction.atomic():
                for task in batch:
                    task.save()
    expect(PeriodicTask.objects.count(), count)
    with connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {CrontabSchedule._meta.db_table} CASCADE")
    with timed("django-celery-beat, `bulk_create()`"), transaction.atomic():
        PeriodicTask.objects.bulk_create(tasks(), 500)
        PeriodicTasks.update_changed()
    expect(PeriodicTask.objects.count(), count)


def expect(found: int, count: int) -> None:
    if found != count:
        raise SystemExit(f"Expected {count} schedules, found {found}.")


if __name__ == "__main__":
    main()
