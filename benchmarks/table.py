"""Update docs/performance.md, its chart and the READMEs' figures from benchmarks/results/.

    python -m benchmarks.table

Replaces the text between ``<!-- bench:NAME -->`` and ``<!-- /bench -->``. A benchmark's result is
needed only if a page has one of its regions.
"""

import json
import math
import re
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.chart import Bar, alt_text, bar_chart
from benchmarks.pages import MAIN_PAGES
from benchmarks.queued.backends import PEERS
from benchmarks.task_backends import HEADLINES, ON_DEFAULTS, REMOTE
from benchmarks.verdicts import format_number

ROOT = Path(__file__).resolve().parent.parent
RESULTS = ROOT / "benchmarks" / "results"
PAGE = ROOT / "docs" / "performance.md"
PAGES = (PAGE, ROOT / "README.md", ROOT / "README.id.md", ROOT / "benchmarks" / "README.md")
CHART = ROOT / "docs" / "images" / "throughput.svg"

_REGION = re.compile(r"(<!-- bench:([\w-]+) -->).*?(<!-- /bench -->)", re.DOTALL)
_CHART_TITLE = "Runs per second of a job with one ORM query"
# The label of each bar or row, and the case that it shows.
_QUERY_BARS = {
    "distcron, default settings": "query",
    "distcron, with a timeout": "timeout",
    "distcron, transactional": "transactional",
    "Celery, default connections": "celery",
    "Celery, persistent connections": "celery-persistent",
    "Celery, persistent connections, two solo workers": "celery-solo",
    "Huey, default connections": "huey",
    "Huey, persistent connections": "huey-persistent",
}
_OTHER_JOB_ROWS = {
    "`await asyncio.sleep(0.2)` with `shared_loop=True`": "async",
    'No-op with `isolation="own"`': "process",
    "Bare fork loop, without distcron": "fork",
}
_CELERY_ROWS = {
    "**distcron**": "celery-dispatch",
    "Task with django-celery-results": "celery-results",
    "Plain task, which stores nothing": "celery-plain",
}
_SCHEDULER_ROWS = {
    "**distcron**": "distcron",
    "django-q2, without its polling delay": "django-q2",
    "django-celery-beat": "django-celery-beat",
}
_TASK_ROWS = {
    "**distcron**": "distcron",
    "distcron, default settings": ON_DEFAULTS,
    "distcron, caller on another host": REMOTE,
    **{peer: peer for peer in PEERS},
}
# The heading of each column, with its part, its figure and that figure's scale.
_TASK_COLUMNS = {
    "Tasks/s": ("drain", "per_second", 1),
    "CPU time of `enqueue()` (ms)": ("enqueue", "cpu_us", 1e-3),
    "Until the start (ms)": ("start", "start_ms", 1),
    "Launch (s)": ("launch", "launch_s", 1),
    "Idle statements a second": ("statements", "statements_a_second", 1),
    "A schedule's delay beside 20,000 tasks (s)": ("flood", "worst_delay_s", 1),
}
_BACKLOG_ROWS = {
    '**distcron**, `overlap="allow"`': "allow",
    "distcron, `max_active=4`": "max-active",
    "distcron, one run at a time": "default",
    **{peer: peer for peer in PEERS},
}
_DEPLOY_ROWS = {
    "**distcron** with `--hot-restart`": "distcron --hot-restart",
    "distcron, `supervisorctl restart`": "distcron",
    "django-celery-beat": "django-celery-beat",
    "django-ox": "django-ox",
}
OPTION_ROWS = {
    "One retry within 1 s": "retry",
    "Half chained to the other half": "chain",
    "A concurrency key per schedule": "concurrency-key",
    "1 s of start jitter": "jitter",
    '`overlap="queue_all"`': "queue-all",
    "Automatic pause": "auto-pause",
    "Progress reports": "progress",
    "`critical` lock level": "critical",
    "Manual runs": "manual",
    "Backfills": "backfill",
}
_NOOP_ROWS = {
    "**distcron**": "noop",
    "distcron, `at_least_once`": "noop-at-least-once",
    "PgQueuer, batch size 500, with enqueueing": "pgqueuer-500",
    "PgQueuer, batch size 500, draining only": "pgqueuer-500-drain",
    "PgQueuer, batch size 10, with enqueueing": "pgqueuer-10",
    "PgQueuer, batch size 10, draining only": "pgqueuer-10-drain",
    "Huey, results in Redis, draining only": "huey-noop",
    "Procrastinate, draining only": "procrastinate",
    "Simple loop": "simple-loop",
}
# The label of each row, by its key in the ``footprint`` result.
FOOTPRINT_ROWS = {
    "start_ratio": "CPU time to start a web process (× Django alone)",
    "added_mb": "Memory added to a web process (MB)",
    "migrate_ratio": "CPU time of a first migrate (× Django alone)",
    "idle_per_second": "Idle transactions a second",
}
_IDLE_ROWS = {
    "**distcron** with `--fresh`": "distcron --fresh",
    "**distcron**, two workers": "distcron",
    "django-celery-beat, two workers": "django-celery-beat",
    "django-q2, two workers": "django-q2",
}
WAITING_COLUMNS = {
    "memory_mb": "Memory (MB)",
    "hourly_cpu_seconds": "CPU seconds an hour",
    "delay_seconds": "Start delay (s)",
}
_WAITING_ROWS = {
    "**distcron** with `--sleep`": "distcron --sleep",
    "**distcron** with `--sleep`, in the 100 MB project": "distcron --sleep, 100 MB project",
    "**distcron** with `--fresh`": "distcron --fresh",
    "**distcron** with `--fresh`, without an alert recipient": "distcron --fresh, no recipient",
    "**distcron**, two workers": "distcron",
    "APScheduler": "APScheduler",
    "django-celery-beat, two workers": "django-celery-beat",
    "django-q2, two workers": "django-q2",
}
_CPU_REGIONS = {
    "cpu-sleep": "distcron --sleep",
    "cpu-node": "distcron",
    "cpu-beat": "django-celery-beat",
    "cpu-q2": "django-q2",
}
_SOFTWARE = {
    "distcron": "distcron",
    "python": "Python",
    "django": "Django",
    "postgresql": "PostgreSQL",
    "redis-server": "Redis",
}
# From bytes per run to GB per million runs.
_GB_PER_MILLION = 1e-3

