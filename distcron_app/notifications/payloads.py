"""The JSON bodies that each webhook format expects."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from distcron_app.conf import Channel
from distcron_app.notifications import chat
from distcron_app.notifications.messages import Message

Payloads = Iterator[dict[str, Any]]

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


def payloads(channel: Channel, message: Message) -> Payloads:
    """Yield the body of each request that delivers ``message``, in order."""
    return _FORMATS[channel.format](channel, message)


def _generic(channel: Channel, message: Message) -> Payloads:
    yield {"id": message.id, "text": message.chat, "events": message.events}


def _slack(channel: Channel, message: Message) -> Payloads:
    yield {"text": message.chat}


def _discord(channel: Channel, message: Message) -> Payloads:
    yield {
        "content": "\n".join(_digest(message, chat.as_markdown, _DISCORD_LIMIT)),
        "allowed_mentions": {"parse": []},
        "flags": _DISCORD_SUPPRESS_EMBEDS,
    }


def _telegram(channel: Channel, message: Message) -> Payloads:
    yield {
        "chat_id": channel.chat_id,
        "text": "\n".join(_digest(message, chat.as_html, _TELEGRAM_LIMIT)),
        "parse_mode": "HTML",
        "link_preview_options": {"is_disabled": True},
    }


def _teams(channel: Channel, message: Message) -> Payloads:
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


def _pagerduty(channel: Channel, message: Message) -> Payloads:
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


_FORMATS = {
    "facts": _generic,
    "chat": _slack,
    "discord": _discord,
    "telegram": _telegram,
    "teams": _teams,
    "pagerduty": _pagerduty,
}
