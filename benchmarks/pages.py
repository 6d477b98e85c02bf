"""Benchmark the dashboard and admin with a large history.

    python -m benchmarks.pages [--quick] [--rounds 5] [--runs 1000000]

Prints one JSON line. The database has 1,000 schedules, their runs (some with long output), nodes,
totals and audit entries. A superuser requests each page through Django's test client with cold
caches. Reports the median times and any unbounded COUNT queries on runs. The pages of everyday
tasks are then requested with 2,000 schedules.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg

from benchmarks.figures import Target, machine, summary, target
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions, until

MAX_SECONDS = 0.3
SCHEDULES = 1_000
TASK_MAX_SECONDS = 1.0
TASK_SCHEDULES = 2_000
LEAD_SECONDS = 12
TIMEOUT_SECONDS = 60.0
# Every nth run has long output.
LONG_EVERY = 50
OUTPUT_LENGTH = 20_000
NODES = 60
# Full retention for minutes and hours, and a year of days.
TOTALS = {"minute": 2_880, "hour": 336, "day": 371}
_COUNT = re.compile(r'COUNT\(.* FROM "distcron_run"', re.DOTALL)

# Copies one row; n counts down to 1.
_COPY = """
INSERT INTO {table} ({columns})
SELECT {values} FROM {table} r CROSS JOIN generate_series(%s, 1, -1) AS n {others}
WHERE r.id = %s ORDER BY n DESC
"""
_SCHEDULE = """
JOIN LATERAL (SELECT id, name FROM distcron_schedule ORDER BY id OFFSET n %% 100 LIMIT 1) s ON true
"""
_RUN = {
    "schedule_id": "s.id",
    "schedule_name": "s.name",
    "scheduled_at": "r.scheduled_at - n * interval '1 second'",
    "due_at": "r.scheduled_at - n * interval '1 second'",
    "claimed_at": "r.scheduled_at - n * interval '1 second'",
    "started_at": "r.scheduled_at - n * interval '1 second'",
    "finished_at": "r.scheduled_at - n * interval '1 second' + interval '50 ms'",
    "state": "CASE WHEN n %% 1000 < 20 THEN 'failed' WHEN n %% 1000 = 20 THEN 'lost'"
    " WHEN n %% 1000 < 51 THEN 'skipped' ELSE 'succeeded' END",
    "reason": "CASE WHEN n %% 1000 < 20 THEN 'error' WHEN n %% 1000 = 20 THEN 'node_died'"
    " WHEN n %% 1000 < 51 THEN 'overlap' ELSE '' END",
    "error": "CASE WHEN n %% 1000 < 20 THEN 'OSError: The mail server answered 451.' ELSE '' END",
    "fingerprint": "CASE WHEN n %% 1000 < 20 THEN 'OSError in shop.send_' || n %% 3"
    " WHEN n %% 1000 = 20 THEN 'node_died' END",
}
_OUTPUT = """
INSERT INTO distcron_runoutput (run_id, output, traceback)
SELECT id, repeat(md5(id::text), %s), '' FROM distcron_run WHERE id %% %s = 0 AND id <> %s
"""
# Some running and some queued runs, as in a busy minute.
_OPEN = """
UPDATE distcron_run SET finished_at = NULL, reason = '', fingerprint = NULL, owner_token = 'x',
  node_id = (SELECT id FROM distcron_node WHERE state = 'active' ORDER BY id LIMIT 1),
  state = CASE WHEN id % 3 = 0 THEN 'running' ELSE 'queued' END
WHERE id > (SELECT max(id) FROM distcron_run) - 60
"""
_RULES = """
UPDATE distcron_schedule SET kind = 'cron', interval_seconds = NULL, interval_anchor = NULL,
  next_run_at = now() + id * interval '1 minute',
  timezone = (ARRAY['UTC', 'Asia/Jakarta', 'Europe/Berlin'])[1 + id % 3],
  state = CASE WHEN id % 100 = 0 THEN 'paused' ELSE 'active' END,
  cron = CASE id % 10 WHEN 0 THEN '*/5 * * * *' WHEN 1 THEN id % 60 || ' * * * *'
    ELSE id % 60 || ' ' || id % 24 || ' * * *' END
"""
_NODE = {
    "id": "gen_random_uuid()",
    "name": "'web-' || n",
    "state": "CASE WHEN n <= 3 THEN 'active' ELSE 'left' END",
    "heartbeat_at": "now() - n * interval '1 second'",
    "expires_at": "now() + interval '1 day'",
}
_TOTAL = {
    "node_id": "m.id",
    "period": "'{period}'",
    "start": "date_trunc('{period}', now(), 'UTC') - n * interval '1 {period}'",
}
_AUDIT = """
INSERT INTO distcron_auditentry
  (at, actor, via, verb, object_type, object_id, object_label, reason, before, after)
