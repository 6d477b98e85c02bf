"""Deliver stored notifications, with retries.

A sender reserves all due rows of a recipient with one conditional UPDATE and a token. If its node
dies, another node takes over when the reservation expires.

Emails and chat messages are held back if they only add schedules to a known outage, which is a
group of events with the same kind, job and cause. Its first message is never held. The decision
uses only the recipient's own stored notifications, so it is the same on every node and after a
restart, and an alert that could not be delivered holds back nothing.
"""

import functools
import logging
import uuid
from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from django.db.models import F, Max, Q, QuerySet

from distcron_app.clock import backoff_seconds
from distcron_app.conf import Config
from distcron_app.database.bulk import MAX_ROWS, inline_ids
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.database.rejections import rejection
from distcron_app.models import Notification, Run, Schedule
from distcron_app.models.relations import unprotected
from distcron_app.notifications import storing
from distcron_app.notifications.failed_calls import interruption_delay
from distcron_app.notifications.http import printable
from distcron_app.notifications.messages import compose
from distcron_app.notifications.sending import NotSent, send

logger = logging.getLogger("distcron.notifications")

# How long a sender reserves its rows. This must be longer than a delivery with all its timeouts.
_RESERVATION = timedelta(minutes=5)
# Renew the reservation after this many requests, which fit into it even if each is slow.
_RENEW_EVERY = 8
_BACKOFF_SECONDS = (30.0, 3600.0)
_MAX_TRIES = 12  # the tries span about five hours
_RETENTION = timedelta(days=30)
Event = Notification.Event

# The delay before an outage's second message and before each later one, as multiples of
# NOTIFY_GATHER_SECONDS.
_FIRST_DELAY, _LATER_DELAY = 10, 60
_MAX_DELAY = timedelta(hours=1)
_OUTAGE_COLUMNS = (
    *("schedule", "event", "problem", "job_label", "cause"),
    *("at", "ended_at", "planned_at", "sent_at", "token", "tries"),
)

_Outage = tuple[str, str, str, str]


def deliver(config: Config) -> str | None:
    """Send the due notifications, batched by recipient. Safe to call concurrently.

    If the database rejects a change for one recipient, serve the others and return the cause.
    """
    due, problem = Notification.objects.here().own().due(), None
    for recipient in list(due.order_by().values_list("recipient", flat=True).distinct()):
        if cause := rejection(functools.partial(_deliver_to, recipient, config)):
            logger.error("notification_rejected recipient=%s cause=%s", recipient, cause)
            problem = cause
    return problem


def _deliver_to(recipient: str, config: Config) -> None:
    if recipient not in config.resolving_channels:
        _send_together(recipient, _reserve(recipient, config), config)
        return
    # Reserve the rows in batches, because each renewal of a reservation writes all of its rows.
    while True:
        rows = _reserve(recipient, config, limit=MAX_ROWS)
        if not _send_separately(recipient, rows, config) or len(rows) < MAX_ROWS:
            return


def _reserve(recipient: str, config: Config, *, limit: int | None = None) -> list[Notification]:
    """Reserve the rows that may be sent to ``recipient`` now, and return them oldest first."""
    waiting = Notification.objects.here().own().waiting().filter(recipient=recipient)
    due = waiting.due()
    limited = waiting.filter(retry_after__gt=DatabaseNow(), due_at__gt=DatabaseNow())
    if until := limited.aggregate(until=Max("due_at"))["until"]:
        due.update(due_at=until)
        return []
    if _is_person(recipient, config):
        # If a message is due and is not held back itself, add the untried notifications that are
        # not due yet. Those that were held back earlier then stay in order.
        pending = waiting.filter(Q(due_at__lte=DatabaseNow()) | Q(tries=0))
        if not due.exists() or _hold(recipient, pending, config):
            return []
        due = pending
    tried = waiting.filter(tries__gt=0, due_at__gt=DatabaseNow())
    channel = config.channels.get(recipient)
    if channel is None or not channel.webhook:
        # Retry an email early, together with its schedule's next one, because waiting for one
        # refused address would delay the channel's other addresses. This extra try does not count.
        early = tried.filter(token="", schedule__in=set(due.values_list("schedule", flat=True)))
        early.update(due_at=DatabaseNow(), tries=F("tries") - 1)
    # Skip schedules that have a notification that is being sent or waits for a retry. If a recovery
    # arrived before its alert, the alert would stay open.
    due = due.exclude(schedule__in=set(tried.values_list("schedule", flat=True)))
    if limit is not None:
        due = due.filter(pk__in=list(due.order_by("at", "pk").values_list("pk", flat=True)[:limit]))
    token = uuid.uuid4().hex
    if not due.update(token=token, due_at=DatabaseNow(_RESERVATION), tries=F("tries") + 1):
        return []
    return list(waiting.filter(token=token).order_by("at", "pk"))


def _is_person(recipient: str, config: Config) -> bool:
    channel = config.channels.get(recipient)
    return channel is None or not channel.is_for_programs


