"""Record occurrences skipped by a pause or an edit, and detect consecutive failures."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from distcron_app.database import instances
from distcron_app.lifecycle.policies.admission import new_run
from distcron_app.models import Run, Schedule
from distcron_app.models.failing import failure_streaks, is_counted
from distcron_app.models.replanning import Dropped
from distcron_app.timetable import rules


def skip_dropped(*, dropped: Sequence[Dropped], **_: Any) -> None:
    """Record as skipped the due times that edits ruled out.

    This receives the ``occurrences_dropped`` signal.
    """
    instances.append([_skipped_run(*each) for each in dropped], dropped[0].schedule._state.db)


def _skipped_run(schedule: Schedule, span: rules.Span, reason: str, at: datetime) -> Run:
    return new_run(
        schedule,
        arguments=schedule.arguments,
        scheduled_at=span.first,
        due_at=span.first,
        state=Run.State.SKIPPED,
        reason=reason,
        details=span.details,
        fencing_token=schedule.fencing_token,
        finished_at=at,
    )


def last_consecutive_failure(schedule: Schedule, count: int) -> Run | None:
    """Return the run that ended last, if the latest ``count`` runs all failed or were lost.

    Manual runs do not count, nor do runs that ended before the schedule's last state change.
    """
    runs = Run.objects.filter(is_counted(Run), schedule=schedule).order_by("-id")
    newest: list[Run] = list(runs.defer("result", "arguments")[:count])
    since = schedule.state_at
    if len(newest) < count or failure_streaks(newest, since) != [newest]:
        return None
    last = max(newest, key=lambda run: run.finished_at or run.due_at)
    return last if since is None or (last.finished_at or since) > since else None
