"""`make demo-load`: ten nodes compete for schedules that are due every second.

Each execution appends a line to a file, which reveals duplicates that a run's row could not.
"""

import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Collection
from datetime import datetime, timedelta
from statistics import median

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.models import Run, RunQuerySet, Schedule
from project.demo.jobs import SIGNATURES, signature

NODES = 10
SCHEDULES = 20
SECONDS = 30.0
# The wait for runs that are still in progress at the end.
GRACE_SECONDS = 30.0
_POLL_SECONDS = 0.25
_BAR = 30


class Load:
    """Run the schedules and report how the nodes shared the runs."""

    def __init__(self, *, write: Callable[[str], None], seconds: float) -> None:
        self._print = write
        self._seconds = seconds
        self._clock = Clock()

    def run(self) -> int:
        """Return 0 if each scheduled run was executed exactly once."""
        SIGNATURES.unlink(missing_ok=True)
        keys = [f"load-{number:02}" for number in range(1, SCHEDULES + 1)]
        Schedule.objects.filter(key__in=keys).delete()
        schedules, start = add_schedules(keys)
        end = start + timedelta(seconds=round(self._seconds))
        self._print(f" {len(keys)} schedules are due every second, for {self._seconds:.0f} s …\n")
        self._wait_for(lambda: database_now() >= end, self._seconds + GRACE_SECONDS)
        late = Schedule.objects.filter(key__in=keys, next_run_at__lt=end)
        self._wait_for(lambda: not late.exists(), GRACE_SECONDS)
        runs = Run.objects.filter(
            schedule__in=schedules, scheduled_at__gte=start, scheduled_at__lt=end
        ).order_by()
        self._wait_for(lambda: not runs.open().exists(), GRACE_SECONDS)
        Schedule.objects.filter(key__in=keys).update(state=Schedule.State.PAUSED)
        seconds = range(round(self._seconds))
        due = {signature(key, start + timedelta(seconds=each)) for key in keys for each in seconds}
        self._print_table(runs)
        passed = self._verify(due)
        Schedule.objects.filter(key__in=keys).delete()
        return 0 if passed else 1

    def _wait_for(self, condition: Callable[[], bool], seconds: float) -> None:
        never, end = threading.Event(), self._clock.monotonic() + seconds
        while self._clock.monotonic() < end and not condition():
            self._clock.wait(never, _POLL_SECONDS)

    def _print_table(self, runs: RunQuerySet) -> None:
        """Print each node's run count and median start delay."""
        lags = defaultdict[str, list[float]](list)
        for run in runs.filter(started_at__isnull=False).select_related("node"):
            lags[run.node.name if run.node else "?"].append(run.lag_seconds or 0.0)
        most = max(map(len, lags.values()), default=1)
        self._print(f"\n {'NODE':<9}{'RUNS':>6}  {'DELAY p50':>10}\n")
        for name, found in sorted(lags.items(), key=lambda each: (len(each[0]), each[0])):
            bar = "▓" * round(_BAR * len(found) / most)
            self._print(f" {name:<9}{len(found):>6}  {median(found) * 1000:>7.0f} ms  {bar}\n")

    def _verify(self, due: Collection[str]) -> bool:
        signed = Counter(SIGNATURES.read_text().split() if SIGNATURES.exists() else ())
        once = sum(signed[each] == 1 for each in due)
        twice = sum(count > 1 for count in signed.values())
        passed = once == len(due) and not twice
        summary = f"{once} of {len(due)} runs executed exactly once, {twice} more than once"
        self._print(f"\n {'✔ passed' if passed else '✖ failed'}: {summary}\n")
        return passed


def add_schedules(keys: Collection[str]) -> tuple[list[Schedule], datetime]:
    """Save the schedules, and return them with a time from which all are due every second."""
    anchor = database_now().replace(microsecond=0)
    schedules = [_add(key, anchor) for key in keys]
    # A schedule has no runs before it is saved, and saving can take seconds.
    return schedules, database_now().replace(microsecond=0) + timedelta(seconds=2)


def _add(key: str, anchor: datetime) -> Schedule:
    schedule = Schedule(
        key=key,
        name=key,
        job="project.demo.sign",
        kind=Schedule.Kind.INTERVAL,
        interval_seconds=1,
        interval_anchor=anchor,
        # On a busy machine, the previous run may still be active.
        overlap=Schedule.Overlap.ALLOW,
    )
    schedule.save()
    return schedule