type Result = Mapping[str, Any]
# Results by the name of their benchmark.
type Results = Mapping[str, Result]


def main() -> None:
    """Rewrite the chart and the generated parts of the pages."""
    results = read_results(RESULTS)
    regions = render(results)
    try:
        pages = {page: replace_regions(page.read_text("utf-8"), regions) for page in PAGES}
    except KeyError as error:
        raise SystemExit(
            f"The region {error} has no stored result. Run its benchmark, or remove the region."
        ) from None
    for path, text in {**pages, CHART: render_chart(results)}.items():
        path.write_text(text, "utf-8")


def read_results(folder: Path) -> Results:
    """Return the stored results of the benchmarks that have a region.

    A benchmark that prints several lines gets one result with all their cases.
    """
    results = {}
    for name in sorted(_REGIONS):
        path = folder / f"{name}.jsonl"
        if path.exists():
            lines = [json.loads(line) for line in path.read_text().splitlines()]
            cases = {key: case for line in lines for key, case in line.get("cases", {}).items()}
            results[name] = {**lines[0], "cases": cases}
    return results


def replace_regions(page: str, regions: Mapping[str, str]) -> str:
    """Put each region's text between its markers. Raise KeyError for an unknown name."""
    return _REGION.sub(lambda match: f"{match[1]}{regions[match[2]]}{match[3]}", page)


def render(results: Results) -> dict[str, str]:
    """Return the Markdown of each region that has a result."""
    regions = {
        region: draw(result)
        for name, result in results.items()
        for region, draw in _REGIONS[name].items()
    }
    if waiting := results.get("footprint", {}).get("waiting"):
        regions |= _waiting_regions(waiting)
    return {**regions, "errors": _errors(results), "environments": _environments(results)}


def render_chart(results: Results) -> str:
    """Return the SVG that compares the query job with its peers."""
    return bar_chart(_CHART_TITLE, _query_bars(results["workloads"]))


def _query_bars(result: Result) -> list[Bar]:
    ranked = _ranked(_QUERY_BARS, result)
    return [Bar(label, rate, label.startswith("distcron")) for label, rate in ranked]


def _query_image(result: Result) -> str:
    path = CHART.relative_to(PAGE.parent).as_posix()
    return _block(f"![{alt_text(_CHART_TITLE, _query_bars(result))}]({path})")


def _ranked(rows: Mapping[str, str], result: Result) -> list[tuple[str, float]]:
    """Return each label with the rate of its case, fastest first."""
    rates = {
        f"{name}{suffix}": case[key]
        for name, case in result["cases"].items()
        for suffix, key in (("", "per_second"), ("-drain", "drain_per_second"))
        if key in case
    }
    return sorted(((label, rates[case]) for label, case in rows.items()), key=lambda row: -row[1])


