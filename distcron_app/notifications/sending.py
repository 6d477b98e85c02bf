"""Send a message through Django's email backend, or to a webhook in the format that it expects.

Webhook URLs are secrets and never appear in errors or logs.
"""

import hashlib
import hmac
import json
import smtplib
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

from django.conf import settings
from django.core import mail
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.conf import Channel, Config
from distcron_app.conf.email_backend import class_paths, sender
from distcron_app.database.persistent_connection import connection_released
from distcron_app.notifications import chat, http
from distcron_app.notifications.messages import Message
from distcron_app.notifications.tracebacks import tracebacks_for

SIGNATURE_HEADER = "X-Distcron-Signature"
type _Payloads = Iterator[dict[str, Any]]

_DISCORD_LIMIT = 2000
_DISCORD_SUPPRESS_EMBEDS = 1 << 2
_TELEGRAM_LIMIT = 4096
# Keeps a card below Teams' 28 KB even at three bytes per character.
_TEAMS_LIMIT = 6000
_PAGERDUTY_SUMMARY_BYTES = 1024
_RECOVERIES = (
    "recovered",
    "node_recovered",
    "restart_recovered",
    "worker_recovered",
    "origin_recovered",
)
_PAGERDUTY_SEVERITIES = {"late": "warning", "test": "info"}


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


class _Refused(Exception):
    """The email backend reported that it did not send an email, but raised no error."""


def send(recipient: str, message: Message, config: Config, *, skip: Collection[str] = ()) -> str:
    """Send ``message`` to a channel or an email address, except to the addresses in ``skip``.

    Return a webhook's response, or "" for email. Raise NotSent on failure. Each network
    operation times out after 10 s.
    """
    channel = config.channels.get(recipient)
    if channel is None and "@" not in recipient:
        raise NotSent(_("Channel %r is not in NOTIFY_CHANNELS.") % recipient)
    if channel is not None and channel.webhook:
        payloads = _FORMATS[channel.format](channel, message)
        responses = [_post(channel, payload) for payload in payloads]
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
    try:
        _submit(mail.EmailMessage(message.subject, body, sender(), [address], headers=headers))
    except Exception as error:
        if not _is_refusal(error):
            raise
        # Some providers, such as Mailjet, refuse these headers, and each words that differently.
        _submit(mail.EmailMessage(message.subject, body, sender(), [address]))


def _submit(email: mail.EmailMessage) -> None:
    with connection_released():
        mailer = _mailer()
        count = mailer.send_messages([email])
    not_sent = _("The email backend did not send the message to %s.") % email.to[0]
    # Anymail counts an email as sent even if Mailjet has refused it.
    status: Any = getattr(email, "anymail_status", None)
    if getattr(status, "status", None) == {"failed"}:
        raise _Refused(f"{not_sent} {getattr(status.esp_response, 'text', '')[:500]}")
    if count != 0:
        return
    # django-post-office returns 0 for a queued email, unless it sends at once. From any other
    # backend, 0 is a failure but no refusal: the email may be queued, or may have timed out.
    is_post_office = "post_office.backends.EmailBackend" in class_paths(type(mailer))
    if not is_post_office or getattr(settings, "POST_OFFICE", {}).get("DEFAULT_PRIORITY") == "now":
        raise NotSent(not_sent)


def _is_refusal(error: Exception) -> bool:
    """Return whether the email was certainly not sent, and its headers may be the reason.

    After a timeout, a lost connection or an HTTP server error, the email may still arrive.
    """
    if isinstance(error, smtplib.SMTPDataError):
        return error.smtp_code >= 500
    response = getattr(error, "response", None)
    if isinstance(response, dict):  # boto3, for Amazon SES
        statuses = [response.get("ResponseMetadata", {}).get("HTTPStatusCode")]
    else:
        statuses = [getattr(error, name, None) for name in ("status_code", "status", "code")]
        statuses.append(getattr(response, "status_code", None))
    return (
        isinstance(error, _Refused | NotImplementedError)
        or "anymail.exceptions.AnymailUnsupportedFeature" in class_paths(type(error))
        or any(status in (400, 422) for status in statuses)
    )


def _mailer() -> Any:
    """Return the project's email backend, adding a timeout if it has none."""
    mailer: Any = mail.mailers.default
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


def _generic(channel: Channel, message: Message) -> _Payloads:
    yield {"id": message.id, "text": message.chat, "events": message.events}


def _slack(channel: Channel, message: Message) -> _Payloads:
    yield {"text": message.chat}


def _discord(channel: Channel, message: Message) -> _Payloads:
    yield {
        "content": "\n".join(_digest(message, chat.as_markdown, _DISCORD_LIMIT)),
        "allowed_mentions": {"parse": []},
        "flags": _DISCORD_SUPPRESS_EMBEDS,
    }


def _telegram(channel: Channel, message: Message) -> _Payloads:
    yield {
        "chat_id": channel.chat_id,
        "text": "\n".join(_digest(message, chat.as_html, _TELEGRAM_LIMIT)),
        "parse_mode": "HTML",
        "link_preview_options": {"is_disabled": True},
    }


def _teams(channel: Channel, message: Message) -> _Payloads:
    card: dict[str, Any] = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        # Use TextRun elements, which unlike a TextBlock are not rendered as Markdown.
        "body": [
            {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text}]}
            for text in _digest(message, chat.as_text, _TEAMS_LIMIT)
        ],
    }
    if url := message.lines[0].url if len(message.lines) == 1 else message.more_url:
        card["actions"] = [{"type": "Action.OpenUrl", "title": "distcron", "url": url}]
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None}
    yield {"type": "message", "attachments": [{**attachment, "content": card}]}


def _pagerduty(channel: Channel, message: Message) -> _Payloads:
    """Yield Events API v2 requests. A test message opens an alert and resolves it at once."""
    for event, line in zip(message.events, message.lines, strict=True):
        alert = {"routing_key": channel.routing_key, "dedup_key": event.get("alert", message.id)}
        if event["event"] not in _RECOVERIES:
            summary = f"[{message.source}] {chat.as_text(line)}".encode(errors="replace")
            details = {
                "summary": summary[:_PAGERDUTY_SUMMARY_BYTES].decode(errors="ignore"),
                "source": message.source,
                "severity": _PAGERDUTY_SEVERITIES.get(event["event"], "error"),
                "class": event["event"],
                "custom_details": event,
            }
            links = [{"href": url} for url in (line.url, event.get("runbook")) if url]
            yield {**alert, "event_action": "trigger", "payload": details, "links": links}
        if event["event"] in (*_RECOVERIES, "test"):
            yield {**alert, "event_action": "resolve"}


def _digest(message: Message, render: Callable[[chat.ChatLine], str], limit: int) -> list[str]:
    return chat.digest(message.lines, render, limit=limit, more_url=message.more_url)


# Each yields the body of every request that delivers a message, in order.
_FORMATS = {
    "facts": _generic,
    "chat": _slack,
    "discord": _discord,
    "telegram": _telegram,
    "teams": _teams,
    "pagerduty": _pagerduty,
}
