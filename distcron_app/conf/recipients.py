"""Parse and validate a schedule's notification recipients and events."""

import difflib

from django.utils.translation import gettext as _

from distcron_app.conf import EVENTS, NOBODY, Config, is_email_address


def resolve_recipients(text: str, config: Config) -> tuple[str, ...]:
    """Return the channels and email addresses in ``text``, or the default recipients.

    Addresses already covered by one of the channels are omitted to avoid duplicates. The default
    recipients take the place of a channel that is no longer configured.

    >>> resolve_recipients("siti@example.com, budi@example.com", Config())
    ('siti@example.com', 'budi@example.com')
    """
    given = _split(text)
    is_gone = any(not (name == NOBODY or "@" in name or name in config.channels) for name in given)
    names = dict.fromkeys([*given, *config.notify] if is_gone or not given else given)
    channels = [config.channels[name] for name in names if name in config.channels]
    covered = {address.lower() for channel in channels for address in channel.addresses}
    return tuple(
        name
        for name in names
        if name in config.channels or ("@" in name and name.lower() not in covered)
    )


def recipients_problem(text: str, config: Config) -> str:
    """Return a validation message for a list of recipients, or "" if it is valid."""
    words = _split(text)
    if NOBODY in words and len(words) > 1:
        return _("“nobody” cannot be combined with other recipients.")
    for word in words:
        if word == NOBODY or word in config.channels or is_email_address(word):
            continue
        nearest = difflib.get_close_matches(word, config.channels, n=1, cutoff=0.5)
        if nearest:
            message = _("%(word)r is not an email address or a channel. Did you mean %(nearest)r?")
            return message % {"word": word, "nearest": nearest[0]}
        message = _(
            "%(word)r is not a valid recipient. Enter an email address or a channel from "
            "NOTIFY_CHANNELS (%(channels)s)."
        )
        return message % {"word": word, "channels": ", ".join(config.channels) or _("none")}
    return ""


def resolve_events(text: str, config: Config) -> tuple[str, ...]:
    """Return the events in ``text``, or the default events."""
    return tuple(_split(text)) or config.notify_on


def events_problem(text: str) -> str:
    """Return a validation message for a list of events, or "" if it is valid."""
    for word in _split(text):
        if word not in EVENTS:
            message = _("%(word)r is not a valid event. Choose from %(allowed)s.")
            return message % {"word": word, "allowed": ", ".join(EVENTS)}
    if "recovered" in _split(text) and not {"failed", "lost"}.intersection(_split(text)):
        return _(
            "Recovery notifications follow a “failed” or “lost” alert. Select one of those too."
        )
    return ""


def _split(text: str) -> list[str]:
    return text.replace(",", " ").split()
