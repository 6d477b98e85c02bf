"""Benchmark the search for a task's call by its argument, against the plain run list.

    python -m benchmarks.call_search [--quick] [--rounds 7] [--runs 1000000] [PostgreSQL] …

Prints one JSON line. 30 tasks get finished calls, one second apart, each with an order's ID, an
address and a secret. Each request for a search follows one for the plain run list, and the result
is the median of their ratios.
"""

import statistics
import time
from datetime import timedelta
from typing import Any
from urllib.parse import urlencode

from benchmarks.databases import BASELINE, DATABASES
from benchmarks.figures import Target, machine
from benchmarks.nodes import Nodes
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions

MAX_RATIO = 10


def main() -> None:
    options = read_options(
        __doc__, {"rounds": 7, "runs": 1_000_000}, {"rounds": 3, "runs": 200_000}, list(DATABASES)
    )
    environment, results = machine(**server_versions()), {}
    for name in options.targets:
        with Nodes(1, database=DATABASES[name]()) as nodes:
            nodes.overrides = {"DJANGO_SETTINGS_MODULE": "benchmarks.page_settings"}
            progress(f"{name}: {options.runs:,} calls")
            nodes.call("page_seeding.add_tasks", options.runs, 0)
            results[name] = nodes.call("call_search.time_searches", options.runs, options.rounds)
        for scope, searches in results[name].items():
            show(f"{name}, {scope}", searches)
    targets = [
        Target(
            what=f"slowest search in {scope}, against the run list",
            value=max(each["ratio"] for each in searches.values()),
            limit=MAX_RATIO,
            unit="×",
        )
        for scope, searches in results.get(BASELINE, {}).items()
    ]
    report("call_search", options, environment, {"databases": results}, targets)


def time_searches(runs: int, rounds: int) -> dict[str, Any]:
    """Return the results by scope and search. Call through ``Nodes.call``."""
    from django.contrib.auth.models import User
    from django.test import Client

    from distcron_app.models import Run
    from distcron_app.views.cache import clear_caches

    client = Client(SERVER_NAME="localhost")
    client.force_login(User.objects.create_superuser("measures"))

    def get(**query: Any) -> tuple[float, str]:
        clear_caches()
        started_at = time.perf_counter()
        response = client.get(f"/cron/runs/?{urlencode(query)}")
        assert response.status_code == 200, response.status_code
        return time.perf_counter() - started_at, response.content.decode()

    def measure(**query: Any) -> dict[str, float]:
        pairs = [(get()[0], *get(**query)) for _ in range(rounds)]
        html = pairs[0][2]
        return {
            "ratio": round(statistics.median(each / plain for plain, each, _html in pairs), 2),
            "seconds": round(statistics.median(each for _plain, each, _html in pairs), 4),
            "rows": html.count('<th scope="row">'),
            "is_cut": int("The search stopped at" in html),
        }

    run = Run.objects.order_by("pk")[runs // 3]
    order, email = run.arguments["order_id"], run.arguments["email"]
    day = {"since": run.due_at - timedelta(hours=1), "until": run.due_at + timedelta(hours=23)}
    scopes: dict[str, dict[str, Any]] = {
        "one task": {"schedule_id": run.schedule_id},
        "one day": {name: f"{at:%Y-%m-%dT%H:%M:%S}Z" for name, at in day.items()},
        "all runs": {},
    }
    texts = {
        "a number": order,
        "name=value": f"order_id={order}",
        "an address": email,
        "no match": "nobody",
        "not ASCII": "Müller",
        "a short number": 7,
        "every call": "example.com",
        "another's value": "order_id=1",
        "a secret": run.arguments["token"],
    }
    get()
    return {
        scope: {name: measure(q=text, **query) for name, text in texts.items()}
        for scope, query in scopes.items()
    }


if __name__ == "__main__":
    main()
