"""Decoding of files and clean-up of typed values."""

from datetime import date, time
from decimal import Decimal

from django.utils.translation import gettext as _

from distcron_app.timetable.typography import plain_text

MAX_VALUE_LENGTH = 100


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
    """Decode a UTF-8 file and convert its line endings to LF.

    Raise ValueError for any other data. The message names the line; the caller adds the file.
    """
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise _not_utf8(error.object, error.start) from None
    # UTF-16 without a byte order mark can be valid UTF-8, with a NUL beside each ASCII character.
    if "\0" in text:
        raise _not_utf8(data, data.index(0))
    return text.rstrip("\x1a").replace("\r\n", "\n").replace("\r", "\n")


def _not_utf8(data: bytes, position: int) -> ValueError:
    line = len(data[: position + 1].splitlines())
    return ValueError(_("Line %d is not UTF-8 text. Open the file and save it as UTF-8.") % line)