SELECT now() - n * interval '1 minute', 'siti', 'admin', 'change', 'schedule', s.id, s.name, 'x',
  '{"cron": "0 * * * *"}', '{"cron": "5 * * * *"}'
FROM generate_series(20000, 1, -1) AS n
JOIN distcron_schedule s ON s.id = (SELECT min(id) FROM distcron_schedule) + n % 1000
"""
# Two schedules for each customer. Some are frequent, have start jitter or are paused for a while.
_SHOPS = """
UPDATE distcron_schedule SET
  name = (ARRAY['Export', 'Digest'])[1 + id % 2] || ' for Shop ' || id / 2,
  tags = 'customer-' || id / 2,
  job = (ARRAY['benchmarks.noop', 'benchmarks.count'])[1 + id % 2],
  kind = CASE WHEN id % 100 = 2 THEN 'interval' ELSE kind END,
  interval_seconds = CASE WHEN id % 100 = 2 THEN 5 END,
  interval_anchor = CASE WHEN id % 100 = 2 THEN now() - id * interval '1 second' END,
  spread_seconds = CASE WHEN id % 10 IN (1, 3) THEN 120 ELSE 0 END,
  spread_by = CASE WHEN id % 10 = 3 THEN 'random' ELSE 'hashed' END,
  state = CASE WHEN id % 20 = 4 THEN 'paused' ELSE state END,
  next_run_at = CASE WHEN id % 20 <> 4 THEN next_run_at END,
  paused_until = CASE WHEN id % 20 = 4 THEN now() + id * interval '1 minute' END
"""
_PREVIEW = "/admin/distcron/schedule/preview/"
# The pages that are requested with POST, and their data.
_POSTS = {_PREVIEW: {"kind": "cron", "cron": "0 18 LW * *", "timezone": "Asia/Jakarta"}}


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 5, "runs": 1_000_000}, {"rounds": 3, "runs": 100_000}
    )
    environment = machine(**server_versions())
    with Nodes(1) as nodes:
        progress("creating a template run")
        template = first_run(nodes)
        progress(f"{options.runs:,} runs")
        with nodes.postgres.connect() as connection:
            fill(connection, template, options.runs)
            add_related_rows(connection)
        progress("timing the pages")
        at = datetime.now(UTC) - timedelta(seconds=options.runs // 2)
        schedule = nodes.postgres.value("SELECT id FROM distcron_schedule WHERE key = 's-7'")
        pages = dashboard_urls(schedule, template + options.runs // 2, at)
        urls = list(pages.values())
        urls += run_list_urls(template, options.runs, f"{at:%Y-%m-%d}")
        results = nodes.call("pages.time_pages", options.rounds, urls)
        progress(f"timing the tasks with {TASK_SCHEDULES:,} schedules")
        tasks = task_urls(schedule, *add_shops(nodes, schedule), at)
        task_seconds = nodes.call("pages.time_pages", options.rounds, [*tasks.values()])["seconds"]
    seconds = {page: summary(each).median for page, each in results["seconds"].items()}
    show("seconds", {page: {"median": each} for page, each in seconds.items()})
    task_medians = {url: round(summary(each).median, 4) for url, each in task_seconds.items()}
    report(
        "pages",
        options,
        environment,
        {
            **results,
            "seconds": {page: round(each, 4) for page, each in seconds.items()},
            "task_seconds": task_medians,
        },
        [
            *targets(pages, results["seconds"], results["counting"]),
            *(
                target(f"task: {page}", task_seconds[url], TASK_MAX_SECONDS, unit="s")
                for page, url in tasks.items()
            ),
        ],
    )


def first_run(nodes: Nodes) -> int:
    """Create the schedules, run one of them and return the run's id."""
    at = datetime.now(UTC) + timedelta(seconds=LEAD_SECONDS)
    fields = {"job": "benchmarks.noop", "kind": "interval", "interval_seconds": 86_400}
    nodes.add_schedules("first", 1, **fields, interval_anchor=at)
    nodes.add_schedules("s", SCHEDULES - 1, **fields, interval_anchor=at + timedelta(days=1))
    nodes.start()
    query = "SELECT id FROM distcron_run WHERE state = 'succeeded'"
    until(lambda: nodes.postgres.value(query), TIMEOUT_SECONDS, "the first run")
    nodes.drain()
    return int(nodes.postgres.value(query))


