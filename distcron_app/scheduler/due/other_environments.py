"""Keep the schedules of other environments out of a node's polls.

Nothing advances them in a copied database, so they collect at the start of the index by
``next_run_at``. While there are any, polls begin behind them, and a rarer query reads the rest.
"""

from __future__ import annotations

from typing import Any

from django.db.models import QuerySet

from distcron_app.clock import Clock
from distcron_app.conf import Environment
from distcron_app.database.compiled import compiled
from distcron_app.models import Schedule
from distcron_app.scheduler.due.lanes import ALL_WORK
from distcron_app.scheduler.due.queries import ScheduleFilter, first_due

# Polls leave out the schedules that have been due for longer than this.
RECENT_SECONDS = 300.0
# The longest extra delay of such a schedule, for example after its restriction was lifted.
RECHECK_SECONDS = 10.0


class Leftovers:
    """``exist`` is set by a poll that asks ``first_elsewhere`` along with its other questions."""

    def __init__(self, clock: Clock) -> None:
        self.exist = False
        self._clock = clock
        self._recheck_at = 0.0
        self._has_own = True

    def skip(self, served: ScheduleFilter) -> ScheduleFilter:
        """Narrow the filter to recent times, unless an older schedule is this node's to run."""
        if not self.exist:
            return served
        if self._clock.monotonic() >= self._recheck_at:
            older = served._replace(within_seconds=-RECENT_SECONDS, lane=ALL_WORK)
            self._has_own = bool(first_due(older).rows(1))
            self._recheck_at = self._clock.monotonic() + RECHECK_SECONDS
        return served if self._has_own else served._replace(recent_seconds=RECENT_SECONDS)


@compiled
def first_elsewhere(environment: Environment) -> QuerySet[Any, Any]:
    return Schedule.objects.elsewhere(environment).order_by().values_list("pk")
