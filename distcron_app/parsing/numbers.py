"""Numbers with a decimal point or a decimal comma, and yes/no values."""

import re
from decimal import Decimal

from django.utils.translation import gettext as _

from distcron_app.parsing.text import clean_value

_PLAIN = re.compile(r"[+-]?(?:\d+[.,]?\d*|[.,]\d+)(?:[eE][+-]?\d{1,2})?", re.ASCII)
_AMBIGUOUS = re.compile(r"([+-]?[1-9]\d{0,2})([.,])(\d{3})", re.ASCII)
_GROUPED = re.compile(r"[+-]?[1-9]\d{0,2}([., _'])\d{3}(?:\1\d{3})*(?:(?!\1)[.,]\d+)?", re.ASCII)
_TRUE = frozenset({"true", "t", "yes", "y", "on", "1", "ya", "benar"})
_FALSE = frozenset({"false", "f", "no", "n", "off", "0", "tidak", "salah"})


class AmbiguousNumber(ValueError):
    """A number whose separator can mark thousands or decimals."""


def parse_number(value: object, *, point_is_decimal: bool = False) -> Decimal:
    """Return a finite number. Raise ValueError.

    ``3.600`` and ``3,600`` are refused, because English and Indonesian read them differently.
    Set ``point_is_decimal`` if the source defines the point as the decimal separator.

    >>> parse_number(" 1,5 "), parse_number("1.000.000")
    (Decimal('1.5'), Decimal('1000000'))
    """
    text = clean_value(value)
    ambiguous = _AMBIGUOUS.fullmatch(text) if isinstance(value, str) else None
    if ambiguous and not (point_is_decimal and ambiguous[2] == "."):
        whole, _separator, digits = ambiguous.groups()
        # Suggest both readings. Write the decimal one with fewer or more than three places, as in
        # 3.6 or 3.1250, because only exactly three digits are ambiguous.
        places = digits.rstrip("0") if digits.endswith("0") else f"{digits}0"
        raise AmbiguousNumber(
            _(
                "%(text)r is ambiguous: the separator can mark thousands or decimals. "
                "Write %(large)s or %(small)s."
            )
            % {"text": text, "large": whole + digits, "small": f"{whole}.{places}".rstrip(".")}
        )
    if _PLAIN.fullmatch(text):
        return Decimal(text.replace(",", "."))
    if grouped := _GROUPED.fullmatch(text):
        return Decimal(text.replace(grouped[1], "").replace(",", "."))
    raise ValueError(_("%r is not a number. Write digits, such as 15.") % text)


def parse_integer(value: object) -> int:
    """Return a whole number. Raise ValueError; a fraction is never rounded."""
    number = parse_number(value)
    if number != number.to_integral_value():
        raise ValueError(_("%r is not a whole number.") % clean_value(value))
    return int(number)


def parse_boolean(value: object) -> bool:
    """Return the value of true/false, yes/no, on/off, 1/0 or ya/tidak. Raise ValueError."""
    text = clean_value(value)
    if text.lower() not in _TRUE | _FALSE:
        raise ValueError(_("%r is not a yes/no value. Write true or false.") % text)
    return text.lower() in _TRUE
