"""Send a message through Django's email backend or to a webhook.

Webhook URLs are secrets and never appear in errors or logs.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import smtplib
from collections.abc import Collection, Sequence
from typing import Any, cast

from django.core import mail
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.conf import Channel, Config
from distcron_app.database.persistent_connection import connection_released
from distcron_app.notifications import http
from distcron_app.notifications.messages import Message
from distcron_app.notifications.payloads import payloads
from distcron_app.notifications.tracebacks import tracebacks_for

SIGNATURE_HEADER = "X-Distcron-Signature"


class NotSent(Exception):
    """The message was not delivered to everyone, or the result is unknown.

    ``accepted_by`` lists the addresses that did receive it. ``retry_after_seconds`` is the delay
    that the service asked for, or 0.
    """

    def __init__(
        self, *args: object, accepted_by: Sequence[str] = (), retry_after_seconds: float = 0.0
    ) -> None:
        super().__init__(*args)
        self.accepted_by = accepted_by
        self.retry_after_seconds = retry_after_seconds


def send(recipient: str, message: Message, config: Config, *, skip: Collection[str] = ()) -> str:
    """Send ``message`` to a channel or an email address, except to the addresses in ``skip``.

    Return a webhook's response, or "" for email. Raise NotSent on failure. Each network
    operation times out after 10 s.
    """
    channel = config.channels.get(recipient)
    if channel is None and "@" not in recipient:
        raise NotSent(_("Channel %r is not in NOTIFY_CHANNELS.") % recipient)
    if channel is not None and channel.webhook:
        responses = [_post(channel, payload) for payload in payloads(channel, message)]
        return responses[-1]
    addresses = dict.fromkeys(channel.addresses if channel else (recipient,))
    _mail([each for each in addresses if each not in skip], message)
    return ""


def signature(secret: str, body: bytes, seconds: int) -> str:
    """Return the value of the signature header. ``seconds`` is a Unix timestamp.

    >>> signature("secret", b"{}", 0)[:16]
    't=0,v1=4bbe8d39d'
    """
    signed = hmac.new(secret.encode(), b"%d." % seconds + body, hashlib.sha256)
    return f"t={seconds},v1={signed.hexdigest()}"


def _mail(addresses: Sequence[str], message: Message) -> None:
    """Send one email per address: Django hides a refusal if another recipient is accepted."""
    accepted: list[str] = []
    errors: list[str] = []
    for address in addresses:
        try:
            _mail_one(address, message)
        except Exception as error:  # noqa: BLE001 - each email backend has its own exceptions
            errors.append(_describe_error(error))
        else:
            accepted.append(address)
    if errors:
        raise NotSent(http.printable(", ".join(dict.fromkeys(errors))), accepted_by=accepted)


def _mail_one(address: str, message: Message) -> None:
    # The Message-ID is stable across retries, so that a mailbox can hide a duplicate.
    suffix = hashlib.sha256(address.encode()).hexdigest()[:8]
    headers = {
        "Message-ID": f"<{message.id}.{suffix}@distcron>",
        "Auto-Submitted": "auto-generated",
    }
    body = "\n\n".join([message.text, *tracebacks_for(address, message.events)])
    email = mail.EmailMessage(subject=message.subject, body=body, to=[address], headers=headers)
    with connection_released():
        count = _mailer().send_messages([email])
    if count == 0:
        raise NotSent(_("The email backend did not send the message to %s.") % address)


def _mailer() -> Any:
    """Return the project's email backend, adding a timeout if it has none."""
    # Django 6.1 adds ``mailers`` and deprecates get_connection().
    mailers = getattr(mail, "mailers", None)
    mailer = cast(Any, mail.get_connection() if mailers is None else mailers.default)
    if getattr(mailer, "timeout", 0) is None:
        mailer.timeout = http.TIMEOUT_SECONDS
    return mailer


def _post(channel: Channel, payload: dict[str, Any]) -> str:
    body = json.dumps(payload, ensure_ascii=False).encode(errors="replace")
    headers = {"Content-Type": "application/json; charset=utf-8"}
    if channel.secret:
        now = int(utc_now().timestamp())
        headers[SIGNATURE_HEADER] = signature(channel.secret, body, now)
    url = channel.webhook
    if channel.format == "discord":
        # Without wait=true, Discord reports success before it has accepted the message.
        url = http.extend_url(url, wait="true")
    secrets = (channel.secret, channel.routing_key)
    with connection_released():
        response = http.post(url, body, headers=headers, secrets=secrets)
    if not response.is_success:
        raise NotSent(response.summary, retry_after_seconds=response.retry_after_seconds)
    return response.summary


def _describe_error(error: Exception) -> str:
    """Return the SMTP server's reply, or the connection error."""
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        replies = error.recipients.items()
        return ", ".join(f"{address}: {_smtp_reply(*reply)}" for address, reply in replies)
    if isinstance(error, smtplib.SMTPResponseException):
        return _smtp_reply(error.smtp_code, error.smtp_error)
    return str(getattr(error, "reason", "") or error) or type(error).__name__


def _smtp_reply(code: int, text: bytes | str) -> str:
    return f"{code} {text.decode(errors='replace') if isinstance(text, bytes) else text}"
