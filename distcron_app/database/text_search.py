"""A substring condition that ignores case in the same way on every database."""

from __future__ import annotations

import functools
import operator
import re

from django.db.models import Q


def contains(text: str, *columns: str) -> Q:
    """Return the condition that one of the columns contains ``text``, in any case."""
    lookup = "icontains"
    if any(not char.isascii() and char.lower() != char.upper() for char in text):
        # Use a regular expression that lists each letter's cases. SQLite, and PostgreSQL in the C
        # locale, ignore the case of ASCII letters only.
        cases = (sorted({char, char.lower(), char.upper()}) for char in text)
        lookup, text = "iregex", "".join(f"(?:{'|'.join(map(re.escape, case))})" for case in cases)
    return functools.reduce(operator.or_, (Q((f"{column}__{lookup}", text)) for column in columns))
