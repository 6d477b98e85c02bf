"""Alerts about a node that cannot start, or whose worker is faulty or keeps growing.

These alerts use no table, because the database may be the cause. Instead, the caller stores
``notified``, which has the time of the last message to each recipient whose alert is open.
"""

import dataclasses
import hashlib
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from django.db.models import Min, Q

from distcron_app.clock import utc_now
from distcron_app.conf import NOBODY, Config
from distcron_app.conf.recipients import resolve_events, resolve_recipients
from distcron_app.models import Maintenance, Run, Schedule
from distcron_app.notifications.messages import compose_node_message
from distcron_app.notifications.sending import NotSent, send

_MAX_CAUSE_LENGTH = 2000
# The most groups of recipients to return. The node's parent process keeps them in memory, and a
# single process sends all of the messages.
_MAX_AUDIENCES = 200

# Pairs of a recipient that a message was due for, and the error or "" if it was sent.
type Results = Iterator[tuple[str, str]]


class Audience(NamedTuple):
    """The alert options that some schedules share, and the Unix time of their next run.

    A node's parent process keeps it as a JSON list, which after an upgrade in place it passes to a
    process of the new release. The order of the fields must therefore stay.
    """

    due_timestamp: float
    notify: str
    notify_on: str


def find_audiences(queues: Sequence[str], failed_at: datetime | None = None) -> list[Audience]:
    """Return the recipients of the schedules in these queues, earliest next run first.

    They are alerted if the node cannot start. ``failed_at`` is given while the node's failure is
    being reported.
    """
    # During maintenance, report a failure to none of these recipients. Without ``failed_at``, the
    # list is for the parent process to keep for later failures, so it must be complete even then.
    if failed_at and Maintenance.objects.on().exists():
        return []
    schedules = Schedule.objects.here().exclude(notify__in=["", NOBODY])
    if queues:
        schedules = schedules.filter(queue__in=queues)
    can_alert = Q(trigger__in=Run.ALERTING_TRIGGERS) | Q(schedule__kind=Schedule.Kind.ONCE)
    queued = Run.objects.here().filter(can_alert, state=Run.State.QUEUED, schedule__in=schedules)
    planned = schedules.filter(state=Schedule.State.ACTIVE, next_run_at__isnull=False)
    sources: list[tuple[Any, str]] = [
        (planned.values_list("notify", "notify_on"), "next_run_at"),
        (schedules.timed_pauses().values_list("notify", "notify_on"), "paused_until"),
        (queued.not_held().values_list("schedule__notify", "schedule__notify_on"), "due_at"),
    ]
    if failed_at:
        # Also include the schedules that have missed a run since the failure. While the process
        # that sends this alert was loading, a new node may have started and skipped that run, so
        # that the schedule no longer looks due.
        missed = Run.objects.filter(
            schedule__in=schedules, reason=Run.Reason.MISFIRE, scheduled_at__gte=failed_at
        )
        sources.append((missed.values_list("schedule__notify", "schedule__notify_on"), "due_at"))
    found = []
    for rows, field in sources:
        for notify, notify_on, at in rows.annotate(at=Min(field)).order_by("at")[:_MAX_AUDIENCES]:
            found.append(Audience(at.timestamp(), notify, notify_on))
    return sorted(found)[:_MAX_AUDIENCES]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class NodeAlert:
    """Sends the failure and recovery alerts of one node.

    ``key`` is the deduplication key that pairs an alert with its recovery, and ``node`` is the
    node's name in messages.
    """

    key: str
    node: str
    config: Config
    audiences: Sequence[Audience] = ()
    # The prefix of the event names: "node", "worker", "origin" for a copied database, or "restart"
    # if only a hot restart has failed. Only "node" alerts the schedules' recipients.
    topic: str = "node"

    def report_failure(self, notified: dict[str, str], *, cause: str, since: str) -> Results:
        """Send the alert, or a reminder, to the recipients for whom it is due."""
        now = utc_now()
        remind_before = now - timedelta(hours=self.config.notify_remind_hours)
        cause = cause[:_MAX_CAUSE_LENGTH]
        facts = {"event": f"{self.topic}_failed", "since": since, "error": cause}
        for recipient in self._recipients(now):
            last = notified.get(recipient)
            if last and datetime.fromisoformat(last) > remind_before:
                continue
            error = self._send(recipient, facts, after=last or since)
            if not error:
                notified[recipient] = now.isoformat()
            yield recipient, error

    def report_recovery(self, notified: dict[str, str]) -> Results:
        """Close the open alerts."""
        for recipient, last in list(notified.items()):
            error = ""
            if self._wants_recovery(recipient):
                error = self._send(recipient, {"event": f"{self.topic}_recovered"}, after=last)
            if not error:
                del notified[recipient]
            yield recipient, error

    def report_growth(self, notified: dict[str, str], *, cause: str) -> Results:
        """Warn the recipients of failures in ``NOTIFY`` of a growing worker, each of them once.

        Only people are warned. A program may expect the events that it was written for, and a
        PagerDuty incident would never be resolved.
        """
        names = self.config.notify if "failed" in self.config.notify_on else ()
        for recipient in self._expand(names):
            channel = self.config.channels.get(recipient)
            is_program = channel is not None and channel.format in ("facts", "pagerduty")
            if recipient not in notified and not is_program:
                error = self._send(recipient, {"event": "worker_growing", "error": cause}, after="")
                if not error:
                    notified[recipient] = utc_now().isoformat()
                yield recipient, error

    def _recipients(self, now: datetime) -> list[str]:
        """Return ``NOTIFY``, plus the failure recipients of schedules that are due by now."""
        names = list(self.config.notify)
        for audience in self.audiences if self.topic == "node" else ():
            is_due = audience.due_timestamp <= now.timestamp()
            if is_due and "failed" in resolve_events(audience.notify_on, self.config):
                names += resolve_recipients(audience.notify, self.config)
        return self._expand(names)

    def _wants_recovery(self, recipient: str) -> bool:
        config = self.config
        if recipient in config.resolving_channels:
            return True
        if "@" not in recipient and recipient not in config.channels:
            return False
        events: list[str] = []
        for audience in self.audiences:
            if recipient in self._expand(resolve_recipients(audience.notify, config)):
                events += resolve_events(audience.notify_on, config)
        # Use the NOTIFY_ON setting for recipients in NOTIFY, and for those that no audience lists.
        # A schedule that has had its last run is no longer among the audiences, but its recipients
        # may still have an open alert.
        if not events or recipient in self._expand(config.notify):
            events += config.notify_on
        return "recovered" in events

    def _expand(self, names: Sequence[str]) -> list[str]:
        """Expand mail channels into single addresses, so that a retry repeats no email."""
        found: list[str] = []
        for name in names:
            channel = self.config.channels.get(name)
            found += channel.addresses if channel and not channel.webhook else [name]
        return list(dict.fromkeys(found))

    def _send(self, recipient: str, facts: dict[str, Any], *, after: str) -> str:
        event = {**facts, "at": utc_now().isoformat(), "alert": self.key, "node": self.node}
        identity = repr((self.key, recipient, event["event"], after))
        message_id = hashlib.sha256(identity.encode()).hexdigest()[:32]
        try:
            send(recipient, compose_node_message(message_id, event, self.config), self.config)
        except NotSent as error:
            return str(error)
        return ""
