"""Validation of notification channels (``NOTIFY_CHANNELS``) and events (``NOTIFY_ON``)."""

import dataclasses
import re
from collections.abc import Mapping
from typing import Any

from django.core.exceptions import ValidationError
from django.core.validators import validate_email
from django.utils.translation import gettext as _

from distcron_app.conf.suggestions import correct_typo
from distcron_app.conf.validators import clean_strings, clean_url
from distcron_app.errors import ConfigurationError

# Notification events, in the order in which forms show them.
EVENTS = ("failed", "lost", "late", "paused", "recovered")
# Special recipient that disables notifications.
NOBODY = "nobody"
_CHANNEL_NAME = re.compile(r"[a-z][a-z0-9_-]{0,49}")
# A fast check for ordinary addresses, which accepts a subset of what Django does. Compiling
# Django's own patterns would add 50 ms to the start of every process.
_PLAIN_ADDRESS = re.compile(
    r"(?=.{,254}$)[\w+-]+(\.[\w+-]+)*@([a-z0-9]([a-z0-9-]{,61}[a-z0-9])?\.)+[a-z]{2,63}", re.ASCII
)
_WEBHOOK_KEYS = ("webhook", "format", "secret", "routing_key", "chat_id")
_WEBHOOK_FORMATS = ("facts", "chat", "discord", "pagerduty", "teams", "telegram")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Channel:
    """A notification channel: email to ``addresses``, or a POST to ``webhook``.

    The webhook URL is a credential and must never be displayed.
    """

    name: str
    addresses: tuple[str, ...] = ()
    webhook: str = dataclasses.field(default="", repr=False)
    # "facts" is JSON for programs, "chat" is for Slack and Mattermost; the others name a service.
    format: str = "facts"
    # Key for signing the payload, so that the receiver can verify it.
    secret: str = dataclasses.field(default="", repr=False)
    # PagerDuty's integration key.
    routing_key: str = dataclasses.field(default="", repr=False)
    # The Telegram chat: its number, or "@name".
    chat_id: str = ""

    @property
    def is_for_programs(self) -> bool:
        """Return whether the receiver needs every event, rather than a summary to read."""
        return bool(self.webhook) and self.format in ("facts", "pagerduty")


def clean_channels(key: str, value: Any) -> tuple[Channel, ...]:
    if not isinstance(value, Mapping):
        raise ConfigurationError(
            key,
            # Do not show the value, which may contain a webhook URL.
            _("must be a dict that maps channel names to dicts, got %s.") % type(value).__name__,
            _('Example: {"ops": {"mail": ["ops@example.com"]}}.'),
        )
    return tuple(_clean_channel(key, name, value[name]) for name in value)


def _clean_channel(key: str, name: object, options: Any) -> Channel:
    if not isinstance(name, str) or not _CHANNEL_NAME.fullmatch(name) or name == NOBODY:
        raise ConfigurationError(
            key,
            _("%r is not a valid channel name.") % (name,),
            _(
                "Use up to 50 lowercase letters, digits, '-' and '_', starting with a letter. "
                "“nobody” is reserved."
            ),
        )
    path = f"{key}.{name}"
    if not isinstance(options, Mapping) or ("mail" in options) == ("webhook" in options):
        raise ConfigurationError(
            path,
            _("must be a dict with either “mail” or “webhook”."),
            _('Example: {"mail": ["ops@example.com"]} or {"webhook": "https://…"}.'),
        )
    known = ("mail",) if "mail" in options else _WEBHOOK_KEYS
    for option in options:
        if option not in known:
            nearest = correct_typo(str(option).lower(), known)
            all_known = _("Valid options: %s.") % ", ".join(known)
            fix = _("Did you mean %r?") % nearest if nearest else all_known
            raise ConfigurationError(path, _("%r is not a known option.") % option, fix)
    if "mail" in options:
        return Channel(name=name, addresses=_clean_addresses(path, options["mail"]))
    return _clean_webhook(path, name, options)


def _clean_webhook(path: str, name: str, options: Mapping[str, Any]) -> Channel:
    payload_format, secret = options.get("format", "facts"), options.get("secret", "")
    if payload_format not in _WEBHOOK_FORMATS:
        allowed = _("Choose one of %s.") % ", ".join(_WEBHOOK_FORMATS)
        raise ConfigurationError(
            f"{path}.format", _("%r is not a valid value.") % (payload_format,), allowed
        )
    if not isinstance(secret, str):
        raise ConfigurationError(f"{path}.secret", _("must be a string."), "")
    url = clean_url(f"{path}.webhook", options["webhook"], is_secret=True)
    return Channel(
        name=name,
        webhook=url,
        format=payload_format,
        secret=secret,
        routing_key=_service_option(path, options, "routing_key", "pagerduty"),
        chat_id=_service_option(path, options, "chat_id", "telegram"),
    )


def _service_option(path: str, options: Mapping[str, Any], option: str, service: str) -> str:
    """Return the value of ``option``, which only the webhook format ``service`` takes.

    Raise ConfigurationError if that format lacks the option, or if another format has it.
    """
    value = options.get(option)
    if options.get("format") != service:
        if option in options:
            problem = _("is only used with the format %r.") % service
            raise ConfigurationError(f"{path}.{option}", problem, _("Set the format or remove it."))
        return ""
    if isinstance(value, bool) or not isinstance(value, str | int) or not str(value).strip():
        problem = _("is required for the format %r.") % service
        raise ConfigurationError(f"{path}.{option}", problem, _("Set it to a non-empty string."))
    return str(value).strip()


def _clean_addresses(key: str, value: Any) -> tuple[str, ...]:
    addresses = clean_strings(key, [value] if isinstance(value, str) else value)
    invalid = [address for address in addresses if not is_email_address(address)]
    if invalid or not addresses:
        problem = (
            _("%r is not a valid email address.") % invalid[0]
            if invalid
            else _("has no email addresses.")
        )
        raise ConfigurationError(key, problem, _('Example: ["ops@example.com"].'))
    return addresses


def is_email_address(text: str) -> bool:
    if _PLAIN_ADDRESS.fullmatch(text):
        return True
    try:
        validate_email(text)
    except ValidationError:
        return False
    return True


def clean_events(key: str, value: Any) -> tuple[str, ...]:
    events = clean_strings(key, value)
    unknown = [event for event in events if event not in EVENTS]
    if unknown:
        allowed = _("Choose from %s.") % ", ".join(EVENTS)
        raise ConfigurationError(key, _("%r is not a valid value.") % unknown[0], allowed)
    return events
