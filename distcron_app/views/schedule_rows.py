"""The rows of the schedule lists in the dashboard and the admin."""

import dataclasses
from collections.abc import Sequence
from datetime import datetime

from django.db.models import QuerySet
from django.utils.safestring import SafeString

from distcron_app.models import (
    Run,
    Schedule,
)
from distcron_app.queries.chains.dropped_children import find_dropped
from distcron_app.queries.chains.parents import load_parents
from distcron_app.queries.history.runs import (
    BriefRun,
    last_outcome_id,
    newest_runs,
    runs_by_id,
)
from distcron_app.queries.history.statistics import (
    count_consecutive_failures,
    median_duration_seconds,
)
from distcron_app.queries.scheduling.schedules import (
    next_effective_run,
)
from distcron_app.views.charting import sparklines


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleRow:
    """A row of the schedule list.

    ``last`` is the run whose outcome the row shows. ``hindrance`` is the state that keeps the
    schedule from running on time, such as "paused" or "blocked", or "" if there is none.
    """

    schedule: Schedule
    runs: Sequence[BriefRun]
    last: Run | None
    is_last_dropped: bool
    hindrance: str = ""

    @property
    def active(self) -> Run.State | None:
        """Return the state of the newest claimed or running run, or None."""
        active = (run.state for run in self.runs if run.state in Run.ACTIVE_STATES)
        return next(map(Run.State, active), None)

    @property
    def failures(self) -> int:
        """Return the number of consecutive failures."""
        return count_consecutive_failures(self.runs)

    @property
    def next_run_at(self) -> datetime | None:
        return next_effective_run(self.schedule)

    @property
    def chart(self) -> SafeString:
        return sparklines.sparkline(self.runs)

    @property
    def median_seconds(self) -> float | None:
        return median_duration_seconds(self.runs)


def read_rows(
    schedules: Sequence[Schedule], visible: QuerySet[Schedule] | None = None
) -> list[ScheduleRow]:
    """Return the rows of one page, and load each schedule's ``visible`` parents."""
    runs = newest_runs([schedule.pk for schedule in schedules], sparklines.SPARKLINE_RUNS)
    load_parents(schedules, visible)
    dropped = find_dropped([each.pk for each in schedules if each.distcron_parents])
    last = {pk: last_outcome_id(newest, dropped.get(pk)) for pk, newest in runs.items()}
    listed = runs_by_id(last.values())
    return [
        ScheduleRow(
            schedule=schedule,
            runs=runs.get(schedule.pk, ()),
            last=listed.get(last.get(schedule.pk, 0)),
            is_last_dropped=last.get(schedule.pk) in dropped.values(),
        )
        for schedule in schedules
    ]
