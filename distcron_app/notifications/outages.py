"""Hold back emails and chat messages that only add schedules to a known outage.

An outage is a group of events with the same kind, job and cause. Its first message is never held.
The decision uses only the recipient's own stored notifications, so it is the same on every node and
after a restart, and an alert that could not be delivered holds back nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from django.db.models import Q

from distcron_app.conf import Config
from distcron_app.models import Notification, Run
from distcron_app.notifications.failed_calls import interruption_delay

Event = Notification.Event

# The delay before an outage's second message and before each later one, as multiples of
# NOTIFY_GATHER_SECONDS.
_FIRST_DELAY, _LATER_DELAY = 10, 60
_MAX_DELAY = timedelta(hours=1)
COLUMNS = (
    *("schedule", "event", "problem", "job_label", "cause"),
    *("at", "ended_at", "planned_at", "sent_at", "token", "tries"),
)

_Outage = tuple[str, str, str, str]


def hold_until(
    recipient: str, pending: Sequence[Notification], config: Config, now: datetime
) -> datetime | None:
    """Return when to send the recipient's pending notifications, or None to send them now.

    Only their ``COLUMNS`` are read. One query.
    """
    if not config.notify_gather_seconds or any(row.tries or not row.job_label for row in pending):
        return None
    recent = now - timedelta(hours=config.notify_remind_hours)
    sent = Notification.objects.own().filter(
        Q(ended_at=None) | Q(ended_at__gt=recent), recipient=recipient, sent_at__isnull=False
    )
    history = _History(list(sent.only(*COLUMNS)), pending, config, now)
    until = min(map(history.send_time, pending), default=now)
    return until if until > now else None


class _History:
    """What one recipient has been sent, and is about to be sent."""

    def __init__(
        self,
        sent: Sequence[Notification],
        pending: Sequence[Notification],
        config: Config,
        now: datetime,
    ) -> None:
        gather = timedelta(seconds=config.notify_gather_seconds)
        reminder = timedelta(hours=config.notify_remind_hours)
        self._now = now
        self._first_delay = min(_FIRST_DELAY * gather, _MAX_DELAY)
        self._later_delay = min(_LATER_DELAY * gather, _MAX_DELAY)
        # By outage: the schedules reported, and the time of each message.
        self._reported = defaultdict[_Outage, set[int]](set)
        self._messages = defaultdict[_Outage, dict[str, datetime]](dict)
        for row in _unresolved(sent):
            period = reminder if row.cause in Run.INTERRUPTION_REASONS else 2 * self._later_delay
            if row.sent_at > now - period:
                self._reported[_outage(row)].add(row.schedule_id)
                self._messages[_outage(row)][row.token] = row.sent_at
        rows = [*sent, *pending]
        ongoing = {_outage(row) for row in _unresolved(rows) if row.problem or not row.ended_at}
        self._in_ongoing_outage = {
            _subject(row) for row in rows if not _is_recovery(row) and _outage(row) in ongoing
        }

    def send_time(self, row: Notification) -> datetime:
        """Return the latest time at which to send a pending notification."""
        if not _is_recovery(row):
            is_known = any(pk != row.schedule_id for pk in self._reported[_outage(row)])
            return self._next_message(row) if is_known else self._now
        if _subject(row) not in self._in_ongoing_outage:
            return self._now
        # This schedule was part of an outage that is still going on. Delay its recovery message,
        # because the other schedules will probably recover soon and can share it.
        earliest: datetime = row.planned_at + self._first_delay
        return max(earliest, self._next_message(row))

    def _next_message(self, row: Notification) -> datetime:
        times = self._messages[_outage(row)].values()
        delay = self._first_delay if len(times) == 1 else self._later_delay
        if row.cause in Run.INTERRUPTION_REASONS and not _is_recovery(row):
            # Each interruption is a new incident, and no later run makes up for a one-off.
            delay = min(delay, interruption_delay(len(times)))
        return max(times) + delay if times else self._now


def _unresolved(rows: Sequence[Notification]) -> Iterable[Notification]:
    """Leave out the alerts that a recovery among these rows has followed."""
    recoveries = sorted(filter(_is_recovery, rows), key=lambda row: row.at)
    recovered_at = {_subject(row): row.at for row in recoveries}
    return (row for row in rows if row.at >= recovered_at.get(_subject(row), row.at))


def _is_recovery(row: Notification) -> bool:
    return row.event == Event.RECOVERED


def _outage(row: Notification) -> _Outage:
    return row.event, row.problem, row.job_label, row.cause


def _subject(row: Notification) -> tuple[int, bool]:
    """Return the key that pairs an alert with its recovery.

    It is the schedule's id, and whether the alert is about a stall rather than failures.
    """
    return row.schedule_id, bool(row.problem)
