"""Decoding of files and clean-up of typed values."""

from __future__ import annotations

import codecs
from datetime import date, time
from decimal import Decimal

from django.utils.translation import gettext as _

from distcron_app.timetable.typography import plain_text

MAX_VALUE_LENGTH = 100

# UTF-32 comes first because its little-endian mark starts with that of UTF-16.
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def clean_value(value: object) -> str:
    """Return a scalar as trimmed text.

    Raise ValueError if the value is empty, too long or not a scalar.
    """
    if not isinstance(value, str | int | float | Decimal | date | time | None):
        raise ValueError(_("Enter a single value, not a %s.") % type(value).__name__)
    text = "" if value is None else str(value).strip()
    if len(text) > MAX_VALUE_LENGTH:
        raise ValueError(_("The value is longer than %d characters.") % MAX_VALUE_LENGTH)
    if not (text := plain_text(text)):
        raise ValueError(_("The value is empty."))
    return text


def decode_text(data: bytes) -> str:
    """Decode a UTF-8, UTF-16, UTF-32 or Windows-1252 file and convert its line endings to LF.

    Raise ValueError for binary data.
    """
    problem = _("The file is not a text file. Save it as plain text in UTF-8.")
    encoding = wide_encoding(data)
    try:
        text = data.decode(encoding or "utf-8")
    except UnicodeDecodeError:
        if encoding:
            raise ValueError(problem) from None
        # Decode line by line, so that one legacy byte does not garble the rest of a UTF-8 file.
        lines = data.removeprefix(codecs.BOM_UTF8).splitlines(keepends=True)
        text = "".join(map(_decode_line, lines))
    if "\0" in text:
        raise ValueError(problem)
    return text.lstrip("\ufeff").rstrip("\x1a").replace("\r\n", "\n").replace("\r", "\n")


def encoding_warnings(data: bytes) -> list[str]:
    """Return a warning if ``decode_text`` has to guess the encoding."""
    try:
        data.decode(wide_encoding(data) or "utf-8")
    except UnicodeDecodeError:
        guess = _("Some lines are not UTF-8 and were read as Windows-1252.")
        return [guess + " " + _("If the text is garbled, save the file as UTF-8.")]
    return []


def wide_encoding(data: bytes) -> str | None:
    """Return the codec of UTF-16 or UTF-32 data, or None."""
    for mark, encoding in _BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return encoding
    even, odd = data[0:8:2], data[1:8:2]
    if odd and all(even) and not any(odd):
        return "utf-16-le"
    if odd and all(odd) and not any(even):
        return "utf-16-be"
    return None


def _decode_line(line: bytes) -> str:
    try:
        return line.decode("utf-8")
    except UnicodeDecodeError:
        return line.decode("cp1252", errors="replace")
