"""Alerts about schedules, deduplicated across nodes.

``events`` detects failures and recoveries, ``incidents`` detects stalled schedules, ``scanner``
stores notifications and ``outbox`` delivers them through ``sending``, unless ``outages`` holds them
back. ``messages``, ``chat``, ``tracebacks`` and ``payloads`` build the content. Each node's sweep
calls ``Notifier.poll()``, which starts threads for anything slow. ``pings`` reports to a dead man's
switch. ``storing`` writes the text that a database may reject.
"""

from distcron_app.notifications.messages import Message, compose, compose_test_message
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import deliver, prune_notifications
from distcron_app.notifications.pings import RunPinger
from distcron_app.notifications.scanner import rescan_from
from distcron_app.notifications.sending import NotSent, send

__all__ = [
    "Message",
    "NotSent",
    "Notifier",
    "RunPinger",
    "compose",
    "compose_test_message",
    "deliver",
    "prune_notifications",
    "rescan_from",
    "send",
]
