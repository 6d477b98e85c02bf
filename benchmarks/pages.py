"""Benchmark the dashboard and admin with a large history.

    python -m benchmarks.pages [--quick] [--rounds 5] [--runs 1000000] [PostgreSQL] [MySQL] …

Prints one JSON line. Each database in turn gets 1,000 schedules, their runs (some with long
output), nodes, totals and audit entries. A superuser requests each page through Django's test
client with cold caches. Reports the median times and any unbounded COUNT queries on runs. The pages
of everyday tasks are then requested with 2,000 schedules. Finally, the main pages are timed before
and after the backend for Django's tasks gets as many finished runs, and a fifth as many waiting.
"""

import re
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from benchmarks import mysql
from benchmarks.databases import BASELINE, DATABASES
from benchmarks.figures import Target, machine, summary, target
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import mariadb_and_sqlite_versions, server_versions, until

MAX_SECONDS = 0.3
SCHEDULES = 1_000
TASK_MAX_SECONDS = 1.0
TASK_SCHEDULES = 2_000
LEAD_SECONDS = 12
TIMEOUT_SECONDS = 60.0
# These must load within LIST_MAX_SECONDS on every database. The other targets are for PostgreSQL.
LISTS = {
    "Run history": "/cron/runs/",
    "Dashboard's schedule list": "/cron/schedules/",
    "Admin's schedule list": "/admin/distcron/schedule/",
}
LIST_MAX_SECONDS = 1.0
MAIN_PAGES = {**LISTS, "Overview": "/cron/", "Metrics": "/cron/metrics"}
# With Django's tasks, these may take at most MAX_SLOWDOWN times as long as without.
BESIDE_TASKS = {"overview": "/cron/", "schedules": "/cron/schedules/", "runs": "/cron/runs/"}
MAX_SLOWDOWN = 2.0
_COUNT = re.compile(r'COUNT\(.* FROM ["`]distcron_run["`]', re.DOTALL)
_PREVIEW = "/admin/distcron/schedule/preview/"
# The pages that are requested with POST, and their data.
_POSTS = {_PREVIEW: {"kind": "cron", "cron": "0 18 LW * *", "timezone": "Asia/Jakarta"}}


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 5, "runs": 1_000_000}, {"rounds": 3, "runs": 100_000}, list(DATABASES)
    )
    versions = {**server_versions(), **mariadb_and_sqlite_versions(), "mysql": mysql.VERSION}
    environment = machine("pymysql", **versions)
    results, all_targets = {}, []
    for name in options.targets:
        with Nodes(1, database=DATABASES[name]()) as nodes:
            results[name], own_targets = measure(name, nodes, options.runs, options.rounds)
        all_targets += own_targets
        show(name, {url: {"seconds": each} for url, each in results[name]["seconds"].items()})
    report("pages", options, environment, {"databases": results}, all_targets)


