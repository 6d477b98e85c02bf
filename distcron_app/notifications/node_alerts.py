"""Alerts about a node that cannot start. They use no table, because the database may be the cause.

The caller stores ``notified``, which has the time of the last message to each recipient whose alert
is open.
"""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

from distcron_app.clock import utc_now
from distcron_app.conf import Config
from distcron_app.notifications.messages import compose_node_message
from distcron_app.notifications.sending import NotSent, send

_MAX_CAUSE_LENGTH = 2000

# Each recipient that a message was due for, and why it was not sent or else "".
Results = Iterator[tuple[str, str]]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class NodeAlert:
    """The alert of one node. ``key`` pairs it with its recovery, and ``node`` is the label."""

    key: str
    node: str
    config: Config

    def report_failure(self, notified: dict[str, str], *, cause: str, since: str) -> Results:
        """Send the alert, or a reminder, to the recipients for whom it is due."""
        now = utc_now()
        remind_before = now - timedelta(hours=self.config.notify_remind_hours)
        facts = {"event": "node_failed", "since": since, "error": cause[:_MAX_CAUSE_LENGTH]}
        for recipient in self._recipients():
            last = notified.get(recipient)
            if last and datetime.fromisoformat(last) > remind_before:
                continue
            error = self._send(recipient, facts, after=last or since)
            if not error:
                notified[recipient] = now.isoformat()
            yield recipient, error

    def report_recovery(self, notified: dict[str, str]) -> Results:
        """Close the open alerts."""
        config = self.config
        for recipient, last in list(notified.items()):
            is_wanted = "recovered" in config.notify_on or recipient in config.resolving_channels
            error = ""
            if is_wanted and recipient in self._recipients():
                error = self._send(recipient, {"event": "node_recovered"}, after=last)
            if not error:
                del notified[recipient]
            yield recipient, error

    def _recipients(self) -> list[str]:
        """Return webhook channels and single addresses, so that a retry repeats no email."""
        found: list[str] = []
        for name in self.config.notify:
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