def _ranking(title: str, rows: Mapping[str, str], result: Result) -> str:
    return _table([title, "Runs/s"], _ranked(rows, result))


def _figure(case: str, key: str, result: Result, *, scale: float = 1) -> str:
    """Return a figure for a sentence, with two significant digits."""
    return format_number(float(f"{result['cases'][case][key] * scale:.2g}"))


def _cores(parts: Sequence[str], result: Result) -> str:
    """Return the cores that these processes need for 100,000 runs a minute of the query job."""
    microseconds = sum(result["cases"]["query"][f"{part}_us"] for part in parts)
    return f"{microseconds / 1e6 * 100_000 / 60:.1f}"


def _indonesian_rate(case: str, result: Result) -> str:
    # Indonesian separates thousands with a full stop.
    return _figure(case, "per_second", result).replace(",", ".")


def _schedulers(result: Result) -> str:
    bursts = result["bursts"]
    rows = [
        [label, *(_burst(int(size), burst[system]) for size, burst in bursts.items())]
        for label, system in _SCHEDULER_ROWS.items()
    ]
    rows.append(["Faster peer ÷ distcron", *(_lead(int(size), bursts[size]) for size in bursts)])
    return _table(["Schedules due together", *(f"{int(size):,}" for size in bursts)], rows)


def _waiting_runs(result: Result) -> str:
    rows = []
    for label, case in _BACKLOG_ROWS.items():
        if figures := result["systems"].get(case):
            long = result["systems"].get(f"{case}-long", {}).get("per_second", "")
            rows.append([label, figures["call_ms"], figures["per_second"], long])
    return _table(["System", "One call (ms)", "Runs/s", "Runs/s, ten times the backlog"], rows)


def _django_tasks(result: Result) -> str:
    """Return a row for each case that was measured, with empty cells for the parts that lack it."""
    rows = []
    for label, case in _TASK_ROWS.items():
        cells = [
            figures[key] * scale if (figures := result["parts"].get(part, {}).get(case)) else ""
            for part, key, scale in _TASK_COLUMNS.values()
        ]
        if any(cell != "" for cell in cells):
            rows.append([label, *cells])
    return _table(["System", *_TASK_COLUMNS], rows)


def _task_ratios(result: Result) -> str:
    rows = [
        (
            each["what"][0].upper() + each["what"][1:],
            each["peer"],
            f"{each['value']:.2f} ± {each['margin']:.2f}",
            "Higher" if each["at_least"] else "Lower",
        )
        for each in result["target"]
        if each["what"] in HEADLINES and each["limit"] is not None
    ]
    return _table(["Measurement", "Peer", "distcron ÷ peer", "Better if"], rows)


def _limited_tasks(result: Result) -> str:
    cases = result["parts"]["limited"]
    labels = {
        "**distcron**, `max_active=1`": "distcron, max_active 1",
        "**distcron**, `max_active=4`": "distcron, max_active 4",
        "**distcron**, five concurrency keys": "distcron, five keys",
        "django-tasks-db, one worker": "django-tasks-db",
    }
    return _table(["System", "Tasks/s"], [(k, cases[v]["per_second"]) for k, v in labels.items()])


def _burst(size: int, figures: Mapping[str, float]) -> str:
    """Return the duration of a burst, and anything that went wrong in it."""
    text = f"{format_number(figures['seconds'])} s"
    if figures["finished"] < size:
        text = f"over {text}, {figures['finished']:,} finished"
    errors = (f"{figures[name]:,} {name}" for name in ("lost", "doubled") if figures[name])
    return ", ".join([text, *errors])


def _lead(size: int, burst: Mapping[str, Mapping[str, float]]) -> str:
    """Return the ratio of the durations in the table: a lower bound if no peer finished."""
    peers = [figures for system, figures in burst.items() if system != "distcron"]
    ratio = min(figures["seconds"] for figures in peers) / burst["distcron"]["seconds"]
    is_exact = any(figures["finished"] == size for figures in peers)
    return f"{'' if is_exact else 'over '}{ratio:.1f}×"


def _schedule_options(result: Result) -> str:
    shares = {label: result["cases"][case]["ratio"] for label, case in OPTION_ROWS.items()}
    ranked = sorted(shares.items(), key=lambda row: -row[1])
    rows = [(label, f"{share:.0%}") for label, share in ranked]
    return _table(["Option", "Share of the plain rate"], rows)


