"""Page times, memory growth and bursts of a thousand schedules.

``make test-scale`` (DISTCRON_SCALE=1) uses the full sizes and takes about ten minutes. By default,
sizes are smaller, and time and memory are not asserted. Results are printed as JSON lines.
"""

import json
import os
from datetime import datetime, timedelta

import pytest

from benchmarks.figures import percentile
from tests.services import wait_for
from tests.sizes import IS_FULL
from tests.system.checker import violations
from tests.system.cluster import Cluster, manage, next_second
from tests.system.conftest import MakeCluster
from tests.transitions import TRANSITIONS

pytestmark = pytest.mark.tier("scale")


# The length of the simulated minute for the thousand schedules.
EVERY_SECONDS = int(os.environ.get("DISTCRON_SCALE_EVERY", "6"))
RUNS = 1_000_000 if IS_FULL else 20_000
PAGE_ROUNDS = 3
SCHEDULES, INSTANTS = (1_000, 10) if IS_FULL else (100, 5)
LOAD = {"ticks": 100_000, "expressions": 10_000, "failures": 10_000}
# The timetable caches have stopped growing after this many distinct expressions.
WARM_UP = {"ticks": 10_000, "expressions": 60_000, "failures": 1_000}
LONGEST_PAGE_SECONDS = 1.0
ROWS = ("node", "schedule")  # of the timeline
MOST_CACHED_MB, MOST_GROWTH_MB = 60.0, 5.0


def test_pages_of_a_long_history_answer_quickly(make_cluster: MakeCluster) -> None:
    """A list, a search, filters and the last page, each below a second."""
    cluster = make_cluster(config={"KEEP_DAYS": 0, "KEEP_FAILED_DAYS": 0})
    node = cluster.start_node()
    cluster.add("first", "touch", every=3600, first=next_second())
    cluster.wait_for_run("first", state="succeeded")
    node.terminate()
    ids = [cluster.add(f"s-{number:02}", "touch", every=3600) for number in range(999)]
    (template,) = cluster.runs("first")
    cluster.database.rows("ALTER TABLE distcron_run DISABLE TRIGGER system_watch")
    fill = f"from benchmarks.page_seeding import fill; fill({template['id']}, {RUNS})"
    manage(cluster.env, "shell", "-v", "0", "-c", fill, seconds=600)
    total = cluster.database.value("SELECT count(*) FROM distcron_run")
    old = (template["scheduled_at"] - timedelta(seconds=total // 2)).date()
    long = cluster.database.value("SELECT max(run_id) FROM distcron_runoutput")

    pages = [
        "/cron/runs/",
        "/cron/runs/?state=failed",
        "/cron/runs/?state=lost&schedule=s-07",
        "/cron/runs/?state=cancelled",
        "/cron/runs/?schedule=s-42",
        "/cron/runs/?job=tests.system.app.touch",
        "/cron/runs/?job=tests.system.app.hold",
        f"/cron/runs/?before={template['id'] + total // 2}",
        f"/cron/runs/?after={template['id']}",
        f"/cron/runs/?since={old}&until={old}",
        f"/cron/runs/?since={old}&until={old}&state=failed",
        f"/cron/runs/{long}/",
        "/cron/schedules/",
        "/cron/schedules/?q=s-42",
        f"/cron/schedules/{ids[42]}/",
        "/cron/",
        *(f"/cron/timeline/?zoom={zoom}&by={by}" for zoom in ("1h", "24h") for by in ROWS),
        "/cron/calendar/",
        "/cron/calendar/?schedule=s-42",
        "/cron/forecast/",
        "/admin/distcron/run/",
        "/admin/distcron/run/?p=100",
        "/admin/distcron/run/?q=s-42",
        "/admin/distcron/run/?q=nobody",
        "/admin/distcron/run/?state__exact=lost",
        "/admin/distcron/run/?state__exact=cancelled",
        "/admin/distcron/run/?reason__exact=shutdown",
    ]
    call = (
        "import json; from benchmarks.pages import time_pages; "
        f"print(json.dumps(time_pages({PAGE_ROUNDS}, {pages!r})))"
    )
    found = json.loads(manage(cluster.env, "shell", "-v", "0", "-c", call, seconds=600)[-1])
    took = {page: round(max(each), 3) for page, each in found["seconds"].items()}

    print(json.dumps({"pages": {"runs": total, "longest_seconds": took}}))
    assert total >= RUNS
    if IS_FULL:
        assert {page: time for page, time in took.items() if time >= LONGEST_PAGE_SECONDS} == {}


def test_memory_does_not_grow_with_ticks_rules_or_failures(cluster: Cluster) -> None:
    """The caches fill first, because a cache that is still filling looks like a leak."""
    rounds = [WARM_UP, LOAD] if IS_FULL else [dict.fromkeys(LOAD, 500)] * 2
    call = f"from tests.system.app.loads import grow; grow(*{rounds!r})"
    lines = manage(cluster.env, "shell", "-v", "0", "-c", call, seconds=3600)
    cached, grown = json.loads(lines[-1])

    print(json.dumps({"memory": {"warm_up_mb": cached, "grown_mb": grown}}))
    if IS_FULL:
        assert cached["expressions"] < MOST_CACHED_MB
        assert sum(grown.values()) < MOST_GROWTH_MB


def test_simultaneous_schedules_neither_block_nor_starve_each_other(
    cluster: Cluster,
) -> None:
    """On three nodes; the lag is reported."""
    cluster.start_nodes(3)
    first = next_second(5)
    for number in range(SCHEDULES):
        cluster.add(f"crowd-{number}", "touch", every=EVERY_SECONDS, first=first)

    done = "SELECT count(*) FROM distcron_run WHERE state = 'succeeded'"
    wait_for(
        lambda: cluster.database.value(done) >= SCHEDULES * INSTANTS,
        EVERY_SECONDS * INSTANTS + 120,
        "all runs",
    )
    evidence = cluster.finish(lag_seconds=EVERY_SECONDS + 5)

    runs = cluster.runs()
    lags = [lag(run["started_at"], run["due_at"]) for run in runs if run["started_at"]]
    broken = violations(evidence, TRANSITIONS)
    print(
        json.dumps(
            {
                "crowd": {
                    "schedules": SCHEDULES,
                    "every_seconds": EVERY_SECONDS,
                    "occurrences": sum(len(each.instants) for each in evidence.planned),
                    "runs": len([run for run in runs if run["state"] == "succeeded"]),
                    "not_succeeded": len([run for run in runs if run["state"] != "succeeded"]),
                    "violations": len(broken),
                    "lag_p50": round(percentile(lags, 50), 3),
                    "lag_p99": round(percentile(lags, 99), 3),
                    "lag_max": round(max(lags), 3),
                }
            }
        )
    )
    assert broken == []
    # If the machine is too slow for the short minute, later runs overlap.
    assert {run["reason"] for run in runs} <= ({""} if EVERY_SECONDS >= 60 else {"", "overlap"})
    assert len({run["node_id"] for run in runs}) == 3


def lag(started_at: datetime, due_at: datetime) -> float:
    return (started_at - due_at).total_seconds()
