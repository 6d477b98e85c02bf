"""A history that can grow into the past, and a count of the rows that the database reads."""

from contextlib import contextmanager
from datetime import timedelta

from django.db import connection, transaction

from benchmarks.rows import analyze, copy_rows, earlier, execute
from distcron_app.database.instants import database_now
from distcron_app.models import Attempt, Run
from tests.factories import make_node, make_run, make_schedule

# The schedules with an unusual history. "new" has none.
AWKWARD = ("failing", "stopped", "rare", "new", "stuck")
_TIMES = ("scheduled_at", "due_at", "claimed_at", "started_at", "finished_at")
# Older rows get lower ids.
_NEWEST_ID = 100_000_000
_FAILURE = {"state": "failed", "reason": "error", "error": "OSError", "fingerprint": "OSError"}
_POSTGRESQL_READS = """
SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname LIKE 'distcron%'
"""


class History:
    """Schedules that ran every ``step`` seconds. One ordinary run in 100 failed."""

    def __init__(self, schedules, step):
        self._step, self._length = step, 1
        at = database_now() - timedelta(seconds=30)
        nodes = [make_node(f"web-{number}", lease_seconds=86_400) for number in range(3)]
        keys = [*AWKWARD, "deleted", *(f"usual-{n}" for n in range(schedules - len(AWKWARD)))]
        self._width = len(keys)
        for number, key in enumerate(keys):
            schedule = make_schedule(key, tags=key, notify="ops@example.com")
            values = dict.fromkeys(_TIMES, at) | {"attempt": 1, "node": nodes[number % 3]}
            if key != "new":
                values |= _FAILURE if key == "failing" else {}
                run = make_run(schedule, id=_NEWEST_ID + number, **values)
            if key == "deleted":
                schedule.delete()
        self._newest = Run.objects.filter(pk__range=(_NEWEST_ID, run.pk))
        self._usual = self._newest.filter(pk=run.pk)
        stuck = self._newest.get(schedule_name="Stuck")
        self._stopped = self._newest.get(schedule_name="Stopped").schedule_id
        Run.objects.filter(schedule=self._stopped).delete()
        make_run(stuck.schedule, "running", id=run.pk + 1, attempt=1, node=nodes[0], started_at=at)
        # Overdue runs, for which pages and alerts look for a cause.
        for number, each in enumerate(self._newest.filter(schedule_name__startswith="Usual"), 2):
            make_run(each.schedule, "queued", id=run.pk + number, due_at=at - timedelta(hours=1))
        Attempt.objects.create(id=_NEWEST_ID, run=run, number=1, fencing_token=0, ended_at=at)

    def extend(self, length):
        """Add older rows until a schedule has ``length`` runs."""
        numbers, self._length = range(self._length, length), length
        failed = {
            name: f"CASE WHEN (n + 7 * r.id) % 100 = 0 THEN '{value}' ELSE r.{name} END"
            for name, value in _FAILURE.items()
        }
        self._copy(self._newest.exclude(schedule_name="Rare"), numbers, _TIMES, **failed)
        # This schedule's runs are always the oldest fifth of the history.
        execute(f"DELETE FROM distcron_run WHERE schedule_id = {self._stopped}")
        stopped = {
            "id": f"{_NEWEST_ID + AWKWARD.index('stopped')} - n * {self._width}",
            "schedule_id": str(self._stopped),
        }
        self._copy(self._usual, numbers[-length // 5 :], _TIMES, **stopped)
        run_id = f"r.run_id - n * {self._width}"
        self._copy(Attempt.objects.filter(pk=_NEWEST_ID), numbers, ["ended_at"], run_id=run_id)
        analyze()

    def _copy(self, rows, numbers, times, **values):
        moved = {name: earlier(f"r.{name}", f"n * {self._step}") for name in times}
        copy_rows(rows, numbers, {"id": f"r.id - n * {self._width}"} | moved | values)


@contextmanager
def counting_reads():
    """Yield a function that returns a growing count of the rows and index entries read.

    The block's writes are rolled back. SQLite has no such count, so ten of its instructions stand
    for a row.
    """
    steps = 0

    def step():
        nonlocal steps
        steps += 10

    def count():
        if connection.vendor == "sqlite":
            return steps
        is_mysql = connection.vendor == "mysql"
        with connection.connection.cursor() as cursor:
            cursor.execute("SHOW STATUS LIKE 'Handler_read%'" if is_mysql else _POSTGRESQL_READS)
            return sum(int(row[-1]) for row in cursor.fetchall())

    with transaction.atomic():
        if connection.vendor == "sqlite":
            connection.connection.set_progress_handler(step, 100)
        elif connection.vendor == "mysql":
            # The entries that the storage engine rejects itself would not be counted.
            execute("SET optimizer_switch = 'index_condition_pushdown=off'")
        else:
            execute("SET LOCAL max_parallel_workers_per_gather = 0")
        try:
            yield count
        finally:
            transaction.set_rollback(True)
    connection.close()


def make_slowing_history(schedule, count):
    """Add 28 days of successful runs that slow down from 40 to 120 seconds."""
    end, step = database_now() - timedelta(minutes=10), 28 * 86_400 // count
    start = end - timedelta(seconds=120)
    run = make_run(schedule, id=_NEWEST_ID, due_at=start, started_at=start, finished_at=end)
    values = dict.fromkeys(
        ("due_at", "started_at"), earlier("r.started_at", f"(n * {step} - n * 80 / {count})")
    )
    values |= {"id": "r.id - n", "finished_at": earlier("r.finished_at", f"n * {step}")}
    copy_rows(Run.objects.filter(pk=run.pk), range(1, count), values)
