"""When alerts and pings next need a node; see ``scheduler.sleeping``."""

from collections.abc import Callable
from datetime import datetime, timedelta

from django.db.models import Max, Min, Q

from distcron_app.conf import Config
from distcron_app.models import Node, Notification, NotificationLook, Run
from distcron_app.notifications.events import STABLE_AFTER, has_recipients, recovering_tasks
from distcron_app.notifications.incidents import next_change_at
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.waiting.unsynced import stall_times

_SECOND = timedelta(seconds=1)


def _ping(config: Config, now: datetime) -> datetime | None:
    if not config.ping_url:
        return None
    cursor = NotificationLook.objects.here().first()
    if cursor is None or cursor.pinged_at is None or cursor.pinged_at > now:
        return now
    pinged_at: datetime = cursor.pinged_at
    return pinged_at + timedelta(seconds=config.ping_seconds)


def _message(config: Config, _now: datetime) -> datetime | None:
    """Return when the next waiting message is due, such as a held-back one or a retry."""
    if not has_recipients(config):
        return None
    waiting = Notification.objects.here().own().waiting()
    at: datetime | None = waiting.aggregate(at=Min("due_at"))["at"]
    return at


def _rescan(config: Config, now: datetime) -> datetime | None:
    """Return when a sleeping node must wake to scan runs for alerts, although none ends then."""
    since = NotificationLook.objects.unscanned_since() if has_recipients(config) else None
    if since is None:
        return None
    return min(
        filter(None, [_overlap_end(config, since, now), _task_recovery(since)]), default=None
    )


def _overlap_end(config: Config, since: datetime, now: datetime) -> datetime | None:
    """Return when the recently ended runs of schedules with an alert have left the overlap.

    Each scan starts ``NotificationLook.OVERLAP`` before the end of the previous one, so it rereads
    the runs that ended in that period. For a schedule with a recent alert, whether a run causes a
    reminder or a recovery message depends on the time of the scan, so rereading the run after a
    long sleep could give a different result. One more scan, just after the overlap, prevents that.
    """
    reminded_at = now - timedelta(hours=config.notify_remind_hours)
    is_late = Q(event=Notification.Event.LATE, problem="", at__gt=reminded_at)
    alerted = Notification.objects.own().filter(Q(ended_at=None) | is_late)
    ended = Run.objects.filter(
        schedule__in=alerted.values("schedule"),
        state__in=(*Run.ENDED_STATES, *Run.BROKEN_STATES),
        finished_at__range=(since, now),
    )
    last: datetime | None = ended.aggregate(at=Max("finished_at"))["at"]
    return last and last + NotificationLook.OVERLAP + _SECOND


def _task_recovery(since: datetime) -> datetime | None:
    """Return when the alert of a task is resolved, unless a scan has already passed that time."""
    tasks = recovering_tasks().filter(failed_at__gt=since + NotificationLook.OVERLAP - STABLE_AFTER)
    times: list[datetime] = list(tasks.values_list("failed_at", flat=True))
    return min(times) + STABLE_AFTER if times else None


def _stall(config: Config, now: datetime) -> datetime | None:
    times = [next_change_at(config) if has_recipients(config) else None]
    if any(Node.objects.accepting().values_list("unsynced", flat=True)):
        # A node has reported schedules whose definition in its code differs from the database. Wake
        # one grace period before they count as stalled, so that the node compares them again: its
        # code may have been updated by then.
        grace = timedelta(seconds=config.allowed_delay_seconds())
        times += [at - grace for at in stall_times(read_membership(), config) if at - grace > now]
    return min(filter(None, times), default=None)


WORK: dict[str, Callable[[Config, datetime], datetime | None]] = {
    "ping": _ping,
    "message": _message,
    "rescan": _rescan,
    "stall": _stall,
}