def _databases(result: Result) -> str:
    names = sorted(("MySQL", "MariaDB", "SQLite"), key=lambda name: -result[name]["ratio"])
    rows = [(name, f"{result[name]['ratio']:.0%}") for name in names]
    return _table(["Database", "Rate relative to PostgreSQL"], rows)


def _footprint(result: Result) -> str:
    table = result["footprint"]
    rows = [(label, *table[key].values()) for key, label in FOOTPRINT_ROWS.items()]
    return _table(["Measurement", *table["added_mb"]], rows)


def _idle_table(result: Result) -> str:
    idle, web = (result["small_site"][key] for key in ("idle_mb", "web_mb"))
    rows = [
        (label, *(round(project[system]) for project in idle.values()))
        for label, system in _IDLE_ROWS.items()
    ]
    rows.append(("One web process with distcron", *(round(web[each]["distcron"]) for each in idle)))
    return _table(["Idle memory (MB)", *idle], rows)


def _parent_memory(result: Result) -> str:
    return str(round(result["small_site"]["parent_mb"]["Small project"]["distcron --fresh"]))


def _waiting_regions(figures: Result) -> dict[str, str]:
    rows = [
        (label, *(figures[key].get(system, "") for key in WAITING_COLUMNS))
        for label, system in _WAITING_ROWS.items()
    ]
    commands, sleeping = figures["command_seconds"], "distcron --sleep"
    hourly = figures["hourly_cpu_seconds"]
    return {
        **{name: str(round(hourly[each])) for name, each in _CPU_REGIONS.items() if each in hourly},
        "waiting": _table(["Scheduler", *WAITING_COLUMNS.values()], rows),
        "wake-seconds": f"{figures['wake_seconds'][sleeping]:.1f}",
        "once-ratio": f"{commands['runscheduler --once'] / commands['check']:.1f}",
    }


def _start_delay(result: Result) -> str:
    labels = {"alone": "One schedule", "together": f"{result['options']['schedules']:,} schedules"}
    delays = result["lag_seconds"]
    rows = [
        (label, 1000 * delays[key]["p50"], 1000 * delays[key]["p99"])
        for key, label in labels.items()
    ]
    return _table(["Due at once", "Median (ms)", "p99 (ms)"], rows)


def _distant_node(result: Result) -> str:
    header = ("Round trip and lock level", "Ran", "Median start delay (s)", "Longest (s)")
    rows = (
        (name, f"{case['ran']} of {case['due']}", case["median_seconds"], case["worst_seconds"])
        for name, case in result["delays"].items()
    )
    return _table(header, rows)


def _light_node(result: Result) -> str:
    header = ["Default node", "Memory when idle", "Memory with a backlog", "Connections"]
    rows = [
        (case, f"{each['idle_again']:.1f}×", f"{each['backlog']:.1f}×", each["connections"])
        for case, each in result["figures"].items()
    ]
    return _table(header, rows)


def _failover(result: Result) -> str:
    labels = {
        "after_kill": "From SIGKILL until another node claims the schedule",
        "handed_back": "From SIGTERM until a node with short jobs holds no runs",
    }
    seconds = result["seconds"]
    rows = [(label, seconds[key], seconds[f"{key}_worst"]) for key, label in labels.items()]
    return _table(["Measurement", "Median (s)", "Longest (s)"], rows)


def _longest_failover(result: Result) -> str:
    return str(math.ceil(result["seconds"]["after_kill_worst"]))


def _deploy(result: Result) -> str:
    header = ("Long runs killed", "Frequent runs missed", "Longest delay (s)", "New code after (s)")
    rows = []
    for label, system in _DEPLOY_ROWS.items():
        figures = result["systems"][system]
        killed = f"{figures['killed']} of {result['options']['rounds']}"
        missed = f"{figures['missed']} of {figures['due']}"
        rows.append([label, killed, missed, figures["delay_seconds"], figures["new_code_seconds"]])
    return _table(["System", *header], rows)


def _hot_restart_memory(result: Result) -> str:
    hot, plain = (result["systems"][name] for name in ("distcron --hot-restart", "distcron"))
    return str(round(hot["memory_mb"] - plain["memory_mb"]))