def fill(connection: psycopg.Connection[Any], template: int, runs: int) -> None:
    """Insert ``runs`` copies of a run, one second apart, across 100 schedules.

    2% are failed, 0.1% lost and 3% skipped.
    """
    _copy(connection, "distcron_run", template, runs, _RUN, _SCHEDULE)
    connection.execute(_OUTPUT, [OUTPUT_LENGTH // 32, LONG_EVERY, template])
    connection.execute("VACUUM ANALYZE distcron_run, distcron_runoutput")


def add_related_rows(connection: psycopg.Connection[Any]) -> None:
    """Add nodes, totals, cron expressions, unfinished runs and audit entries."""
    node = connection.execute("SELECT id FROM distcron_node").fetchall()[0][0]
    total = connection.execute("SELECT id FROM distcron_runtotal").fetchall()[0][0]
    _copy(connection, "distcron_node", node, NODES, _NODE)
    for period, count in TOTALS.items():
        members = "JOIN distcron_node m ON m.state = 'active'"
        overrides = {name: value.format(period=period) for name, value in _TOTAL.items()}
        _copy(connection, "distcron_runtotal", total, count, overrides, members)
    connection.execute(_RULES)
    connection.execute(_OPEN)
    connection.execute(_AUDIT)
    connection.execute("VACUUM ANALYZE")


def add_shops(nodes: Nodes, schedule: int) -> tuple[int, int]:
    """Grow to TASK_SCHEDULES, and return the ids of a failed run and of an edit of ``schedule``."""
    nodes.copy_schedule("first", TASK_SCHEDULES - SCHEDULES + 1)
    with nodes.postgres.connect() as connection:
        connection.execute(_RULES)
        connection.execute(_SHOPS)
        connection.execute("VACUUM ANALYZE distcron_schedule")
    assert nodes.postgres.value("SELECT count(*) FROM distcron_schedule") == TASK_SCHEDULES
    failed = "SELECT max(id) FROM distcron_run WHERE state = 'failed'"
    edit = f"SELECT max(id) FROM distcron_auditentry WHERE object_id = '{schedule:d}'"
    return nodes.postgres.value(failed), nodes.postgres.value(edit)


def _copy(
    connection: psycopg.Connection[Any],
    table: str,
    template: Any,
    count: int,
    overrides: Mapping[str, str],
    joins: str = "",
) -> None:
    rows = connection.execute(
        "SELECT column_name FROM information_schema.columns WHERE is_generated = 'NEVER' "
        "AND table_name = %s AND is_identity = 'NO'",
        [table],
    ).fetchall()
    values = {name: overrides.get(name, f'r."{name}"') for (name,) in rows}
    columns = ", ".join(f'"{name}"' for name in values)
    copy = _COPY.format(
        table=table, columns=columns, values=", ".join(values.values()), others=joins
    )
    connection.execute(copy, [count, template])


def dashboard_urls(schedule: int, run: int, at: datetime) -> dict[str, str]:
    """Return the URL of each dashboard page by name.

    ``schedule`` is the id of schedule s-7, and ``at`` is a time within the history.
    """
    return {
        "overview": "/cron/",
        "schedules": "/cron/schedules/",
        "a schedule": f"/cron/schedules/{schedule}/",
        "runs": "/cron/runs/",
        "a run": f"/cron/runs/{run}/",
        "timeline of nodes": "/cron/timeline/",
        "timeline of schedules, a day": "/cron/timeline/?by=schedule&zoom=24h",
        "calendar": "/cron/calendar/",
        "forecast": "/cron/forecast/",
        "nodes": "/cron/nodes/",
        "locks": "/cron/locks/",
        "queue": "/cron/queue/",
        "failures": "/cron/failures/",
        "why a schedule ran": f"/cron/explain/?schedule=s-7&at={at:%Y-%m-%dT%H:%M:%SZ}",
        # Includes 50 ms of listening to Redis. Normally cached for 10 s.
        "health, uncached": "/cron/health/",
        "audit": "/cron/audit/",
    }


def task_urls(schedule: int, failed: int, edit: int, at: datetime) -> dict[str, str]:
    """Return the URL of each page that an everyday task uses, by name."""
    admin, own = "/admin/distcron/schedule/", f"/cron/schedules/{schedule}/"
    night = f"since={at - timedelta(hours=4):%Y-%m-%dT%H:%M}Z&until={at:%Y-%m-%dT%H:%M}Z"
    tonight = "/cron/forecast/?since=22:00&until=06:00"
    return {
        # Add a schedule, or change its alerts.
        "admin list": admin,
        "add form": f"{admin}add/",
        "preview": _PREVIEW,
        "change form": f"{admin}{schedule}/change/",
        "test alert": "/cron/notifications/test/",
        "notifications": "/cron/notifications/",
        "run now": f"{own}run/",
        # Explain last night's failure and retry it.
        "overview": "/cron/",
        "failures": "/cron/failures/",
        "failed runs of a night": f"/cron/runs/?state=failed&{night}",
        "a failed run": f"/cron/runs/{failed}/",
        "retry": f"/cron/runs/{failed}/again/",
        # Pause a customer's schedules.
        "schedules": "/cron/schedules/",
        "search by words": "/cron/schedules/?q=export+42",
        "search by tag": "/cron/schedules/?q=customer-42",
        "admin search by words": f"{admin}?q=export+42",
        "admin search by tag": f"{admin}?q=customer-42",
        "pause a customer": "/cron/schedules/chosen/pause/?tag=customer-42&all=yes",
        # See what runs tonight.
        "forecast": "/cron/forecast/",
        "tonight": tonight,
        "tonight by schedule": f"{tonight}&by=schedule",
        "tonight's runs of a job": f"{tonight}&job=benchmarks.noop",
        "last page of a week's runs": "/cron/forecast/?until=7d&by=run&page=200",
        # Skip tomorrow's run.
        "a schedule": own,
        "pause": f"{own}pause/",
        # See who changed the time, and undo it.
        "audit": "/cron/audit/",
        "admin history": f"{admin}{schedule}/history/",
        "revert": f"{own}changes/{edit}/revert/",
    }


def run_list_urls(template: int, runs: int, day: str) -> list[str]:
    """Return filtered and paginated run list URLs. ``day`` must have runs."""
    return [
        "/cron/runs/?state=failed",
        "/cron/runs/?state=lost&schedule=s-7",
        "/cron/runs/?state=cancelled",
        "/cron/runs/?schedule=s-42",
        "/cron/runs/?job=benchmarks.noop",
        "/cron/runs/?job=benchmarks.hold",
        f"/cron/runs/?before={template + runs // 2}",
        f"/cron/runs/?after={template}",
        f"/cron/runs/?since={day}&until={day}",
        f"/cron/runs/?since={day}&until={day}&state=failed",
        "/cron/runs/?q=mail+server",
        "/cron/runs/?q=nothing+matches",
        "/cron/runs/?q=nothing+matches&state=failed",
        "/cron/runs/?q=nothing+matches&schedule=s-42",
        "/cron/runs/?q=nothing+matches&sort=oldest",
        f"/cron/runs/?q=nothing+matches&since={day}&until={day}",
        "/cron/runs/?q=%C3%BCberlast",
        "/admin/distcron/run/?q=451",
        "/admin/distcron/run/",
        "/admin/distcron/run/?p=100",
        "/admin/distcron/run/?q=s-42",
        "/admin/distcron/run/?q=nobody",
        "/admin/distcron/run/?state__exact=lost",
        "/admin/distcron/run/?state__exact=cancelled",
        "/admin/distcron/run/?reason__exact=shutdown",
    ]


def time_pages(rounds: int, paths: Sequence[str]) -> dict[str, Any]:
    """Return each page's uncached response times, and the pages that count runs.

    Call through ``Nodes.call``.
    """
    from django.contrib.auth.models import User
    from django.db import connection
    from django.test import Client

    from distcron_app.views.cache import clear_caches

    client = Client(SERVER_NAME="localhost")
    user = User.objects.filter(username="measures").first()
    client.force_login(user or User.objects.create_superuser("measures"))
    client.get(paths[0])
    seconds: dict[str, list[float]] = {path: [] for path in paths}
    counting: set[str] = set()

    def watch(execute: Callable[..., Any], sql: str, *rest: Any) -> Any:
        if counts_all_runs(sql):
            counting.add(path)
        return execute(sql, *rest)

    with connection.execute_wrapper(watch):
        for path in paths:
            for _ in range(rounds):
                clear_caches()
                started_at = time.perf_counter()
                response = client.post(path, _POSTS[path]) if path in _POSTS else client.get(path)
                seconds[path].append(time.perf_counter() - started_at)
                assert response.status_code == 200, f"{path}: {response.status_code}"
    return {"seconds": seconds, "counting": sorted(counting)}


def counts_all_runs(sql: str) -> bool:
    """Return whether a query counts runs without a LIMIT.

    >>> counts_all_runs('SELECT COUNT(*) FROM (SELECT 1 FROM "distcron_run" LIMIT 9) subquery')
    False
    """
    return bool(_COUNT.search(sql)) and " LIMIT " not in sql


def targets(
    pages: Mapping[str, str],
    seconds: Mapping[str, Sequence[float]],
    counting: Sequence[str],
) -> list[Target]:
    """Evaluate the targets for each page, the slowest run list and unbounded counts."""
    lists = seconds.keys() - set(pages.values())
    slowest = max((seconds[each] for each in lists), key=lambda each: summary(each).median)
    return [
        *(target(page, seconds[url], MAX_SECONDS, unit="s") for page, url in pages.items()),
        target("slowest filtered or paginated run list", slowest, MAX_SECONDS, unit="s"),
        # Other pages count only indexed subsets, such as queued runs or one schedule's runs.
        Target(what="lists that count runs", value=len(lists.intersection(counting)), limit=0),
    ]


if __name__ == "__main__":
    main()
