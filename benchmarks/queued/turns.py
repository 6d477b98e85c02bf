"""The measurements of tasks. Each function gives one site a turn."""

import time
from collections.abc import Mapping

from benchmarks.queued.sites import Site

type Figures = dict[str, float]

SLOW_TASK_SECONDS = 3
_SETTLE_SECONDS = 0.5


def enqueue(site: Site, calls: int) -> Figures:
    """Measure ``enqueue()``. The workers are frozen, so the servers work only for the caller."""
    site.freeze()
    statements, before = site.statement_count(), site.cpu_seconds()
    caller = site.call("enqueue", count=calls)
    used = _used(site, before)
    statements = site.statement_count() - statements
    site.thaw()
    site.clear()
    site.rest()
    servers = {name: seconds for name, seconds in used.items() if name not in ("node", "workers")}
    return {"statements": statements / calls, **_per_task({"caller": caller, **servers}, calls)}


def drain(
    site: Site, tasks: int, backlog: int, add: str = "add_due", **keywords: object
) -> Figures:
    """Measure a backlog from its commit until the commit of the outcome number ``tasks``.

    The caller's function ``add`` creates the backlog, with the ``keywords``. The time includes the
    wake-up and the first claim.
    """
    site.get_ready()
    batch = site.stage(add, backlog, **keywords)
    tasks, done, before = min(tasks, batch.count), site.executions(), site.cpu_seconds()
    site.commit()
    # The counters cost the database nothing, so they are read first.
    site.wait(lambda: site.executions() >= done + tasks)
    seconds = site.seconds_to_outcome(batch, tasks)
    used, count = _used(site, before), site.executions() - done
    site.clear()
    site.rest()
    return {"per_second": tasks / seconds, **_per_task(used, count)}


def launch(site: Site) -> Figures:
    """Measure the time from the workers' command to the first line of a task that is waiting."""
    site.stop()
    count = len(site.start_delays())
    site.call("enqueue_timed", since=0)
    launched_at = time.time()
    site.launch()
    site.wait_for_starts(count + 1)
    site.clear()
    # Another worker may still be starting, and could not stop gracefully before it has.
    time.sleep(_SETTLE_SECONDS)
    site.rest()
    return {"launch_s": site.start_delays()[-1] - launched_at}


def flood(site: Site, count: int, seconds: int, *, is_slow: bool) -> Figures:
    """Measure the one-second schedule until ``count`` tasks have begun, or for ``seconds``."""
    site.wait(site.has_ticked)
    done = site.executions()
    if is_slow:
        site.add("add_slow", count, seconds=SLOW_TASK_SECONDS)
    else:
        site.add("add_due", count)
    since = time.time()
    time.sleep(1)
    _wait_at_most(site, done + count, seconds - 1)
    until_at, begun = time.time(), site.executions() - done
    site.clear()
    return {"worst_delay_s": site.worst_tick_delay(since, until_at), "tasks_begun": begun}


def idle(sites: Mapping[str, Site], seconds: int) -> dict[str, Figures]:
    """Measure all sites over the same time, which is possible because they hardly use the CPU."""
    before = {name: site.cpu_seconds() for name, site in sites.items()}
    time.sleep(seconds)
    figures = {}
    for name, site in sites.items():
        hourly = {part: used / seconds * 3600 for part, used in _used(site, before[name]).items()}
        parts = {f"{part}_s_an_hour": used for part, used in hourly.items()}
        figures[name] = {"cpu_s_an_hour": sum(hourly.values()), **parts}
    return figures


def idle_statements(sites: Mapping[str, Site], seconds: int) -> dict[str, Figures]:
    """Count the statements of all sites over the same time."""
    before = {name: site.statement_count() for name, site in sites.items()}
    time.sleep(seconds)
    return {
        name: {"statements_a_second": (site.statement_count() - before[name]) / seconds}
        for name, site in sites.items()
    }


def _wait_at_most(site: Site, executions: float, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    site.wait(lambda: site.executions() >= executions or time.monotonic() > deadline)


def _used(site: Site, before: Mapping[str, float]) -> Figures:
    return {name: seconds - before[name] for name, seconds in site.cpu_seconds().items()}


def _per_task(seconds: Mapping[str, float], count: int) -> Figures:
    parts = {f"{name}_us": used / count * 1e6 for name, used in seconds.items()}
    return {"cpu_us": sum(parts.values()), **parts}
