"""Notice a worker whose memory keeps growing, and the jobs that were running as it grew."""

from __future__ import annotations

import itertools
import math
import sys
from collections import defaultdict
from collections.abc import Mapping

from distcron_app.jobs.execution.memory import resident_mb
from distcron_app.jobs.execution.runner import Assignment
from distcron_app.scheduler.workers.events import Growing

# A worker counts as growing if it has gained GROWTH_MB, of which FURTHER_MB lie outside its two
# largest steps. Those two are ignored because a job that loads a large model causes them: one while
# it runs, and one when it ends.
GROWTH_MB = 500
FURTHER_MB = 150
STEP_MB = 25
# Measure less often outside Linux, where each measurement starts a program.
SAMPLE_SECONDS = 0.25 if sys.platform == "linux" else 10.0
# Besides the job with the largest share of the growth, the warning names those whose share exceeds
# this fraction.
_NAMED_SHARE = 0.2


class GrowthMonitor:
    """Measures the memory of one reusable worker when its runs end, to detect steady growth."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._size = resident_mb(pid) or 0.0
        # The starting size, and then the size after each step of growth that has not been freed.
        self._levels = [self._size]
        self._is_reported = False
        self._sampled_at = -math.inf
        self._step_runs: set[int] = set()
        self._recent_jobs: set[str] = set()
        self._shares: dict[str, float] = defaultdict(float)

    def event(self) -> Growing | None:
        """Describe the growth since the worker started, or return None unless it keeps growing."""
        grown = self._size - self._levels[0]
        steps = sorted(after - before for before, after in itertools.pairwise(self._levels))
        if grown < GROWTH_MB or sum(steps[:-2]) < FURTHER_MB:
            return None
        first, *others = sorted(self._shares, key=self._shares.__getitem__, reverse=True)
        named = [job for job in others if self._shares[job] > _NAMED_SHARE * grown]
        return Growing(self._pid, round(grown), (first, *named))

    def note_end(self, job: str, running: Mapping[int, Assignment], now: float) -> list[Growing]:
        """Measure the worker after a run of ``job`` has ended. ``running`` are its other runs.

        Return a ``Growing`` event the first time that the worker counts as growing.
        """
        self._recent_jobs.add(job)
        if now < self._sampled_at + SAMPLE_SECONDS or (size := resident_mb(self._pid)) is None:
            return []
        jobs = self._recent_jobs | {each.job for each in running.values()}
        for name in jobs:
            self._shares[name] += (size - self._size) / len(jobs)
        self._size, self._sampled_at, self._recent_jobs = size, now, set()
        while len(self._levels) > 1 and size < self._levels[-1] - STEP_MB:
            self._levels.pop()
        # Count another step only when the runs of the previous step have ended. One long run may
        # need more and more memory, and free it all at its end.
        if size >= self._levels[-1] + STEP_MB and self._step_runs.isdisjoint(running):
            self._levels.append(size)
            self._step_runs = set(running)
        if self._is_reported or not (event := self.event()):
            return []
        self._is_reported = True
        return [event]
