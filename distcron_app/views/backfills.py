"""The backfill list and the backfill page."""

import math
from datetime import datetime
from typing import Any

from distcron_app.models import Backfill, BackfillProgress, Run
from distcron_app.queries.documents.backfills import masked_backfill_arguments
from distcron_app.queries.history.run_search import run_page
from distcron_app.views.actions.results import describe_pace
from distcron_app.views.lookups import backfill_or_404, schedule_or_404, zone_name
from distcron_app.views.page import FAST_POLL_SECONDS, Page

_BACKFILLS_SHOWN = 50
_STEP_SECONDS = 10


class BackfillsPage(Page):
    """A schedule's backfills and their progress."""

    permission = "view_run"
    section = "schedules"
    template = "distcron_app/backfills.html"

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        schedule = schedule_or_404(kwargs["schedule_id"])
        backfills = list(schedule.backfills.order_by("-id")[:_BACKFILLS_SHOWN])
        progress = Backfill.objects.filter(pk__in=[row.pk for row in backfills]).progress()
        now = self.membership.now
        pairs = ((row, progress[row.pk]) for row in backfills)
        rows = [(row, each, row.verdict(each), _time_left(each, now)) for row, each in pairs]
        return {"schedule": schedule, "rows": rows}


class BackfillPage(Page):
    """One backfill's range, progress and runs."""

    permission = "view_run"
    section = "schedules"
    template = "distcron_app/backfill.html"

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        backfill = backfill_or_404(kwargs["backfill_id"])
        progress = backfill.progress()
        self.poll_seconds = FAST_POLL_SECONDS if progress.open else 0
        started = Run.objects.filter(backfill=backfill).exclude(state=Run.State.QUEUED)
        return {
            "backfill": backfill,
            "arguments": masked_backfill_arguments(backfill),
            "schedule": backfill.schedule,
            "zone": zone_name(backfill.schedule),
            "progress": progress,
            "verdict": backfill.verdict(progress),
            "states": [
                (state, label, progress.states[state])
                for state, label in Run.State.choices
                if progress.states.get(state)
            ],
            "remaining": _time_left(progress, self.membership.now),
            "concurrency": describe_pace(backfill),
            "page": run_page(started),
        }


def _time_left(progress: BackfillProgress, now: datetime) -> float | None:
    """Estimate the backfill's remaining seconds, rounded up to ``_STEP_SECONDS``.

    An exact value would change the page's ETag on every poll, so that no poll would get a 304.
    """
    seconds = progress.remaining_seconds(now)
    return None if seconds is None else math.ceil(seconds / _STEP_SECONDS) * _STEP_SECONDS
