"""Chat markup in which schedule names and errors stay plain text."""

import dataclasses
import html
import re
from collections.abc import Callable, Sequence

from django.conf import settings
from django.utils.translation import ngettext

from distcron_app.text.language import in_own_language

_MAX_LINES = 50
_MAX_CAUSE_LENGTH = 500
# Words that no chat service turns into a mention, link, emoji or formatting.
_HARMLESS = re.compile(r"[^\W_]+([ -][^\W_]+)*")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ChatLine:
    """One line of a chat message: a single event, or an outage that affects many schedules.

    ``template`` is the headline, with a placeholder for ``name``. For an outage, ``examples`` has
    the names of some of its schedules.
    """

    template: str
    name: str = ""
    cause: str = ""
    url: str = ""
    examples: Sequence[str] = ()


def as_text(line: ChatLine) -> str:
    """Return the line for a service that interprets no markup."""
    return _render(line, str, line.url)


def as_markdown(line: ChatLine) -> str:
    """Return the line for Discord. Mentions and links are not parsed inside a code span."""
    return _render(line, _code_span, line.url)


def as_slack(line: ChatLine) -> str:
    """Return the line for Slack and Mattermost, which also parse ``<…>`` in code spans."""
    return _render(line, lambda text: _code_span(_escape(text)), line.url)


def as_html(line: ChatLine) -> str:
    """Return the line for Telegram, which detects mentions and commands outside ``<code>``."""
    return _render(line, lambda text: f"<code>{_escape(text)}</code>", _escape(line.url))


def digest(
    lines: Sequence[ChatLine], render: Callable[[ChatLine], str], *, limit: int, more_url: str
) -> list[str]:
    """Render the lines that fit into ``limit`` UTF-16 code units, and count the rest."""
    shown = [render(line) for line in lines[:_MAX_LINES]]
    while True:
        result = shown + _remainder(len(lines) - len(shown), more_url)
        if len(shown) <= 1 or len("\n".join(result).encode("utf-16-le", "replace")) <= 2 * limit:
            return result
        shown.pop()


def _remainder(count: int, url: str) -> list[str]:
    if not count:
        return []
    with in_own_language(settings.LANGUAGE_CODE):
        text = ngettext("And %d more.", "And %d more.", count) % count
    return [f"{text} {url}".rstrip()]


def _render(line: ChatLine, quote: Callable[[str], str], url: str) -> str:
    name, *examples = (
        each if _HARMLESS.fullmatch(each) else quote(each) for each in (line.name, *line.examples)
    )
    some = ", ".join([*examples, "…"]) if examples else ""
    cause = line.cause and quote(line.cause[:_MAX_CAUSE_LENGTH])
    return " · ".join(filter(None, (line.template % {"name": name}, cause, some, url)))


def _code_span(text: str) -> str:
    return "`" + text.replace("`", "'") + "`"


def _escape(text: str) -> str:
    return html.escape(text, quote=False)
