"""The measurements of ``task_backends``. Each function gives one site a turn."""

import time
from collections.abc import Mapping

from benchmarks.queued.backends import OURS
from benchmarks.queued.sites import Site

type Figures = dict[str, float]

# The shares of a backlog between which it is measured, while every worker is busy.
_FIRST_SHARE, _LAST_SHARE = 0.1, 0.9
_WARM_UP_SECONDS = 0.3
_DRAIN_SECONDS = 1.5
SLOW_TASK_SECONDS = 3


def enqueue(site: Site, calls: int) -> Figures:
    """Measure ``enqueue()``. The workers are frozen, so the servers work only for the caller."""
    site.freeze()
    statements, before = site.statement_count(), site.cpu_seconds()
    caller = site.call("enqueue", count=calls)
    used = _used(site, before)
    statements = site.statement_count() - statements
    site.thaw()
    site.clear()
    servers = {name: seconds for name, seconds in used.items() if name not in ("node", "workers")}
    return {"statements": statements / calls, **_per_task({"caller": caller, **servers}, calls)}


def drain(
    site: Site, tasks: int, backlog: int, add: str = "add_due", **keywords: object
) -> Figures:
    """Measure the first ``tasks`` of a backlog, or as many as run in a short time.

    The caller's function ``add`` creates the backlog, with the ``keywords``.
    """
    done = site.executions()
    site.call(add, count=backlog, **keywords)
    site.thaw()
    site.wait(lambda: site.executions() > done)
    _wait_at_most(site, done + tasks * _FIRST_SHARE, _WARM_UP_SECONDS)
    before, first, started = site.cpu_seconds(), site.executions(), time.perf_counter()
    _wait_at_most(site, done + tasks * _LAST_SHARE, _DRAIN_SECONDS)
    if first >= done + backlog * _LAST_SHARE:
        raise SystemExit(f"The backlog of {backlog:,} tasks ran out. Increase --tasks.")
    site.wait(lambda: site.executions() > first)
    used, count, ended = _used(site, before), site.executions() - first, time.perf_counter()
    site.clear()
    if site.system != OURS:
        # A peer's workers poll once a second. After a freeze, both find the next backlog at once.
        site.freeze()
    return {"per_second": count / (ended - started), **_per_task(used, count)}


def flood(site: Site, count: int, seconds: int, *, is_slow: bool) -> Figures:
    """Measure the one-second schedule until ``count`` tasks have begun, or for ``seconds``."""
    site.wait(site.has_ticked)
    done = site.executions()
    if is_slow:
        site.call("add_slow", count=count, seconds=SLOW_TASK_SECONDS)
    else:
        site.call("add_due", count=count)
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


def _wait_at_most(site: Site, executions: float, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    site.wait(lambda: site.executions() >= executions or time.monotonic() > deadline)


def _used(site: Site, before: Mapping[str, float]) -> Figures:
    return {name: seconds - before[name] for name, seconds in site.cpu_seconds().items()}


def _per_task(seconds: Mapping[str, float], count: int) -> Figures:
    parts = {f"{name}_us": used / count * 1e6 for name, used in seconds.items()}
    return {"cpu_us": sum(parts.values()), **parts}
