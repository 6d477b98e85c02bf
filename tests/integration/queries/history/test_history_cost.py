"""With ten times the history, showing the present reads at most twice as many rows."""

import re
from datetime import timedelta

import pytest
from django.db import connection

from benchmarks.rows import copy_rows, execute
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import DeletedSchedule, Run, Schedule
from distcron_app.notifications.events import find_events
from tests.factories import make_past_run, make_schedule
from tests.integration.queries.readers import readers
from tests.integration.queries.sample_history import History, counting_reads

pytestmark = pytest.mark.django_db(transaction=True)

# Even the short history fills the longest period that a page shows.
SHORT_SECONDS = 31 * 86_400
# Lowered, so that the short history reaches them too.
LIMITS = (
    "admin.read_only.COUNT_LIMIT",
    "queries.history.run_search.MAX_SCANNED_RUNS",
    "queries.history.run_search.MAX_SEARCHED_RUNS",
    "queries.history.runs._MAX_RECENT_RUNS",
    "queries.history.failures.MAX_RECURRENCES",
)
# In the short history, a page may not be full yet.
SLACK_ROWS = 500
# These may read all failures or retries, or all runs of one schedule, but no others.
PARTLY_BOUNDED = r"=failed|schedule=\S+&state|since=\S+&schedule|/attempt/$"
# The heatmap counts the failures that are stored.
PARTLY_BOUNDED += r"|^/cron/calendar/$"
# A failed run's details, in the dashboard and in the admin, say how often its error has recurred.
PARTLY_BOUNDED += r"|/runs/failing/$|/run/failing/change/$"
if connection.vendor == "postgresql":
    # It finds the failing schedules in the index of failures.
    PARTLY_BOUNDED += r"|^/cron/$|dashboard|/health|metrics|scrape"
    # It expects few failures of one schedule, so it sorts them all for the duration chart.
    PARTLY_BOUNDED += r"|^/cron/schedules/failing/($|\?show=)"


@pytest.fixture(autouse=True)
def _configure(settings, monkeypatch):
    settings.DISTCRON = {
        **settings.DISTCRON,
        "METRICS_CLIENTS": ["127.0.0.1"],
        "KEEP_DAYS": 400,
        "KEEP_FAILED_DAYS": 400,
    }
    for limit in LIMITS:
        monkeypatch.setattr(f"distcron_app.{limit}", 200)
    # The stopped schedule has only 50 runs in the short history.
    monkeypatch.setattr("distcron_app.queries.history.durations._RUNS_PER_PERIOD", 2)


def growth(schedules, length, names=None):
    """Return the rows read with both histories, for each reader that costs over twice as much."""
    history = History(schedules, step=SHORT_SECONDS // length)
    reads = {}
    for factor in (1, 10):
        history.extend(factor * length)
        found = readers()
        for name in names or found:
            reads.setdefault(name, []).append(rows_read(found[name]))
    return {name: (few, many) for name, (few, many) in reads.items() if many > 2 * few + SLACK_ROWS}


def rows_read(function):
    with counting_reads() as count:
        before = count()
        function()
        return count() - before


@pytest.mark.databases("mysql")
def test_the_main_pages_and_a_node_do_not_read_the_history():
    names = [
        "/cron/runs/",
        "/cron/schedules/",
        "/admin/distcron/schedule/",
        "/cron/metrics",
        "node",
    ]

    # MariaDB scans the table until it has about twelve times the runs that a list shows.
    assert growth(10, 100, names) == {}


@pytest.mark.tier("ci")
def test_no_route_reads_the_history():
    grown = growth(30, 250)

    share = Run.objects.count() / 5
    for name, (_few, many) in list(grown.items()):
        if re.search(PARTLY_BOUNDED, name) and many < share:
            del grown[name]
    assert grown == {}


@pytest.mark.databases("postgresql")
def test_failures_of_deleted_schedules_are_found_without_a_cubic_plan():
    # The count must not depend on the statistics and index entries of earlier tests.
    execute("TRUNCATE distcron_run, distcron_schedule, distcron_deletedschedule CASCADE")
    execute("DELETE FROM pg_statistic WHERE starelid::regclass::text LIKE 'distcron%'")
    count, now = 100, database_now()
    schedule = make_schedule(notify="ops@example.com")
    make_past_run(schedule, "failed")
    schedule.delete()
    make_schedule(id=10**9)
    copy_rows(DeletedSchedule.objects.all(), range(1, count), {"id": "r.id + n"})
    copy_rows(Run.objects.all(), range(1, count), {"schedule_id": "r.schedule_id + n"})
    copy_rows(Schedule.objects.all(), range(1, count), {"id": "r.id + n", "key": "'key-' || n"})
    events = []

    def scan():
        # As after an analysis that ran before the rows were committed.
        execute("UPDATE pg_class SET reltuples = 0, relpages = 1 WHERE relname LIKE 'distcron%'")
        events.extend(find_events(get_config(), now - timedelta(hours=1), now))

    assert rows_read(scan) < 10 * count**2
    assert len(events) == count
