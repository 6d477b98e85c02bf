"""Translate a schedule's stored state reason into the active language.

Reasons are stored as text in the writer's language. The common built-in ones are recognized and
translated again; any other text is returned unchanged.
"""

import functools
import re
from collections.abc import Mapping

from django.utils import translation
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.models import Schedule

_LANGUAGES = ("en", "id")
_PLACEHOLDER = re.compile(r"%(?:\((?P<name>\w+)\))?[srd]")
_ESCAPED_PLACEHOLDER = re.compile(r"%(?:\\\((?P<name>\w+)\\\))?(?P<kind>[srd])")
# Text stored by earlier releases. When rewording a message, add its old text here.
_RELEASED_MESSAGES = (
    ("finished", "No instant of the timetable is left."),
    ("misspelled_job", "Pekerjaan %(name)r: tidak terdaftar. Maksud Anda %(nearest)s?"),
    ("unknown_job", "Pekerjaan %(name)r: tidak terdaftar."),
    ("finished", "Tidak ada lagi waktu yang tersisa menurut aturan waktu."),
    ("new", "Baru. Lanjutkan untuk memulainya."),
    ("copy", "Salinan dari “%s”. Ubah dulu, lalu lanjutkan."),
    ("removed_from_code", "Tidak lagi didefinisikan dalam kode program (sebelumnya %s)"),
    ("auto_paused", "Dijeda setelah %(count)d kegagalan berturut-turut. Yang terakhir: %(error)s"),
)


def translate_reason(reason: str) -> str:
    """Return a built-in reason in the active language, and any other reason unchanged."""
    for key, pattern in _patterns():
        if match := pattern.fullmatch(reason):
            return _render(key, match.groupdict())
    return reason


def _render(key: str, values: Mapping[str, str]) -> str:
    message = _messages(int(values.get("count", 1)))[key]
    return _PLACEHOLDER.sub(lambda match: values[match["name"] or "value"], message)


def _messages(count: int) -> dict[str, str]:
    """Return the built-in reasons. Each must equal the message in the code that stores it."""
    return {
        "misspelled_job": _("Job %(name)r: not registered. Did you mean %(nearest)s?"),
        "unknown_job": _("Job %(name)r: not registered."),
        "finished": str(Schedule.EXHAUSTED_REASON),
        "new": _("New. Resume it to begin."),
        "copy": _("A copy of “%s”. Change it, then resume it."),
        "removed_from_code": _("No longer defined in code (was %s)"),
        "rejected": _("The database rejected a write for this schedule: %s"),
        "auto_paused": ngettext(
            "Paused after %(count)d failure. The last one: %(error)s",
            "Paused after %(count)d failures in a row. The last one: %(error)s",
            count,
        ),
    }


@functools.cache
def _patterns() -> list[tuple[str, re.Pattern[str]]]:
    messages = list(_RELEASED_MESSAGES)
    for language in _LANGUAGES:
        with translation.override(language):
            messages += [*_messages(1).items(), *_messages(2).items()]
    return [(key, _compile(message)) for key, message in dict.fromkeys(messages)]


def _compile(message: str) -> re.Pattern[str]:
    def group(placeholder: re.Match[str]) -> str:
        content = r"\d+" if placeholder["kind"] == "d" else ".+"
        return f"(?P<{placeholder['name'] or 'value'}>{content})"

    return re.compile(_ESCAPED_PLACEHOLDER.sub(group, re.escape(message)), re.DOTALL)
