"""Whether a manual run may take over the scheduled time of an earlier run."""

from __future__ import annotations

from datetime import datetime

from distcron_app.models import Run

_TAKEN_STATES = (Run.State.SUCCEEDED, *Run.OPEN_STATES)


def is_time_taken(run: Run, at: datetime) -> bool:
    """Return whether ``run``, or another of its schedule for ``at``, has succeeded or still may.

    A new run for that time would get the same idempotency key.
    """
    if run.state in _TAKEN_STATES:
        return True
    runs = Run.objects.filter(schedule=run.schedule_id).order_by()
    # One query for each index. A condition on the state would invite a scan of all successes.
    for column in ("scheduled_at", "nominal_at", "effective_at"):
        states = runs.filter(**{column: at}).values_list("state", flat=True)
        if any(state in _TAKEN_STATES for state in states):
            return True
    return False
