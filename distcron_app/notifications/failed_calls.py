"""Count each failed or lost call of a task in one notification for each recipient.

No later run makes up for a call, so an open alert must not hide it. Calls with the same error
collect in an unsent notification, which is held back for longer with each message about that error.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from distcron_app.conf import Config
from distcron_app.database.rejections import escaped
from distcron_app.models import Notification, Run
from distcron_app.models.replanning import TICK

# The minutes after the first, second and later messages about one cause, until the next. The last
# delay for interruptions repeats, whereas errors continue with NOTIFY_REMIND_HOURS.
_INTERRUPTION_MINUTES = (1, 2, 5, 10, 60)
_ERROR_MINUTES = (10, 60)
_MAX_RUN_IDS = 100
_CAUSE_LENGTH = 100  # the max_length of Notification.cause


class Calls(NamedTuple):
    """Uncounted calls of one task with the same event and cause, for one recipient.

    They are added to ``unsent`` if there is one. Otherwise they get a notification of their own,
    which is not sent before ``held_until``.
    """

    run_ids: Sequence[int]
    unsent: Notification | None
    held_until: datetime | None

    def facts(self) -> dict[str, object]:
        """Return the notification's number of calls, and the ids of their first runs."""
        before = self.unsent.facts if self.unsent else {}
        return {
            "count": before.get("count", 0) + len(self.run_ids),
            "runs": [*before.get("runs", ()), *self.run_ids][:_MAX_RUN_IDS],
        }


def is_counted(run_id: int, finished_at: datetime, alerts: Sequence[Notification]) -> bool:
    """Return whether one of a recipient's alerts about a task covers the call.

    Nodes store outcomes in any order, so the time decides only if an alert does not list all runs.
    """
    for alert in alerts:
        ids = alert.facts.get("runs", ())
        is_complete = len(ids) == alert.facts.get("count")
        if finished_at <= alert.at and (run_id in ids or not is_complete):
            return True
    return False


def plan(
    run_ids: Sequence[int],
    cause: str,
    alerts: Sequence[Notification],
    config: Config,
    now: datetime,
) -> Calls:
    """Decide how to report the calls, given the recipient's alerts of their task and event."""
    earlier = [each for each in alerts if not each.ended_at and _is_same(each.cause, cause)]
    for alert in earlier:
        if not (alert.tries or alert.error) and "runs" in alert.facts:
            return Calls(run_ids, alert, None)
    times = [each.sent_at or each.planned_at for each in earlier]
    delay = reminder = timedelta(hours=config.notify_remind_hours)
    if cause in Run.INTERRUPTION_REASONS:
        times = [at for at in times if at > now - reminder]
        delay = interruption_delay(len(times))
    elif len(times) <= len(_ERROR_MINUTES):
        delay = timedelta(minutes=_ERROR_MINUTES[len(times) - 1])
    return Calls(run_ids, None, max(times) + delay if times else None)


def interruption_delay(message_count: int) -> timedelta:
    """Return how long to hold back further interrupted runs after this many recent messages."""
    step = min(message_count, len(_INTERRUPTION_MINUTES))
    return timedelta(minutes=_INTERRUPTION_MINUTES[step - 1])


def unique_time(at: datetime, taken: set[datetime]) -> datetime:
    """Take the first free time from ``at``, since the time is part of a notification's key."""
    while at in taken:
        at += TICK
    taken.add(at)
    return at


def _is_same(stored: str, cause: str) -> bool:
    # A notification is stored in ASCII if the database rejects its text.
    return stored in (cause, escaped(cause)[:_CAUSE_LENGTH])
