"""Compare what ``upcoming()`` and the forecast have predicted with the runs that followed.

A prediction holds until something happens that it could not know: a user's action, an automatic
pause, a late node, or a skipped run that leaves room under the run limit.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta

from tests.integration.scenarios.values import PUNCTUAL, Run, Schedule, expect, show

HORIZON = timedelta(minutes=55)
# More scheduled times than a catch-up and the horizon have together.
UPCOMING = 20


@dataclass(frozen=True)
class Prediction:
    schedule: Schedule
    made_at: datetime
    # Scheduled times, including those that a holiday skips.
    upcoming: list[datetime]
    # Start times.
    forecast: list[datetime]

    def holds_at(self, now: datetime) -> bool:
        return self.schedule.disturbed_at <= self.made_at and now < self.made_at + HORIZON

    def check(self, runs: list[Run], now: datetime) -> None:
        """Check it against the runs so far, when the nodes are idle."""
        runs = [run for run in runs if run.schedule is self.schedule and run.planned_at]
        runs = [run for run in runs if run.created_at > self.made_at]
        times = sorted(run.scheduled_at for run in runs)
        if not self.schedule.is_paused:
            predicted = [at for at in self.upcoming if at <= now]
            expect(predicted == times, self._describe("upcoming()", predicted, times))
        starts = sorted(run.planned_at for run in runs if run.reason != "calendar")
        starts = [at for at in starts if at <= now]
        count = max(len(starts), sum(at < now - PUNCTUAL for at in self.forecast))
        predicted = self.forecast[:count]
        is_right = len(predicted) == len(starts) and all(
            abs(one - other) <= PUNCTUAL for one, other in zip(predicted, starts, strict=True)
        )
        expect(is_right, self._describe("the forecast", predicted, starts))

    def _describe(self, source: str, predicted: list[datetime], actual: list[datetime]) -> str:
        return (
            f"At {show(self.made_at)}, {source} gave {show(predicted)} for {self.schedule}, "
            f"but its runs came at {show(actual)}."
        )