def measure(name: str, nodes: Nodes, runs: int, rounds: int) -> tuple[dict[str, Any], list[Target]]:
    """Fill one database, and return its results and targets."""
    progress(f"{name}: {runs:,} runs")
    template = first_run(nodes)
    nodes.call("page_seeding.fill", template, runs)
    nodes.call("page_seeding.add_related_rows")
    progress(f"{name}: timing the pages")
    at = datetime.now(UTC) - timedelta(seconds=runs // 2)
    schedule = nodes.database.value("""SELECT id FROM distcron_schedule WHERE "key" = 's-7'""")
    pages = dashboard_urls(schedule, template + runs // 2, at)
    lists = run_list_urls(template, runs, f"{at:%Y-%m-%d}")
    urls = list(dict.fromkeys([*pages.values(), *MAIN_PAGES.values(), *lists]))
    found = nodes.call("pages.time_pages", rounds, urls)
    seconds, counting = found["seconds"], found["counting"]
    progress(f"{name}: timing the tasks with {TASK_SCHEDULES:,} schedules")
    tasks = task_urls(schedule, *add_shops(nodes, schedule), at)
    task_seconds = nodes.call("pages.time_pages", rounds, [*tasks.values()])["seconds"]
    own_targets = [
        target(f"{page} on {name}", seconds[url], LIST_MAX_SECONDS, unit="s")
        for page, url in LISTS.items()
    ]
    if name == BASELINE:
        own_targets += targets(pages, lists, seconds, counting)
        own_targets += (
            target(f"task: {page}", task_seconds[url], TASK_MAX_SECONDS, unit="s")
            for page, url in tasks.items()
        )
    medians = {"seconds": _medians(seconds), "task_seconds": _medians(task_seconds)}
    progress(f"{name}: adding {runs:,} finished and {runs // 5:,} waiting Django tasks")
    without, beside = time_beside_tasks(nodes, runs, rounds)
    medians |= {"without_tasks": _medians(without), "beside_tasks": _medians(beside)}
    for page, url in BESIDE_TASKS.items():
        slowdown = summary(beside[url]).median / summary(without[url]).median
        what = f"{page} beside tasks on {name}, against none"
        own_targets.append(Target(what=what, value=round(slowdown, 2), limit=MAX_SLOWDOWN))
    return {**medians, "counting": counting}, own_targets


def time_beside_tasks(nodes: Nodes, runs: int, rounds: int) -> tuple[Any, Any]:
    """Return the pages' times without the task backend, and then with its runs."""
    urls = [*BESIDE_TASKS.values()]
    without = nodes.call("pages.time_pages", rounds, urls)["seconds"]
    nodes.overrides = {"DJANGO_SETTINGS_MODULE": "benchmarks.page_settings"}
    nodes.call("page_seeding.add_tasks", runs, runs // 5)
    urls += ["/cron/tasks/", "/cron/queue/", "/cron/timeline/"]
    return without, nodes.call("pages.time_pages", rounds, urls)["seconds"]


def _medians(seconds: Mapping[str, Sequence[float]]) -> dict[str, float]:
    return {url: round(summary(each).median, 4) for url, each in seconds.items()}


def first_run(nodes: Nodes) -> int:
    """Create the schedules, run one of them and return the run's id."""
    at = datetime.now(UTC) + timedelta(seconds=LEAD_SECONDS)
    fields = {"job": "benchmarks.noop", "kind": "interval", "interval_seconds": 86_400}
    nodes.add_schedules("first", 1, **fields, interval_anchor=at)
    nodes.add_schedules("s", SCHEDULES - 1, **fields, interval_anchor=at + timedelta(days=1))
    nodes.start()
    query = "SELECT id FROM distcron_run WHERE state = 'succeeded'"
    until(lambda: nodes.database.value(query), TIMEOUT_SECONDS, "the first run")
    nodes.drain()
    return int(nodes.database.value(query))


def add_shops(nodes: Nodes, schedule: int) -> tuple[int, int]:
    """Grow to TASK_SCHEDULES, and return the ids of a failed run and of an edit of ``schedule``."""
    nodes.copy_schedule("first", TASK_SCHEDULES - SCHEDULES + 1)
    nodes.call("page_seeding.make_shops")
    assert nodes.database.value("SELECT count(*) FROM distcron_schedule") == TASK_SCHEDULES
    failed = "SELECT max(id) FROM distcron_run WHERE state = 'failed'"
    edit = f"SELECT max(id) FROM distcron_auditentry WHERE object_id = '{schedule:d}'"
    return nodes.database.value(failed), nodes.database.value(edit)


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
    lists: Sequence[str],
    seconds: Mapping[str, Sequence[float]],
    counting: Sequence[str],
) -> list[Target]:
    """Evaluate the targets for each page, the slowest run list and unbounded counts."""
    slowest = max((seconds[each] for each in lists), key=lambda each: summary(each).median)
    return [
        *(target(page, seconds[url], MAX_SECONDS, unit="s") for page, url in pages.items()),
        target("slowest filtered or paginated run list", slowest, MAX_SECONDS, unit="s"),
        # Other pages count only indexed subsets, such as queued runs or one schedule's runs.
        Target(what="lists that count runs", value=len({*lists} & {*counting}), limit=0),
    ]


if __name__ == "__main__":
    main()
