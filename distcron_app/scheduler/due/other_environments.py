"""Keep the schedules of other environments out of a node's polls.

In a copied database, no node advances those schedules, so they collect at the start of the
``next_run_at`` index. While any exist, polls read only recent scheduled times, and a less frequent
query checks the older ones.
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
# The interval of the query for older schedules. An older schedule that this node should run, for
# example after its restriction was lifted, is delayed by at most this long.
RECHECK_SECONDS = 10.0


class Leftovers:
    """Narrows a node's polls while schedules of other environments exist.

    ``DueReader.may_have_work()`` sets ``exist`` from the ``first_elsewhere`` query.
    """

    def __init__(self, clock: Clock) -> None:
        self.exist = False
        self._clock = clock
        self._recheck_at = 0.0
        self._has_own = True

    def skip(self, served: ScheduleFilter) -> ScheduleFilter:
        """Return the poll's filter, limited to recent scheduled times if that is useful and safe.

        The filter is unchanged if other environments have no schedules, or if one of this node's
        own schedules has been due for longer than ``RECENT_SECONDS``.
        """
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