def _hold(recipient: str, pending: QuerySet[Notification], config: Config) -> bool:
    """Postpone the rows if they only add schedules to outages that the recipient knows of.

    Return whether they were postponed.
    """
    # A task's further calls wait for a time of their own, and are no reason to send the others.
    others = pending.exclude(facts__has_key="runs", due_at__gt=DatabaseNow())
    rows = list(others.only(*_OUTAGE_COLUMNS))
    until = _hold_until(recipient, rows, config, database_now())
    if until is not None:
        # Postpone only due_at. planned_at must keep the original time, because nodes plan the
        # recipient's other messages from it.
        pending.filter(pk__in=inline_ids([row.pk for row in rows]), tries=0).update(due_at=until)
    return until is not None


def _send_together(recipient: str, rows: list[Notification], config: Config) -> None:
    """Send one message, or one for each set of addresses that still has to receive it."""
    groups: dict[frozenset[str], list[Notification]] = {}
    for row in rows:
        groups.setdefault(frozenset(row.accepted_by or ()), []).append(row)
    # Of a schedule's rows, the earlier ones have reached more addresses, so send those first.
    for accepted_by in sorted(groups, key=len, reverse=True):
        if error := _send(recipient, groups[accepted_by], config):
            _schedule_retry(recipient, groups[accepted_by], error)


def _send_separately(recipient: str, rows: list[Notification], config: Config) -> bool:
    """Send one request for each row, in order. Stop at the first failure and return False."""
    for position, row in enumerate(rows):
        if position % _RENEW_EVERY == 0:
            _reserved(rows).update(due_at=DatabaseNow(_RESERVATION))
        if error := _send(recipient, [row], config):
            rest = rows[position:]
            if position:
                # Reset the tries, because some rows were delivered. A backlog that drains slowly
                # under a rate limit must not use up its retries.
                _reserved(rest).update(tries=1)
                for each in rest:
                    each.tries = 1
            _schedule_retry(recipient, rest, error)
            return False
    return True


def _send(recipient: str, rows: list[Notification], config: Config) -> NotSent | None:
    """Send one message and mark its rows as sent, or return the error."""
    try:
        message = compose(rows, config, summarize=_is_person(recipient, config))
        response = send(recipient, message, config, skip=rows[0].accepted_by or ())
    except NotSent as error:
        return error
    except Exception as error:
        logger.exception("notification_failed recipient=%s", recipient)
        return NotSent(f"{type(error).__name__}: {error}")
    storing.update(_reserved(rows), sent_at=DatabaseNow(), due_at=None, error="", answer=response)
    logger.info("notification_sent recipient=%s events=%d", recipient, len(rows))
    return None


def _reserved(rows: list[Notification]) -> QuerySet[Notification]:
    """Return those rows that are unsent and that no other node has taken over."""
    ids = [row.pk for row in rows]
    return Notification.objects.filter(pk__in=ids, token=rows[0].token, sent_at=None)


def _schedule_retry(recipient: str, rows: list[Notification], error: NotSent) -> None:
    """Schedule the next delivery attempt, or give up on rows that have reached the limit."""
    exhausted = [row.pk for row in rows if row.tries >= _MAX_TRIES]
    retryable = [row for row in rows if row.tries < _MAX_TRIES]
    reserved, problem = _reserved(rows), printable(str(error))
    if error.accepted_by:
        storing.update(reserved, accepted_by=[*(rows[0].accepted_by or ()), *error.accepted_by])
    if exhausted:
        storing.update(reserved.filter(pk__in=exhausted), due_at=None, error=problem[:500])
        logger.error(
            "notification_given_up recipient=%s events=%d error=%s",
            recipient,
            len(exhausted),
            problem,
        )
    if retryable:
        tries = max(row.tries for row in retryable)
        requested = timedelta(seconds=error.retry_after_seconds)
        delay = max(requested, timedelta(seconds=backoff_seconds(tries - 1, *_BACKOFF_SECONDS)))
        storing.update(
            reserved.filter(pk__in=[row.pk for row in retryable]),
            token="",
            due_at=DatabaseNow(delay),
            retry_after=DatabaseNow(requested) if requested else None,
            error=problem[:500],
        )
        logger.warning(
            "notification_put_off recipient=%s events=%d seconds=%d error=%s",
            recipient,
            len(retryable),
            delay.total_seconds(),
            problem,
        )


def prune_notifications() -> int:
    """Delete notifications older than 30 days, sent or not, and return how many."""
    # Keep open alerts. Without its alert, a monthly job would not be reported as recovered.
    is_open = Q(ended_at=None, sent_at__isnull=False, schedule__in=Schedule.objects.values("pk"))
    old = Notification.objects.filter(planned_at__lt=DatabaseNow(-_RETENTION))
    _count, by_model = unprotected(old.exclude(is_open)).delete()
    return by_model.get(Notification._meta.label, 0)


def _hold_until(
    recipient: str, pending: Sequence[Notification], config: Config, now: datetime
) -> datetime | None:
    """Return when to send the recipient's pending notifications, or None to send them now.

    Only their ``_OUTAGE_COLUMNS`` are read. One query.
    """
    if not config.notify_gather_seconds or any(row.tries or not row.job_label for row in pending):
        return None
    recent = now - timedelta(hours=config.notify_remind_hours)
    sent = Notification.objects.own().filter(
        Q(ended_at=None) | Q(ended_at__gt=recent), recipient=recipient, sent_at__isnull=False
    )
    history = _History(list(sent.only(*_OUTAGE_COLUMNS)), pending, config, now)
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
