"""Send test alerts."""

import dataclasses
import logging
from collections.abc import Sequence
from typing import Literal, Unpack

from django.db import Error
from django.utils.translation import gettext as _

from distcron_app.conf import Config, get_config
from distcron_app.conf.email_backend import email_backend_problem
from distcron_app.models import Notification
from distcron_app.notifications import sending
from distcron_app.notifications.messages import compose_test_message
from distcron_app.operations.actor import (
    Request,
    idempotent,
    identify,
)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class AlertDelivery:
    """The result of sending a test alert to one recipient."""

    recipient: str
    by: Literal["webhook", "mail"]
    addresses: list[str]
    sent: bool = True
    error: str = ""

    @property
    def warning(self) -> str:
        """Return why an email that the backend has accepted will not arrive, or ""."""
        problem = email_backend_problem() if self.sent and self.by == "mail" else ""
        return problem and _("The test alert will not arrive: %s.") % problem


def configured_recipients() -> tuple[str, ...]:
    """Return the channels in ``NOTIFY_CHANNELS`` and the recipients in ``NOTIFY``."""
    config = get_config()
    return tuple(dict.fromkeys((*config.channels, *config.notify)))


def send_test_alert(recipients: Sequence[str], **by: Unpack[Request]) -> list[AlertDelivery]:
    """Send a test alert to each channel or email address, blocking until all have responded.

    A repeated idempotency key sends nothing and returns an empty list.
    """
    author = identify(**by)
    config = get_config()
    key = author.key("test_alert")

    def record() -> bool:
        after = {"recipients": list(recipients)}
        author.record("test_alert", Notification, after=after, idempotency_key=key)
        return True

    # Audit first: a message cannot be rolled back, and no transaction should wait for a server.
    try:
        if not idempotent(key, lambda _after: False, record):
            return []
    except Error as error:
        # The audit entry could not be written. For the CLI without a user, send the alert anyway:
        # someone may be testing a channel during an outage or before migrating.
        if author.user is not None or author.via != "cli":
            raise
        logging.getLogger("distcron").warning(
            "test_alert_not_audited error=%s", type(error).__name__
        )
    return [_send(recipient, config) for recipient in recipients]


def _send(recipient: str, config: Config) -> AlertDelivery:
    channel = config.channels.get(recipient)
    delivery = AlertDelivery(
        recipient=recipient,
        by="webhook" if channel and channel.webhook else "mail",
        addresses=list(channel.addresses) if channel else [recipient],
    )
    try:
        sending.send(recipient, compose_test_message(recipient, config), config)
    except sending.NotSent as error:
        return dataclasses.replace(delivery, sent=False, error=str(error))
    return delivery