def _pages(result: Result) -> str:
    columns = [each["seconds"] for each in result["databases"].values()]
    seconds = {page: [each[url] for each in columns] for page, url in MAIN_PAGES.items()}
    seconds["Median of all pages"] = [statistics.median(each.values()) for each in columns]
    seconds["Slowest page"] = [max(each.values()) for each in columns]
    rows = ((page, *(1000 * each for each in row)) for page, row in seconds.items())
    return _table(["Response time (ms)", *result["databases"]], rows)


def _slowest_search(scope: str, result: Result) -> str:
    searches = result["databases"]["PostgreSQL"][scope].values()
    return f"{max(each['ratio'] for each in searches):.1f}"


def _errors(results: Results) -> str:
    """Return a sentence with the lost and duplicate runs of all benchmarks that count them."""
    counters = [
        (name, counts)
        for name, result in results.items()
        for counts in (result, *result["cases"].values())
        if "lost" in counts
    ]
    names = ", ".join(sorted({f"`{name}`" for name, _ in counters}))
    lost, doubled = (sum(counts[key] for _, counts in counters) for key in ("lost", "doubled"))
    outcome = "No run was lost or duplicated"
    if lost or doubled:
        outcome = f"**{lost:,} runs were lost and {doubled:,} were duplicated**"
    return _block(f"{outcome} in the benchmarks that check their runs: {names}.")


def _environments(results: Results) -> str:
    """Return one list item for each combination of date, machine and software."""
    groups: dict[str, list[str]] = {}
    for name, result in results.items():
        machine = result["machine"]
        software = ", ".join(
            f"{label} {machine[key]}" for key, label in _SOFTWARE.items() if key in machine
        )
        title = f"{machine['date'][:10]} on {machine['cpu']}, {machine['cpus']} CPUs ({software})"
        groups.setdefault(title, []).append(f"`{name}`")
    items = (f"- Measured {title}: {', '.join(groups[title])}." for title in sorted(groups))
    return _block("\n".join(items))


def _table(header: Sequence[str], rows: Iterable[Sequence[str | float]]) -> str:
    lines = (
        " | ".join(cell if isinstance(cell, str) else format_number(cell) for cell in row)
        for row in (header, ["---"] * len(header), *rows)
    )
    return _block("\n".join(f"| {line} |" for line in lines))


def _block(text: str) -> str:
    return f"\n\n{text}\n\n"


# The regions that each benchmark's result fills.
_REGIONS: Mapping[str, Mapping[str, Callable[[Result], str]]] = {
    "schedulers": {"schedulers": _schedulers},
    "workloads": {
        "query": _query_image,
        "other-jobs": partial(_ranking, "Job", _OTHER_JOB_ROWS),
        "noop": partial(_ranking, "System", _NOOP_ROWS),
        "query-rate": partial(_figure, "query", "per_second"),
        "noop-rate": partial(_figure, "noop", "per_second"),
        "query-rate-id": partial(_indonesian_rate, "query"),
        "noop-rate-id": partial(_indonesian_rate, "noop"),
        "connections": partial(_figure, "query", "connections"),
        "cores": partial(_cores, ["nodes", "workers", "database", "redis"]),
        "database-cores": partial(_cores, ["database"]),
        "async-jobs": partial(_figure, "async-memory", "at_once"),
        "async-memory": partial(_figure, "async-memory", "pss_mb"),
        "disk": partial(_figure, "noop", "disk_bytes", scale=_GB_PER_MILLION),
        "wal": partial(_figure, "noop", "wal_bytes", scale=_GB_PER_MILLION),
    },
    "schedule_options": {"schedule-options": _schedule_options},
    "waiting_runs": {"waiting-runs": _waiting_runs},
    "task_backends": {
        "django-tasks": _django_tasks,
        "task-ratios": _task_ratios,
        "limited-tasks": _limited_tasks,
    },
    "celery_workers": {"celery": partial(_ranking, "Task", _CELERY_ROWS)},
    "databases": {"databases": _databases},
    "footprint": {
        "footprint": _footprint,
        "idle-memory": _idle_table,
        "idle-parent": _parent_memory,
    },
    "lag": {"start-delay": _start_delay},
    "latency": {"latency": _distant_node},
    "light_node": {"light-node": _light_node},
    "failover": {"failover-times": _failover, "failover": _longest_failover},
    "deploy": {
        "deploy": _deploy,
        "idle-hot-restart": _hot_restart_memory,
    },
    "pages": {"pages": _pages},
    "call_search": {
        "search-task": partial(_slowest_search, "one task"),
        "search-day": partial(_slowest_search, "one day"),
        "search-all": partial(_slowest_search, "all runs"),
    },
}


if __name__ == "__main__":
    main()
