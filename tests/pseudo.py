"""Pseudo-localization: replace the letters of each message and make it longer.

Any remaining plain text was never translated, and a layout that fits the longer words also fits
other languages.
"""

import re
from typing import Any

import pytest
from django.utils.translation import trans_real

from distcron_app.text import language

__all__ = ["OTHER", "use_pseudo_language"]

_PLAIN = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
OTHER = "αвςđεƒɢнιʝкłмησρφяšтυνωχψžΑВСĐЕФҐНІЈКŁМΝОРΦЯЅТЦЏЩΧΥŽ"
# Parts that must not be replaced: placeholders, tags, entities and date formats.
_KEPT = re.compile(r"%(?:\(\w+\))?[+0]?\d*(?:\.\d+)?[sdrgf]|\{\w*\}|<[^>]*>|&\w+;|https?://\S+")


def _replace_letters(text: str) -> str:
    """Return the message with its letters replaced."""
    found, end = [], 0
    table = str.maketrans(_PLAIN, OTHER)
    for kept in _KEPT.finditer(text):
        found += [_lengthen(text[end : kept.start()]).translate(table), kept[0]]
        end = kept.end()
    return "".join([*found, _lengthen(text[end:]).translate(table)])


def _lengthen(text: str) -> str:
    """Return the text with the end of each long word repeated, a third of the word.

    >>> _lengthen("Run it now: schedules")
    'Run it now: schedulesles'
    """
    return re.sub(r"[A-Za-z]{4,}", lambda word: word[0] + word[0][-(len(word[0]) // 3) :], text)


def use_pseudo_language(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pseudo-localize every catalogue, making long words a third longer."""

    def message(_self: Any, text: str) -> str:
        return _replace_letters(text.partition("\x04")[2] or text)

    def counted(self: Any, one: str, many: str, count: int) -> str:
        return message(self, one if count == 1 else many)

    monkeypatch.setattr(language, "_has_catalogue", lambda *_args: True)
    # Clear the cached translations.
    monkeypatch.setattr(trans_real.DjangoTranslation, "to_language", lambda _self: "eo")
    monkeypatch.setattr(trans_real.DjangoTranslation, "gettext", message)
    monkeypatch.setattr(trans_real.DjangoTranslation, "ngettext", counted)
