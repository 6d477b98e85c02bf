"""Convert a job's return value to masked JSON of a limited size."""

from __future__ import annotations

import json
import reprlib
from collections.abc import Callable
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.database.exact_json import json_size
from distcron_app.jobs.output.capture import clean_text

# The maximum size of a stored result. A larger or non-JSON result is stored as its truncated repr.
RESULT_LIMIT_BYTES = 65_536
RESULT_REPR_LENGTH = 500
_SHORT = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = RESULT_REPR_LENGTH
# A noncharacter marks what is left out, because "..." could be a part of the result.
_SHORT.fillvalue = "\uffff" * 3


def storable_result(
    result: object, mask: Callable[[str], str], *, on_cut: Callable[[str], None]
) -> Any:
    """Return the value to store. ``on_cut`` receives a note if that is not the whole result."""
    if result is None:
        return None
    try:
        size = json_size(result)
        if size <= RESULT_LIMIT_BYTES:
            return cleaned(json.loads(json.dumps(result, allow_nan=False)), mask)
    except (TypeError, ValueError, RecursionError, MemoryError):
        size = 0
    short = _short_repr(result)
    if size:
        note = _("The result was cut: it has %(size)d bytes of JSON, and the limit is %(limit)d.")
        on_cut(note % {"size": size, "limit": RESULT_LIMIT_BYTES})
    elif "\uffff" in short or len(short) == RESULT_REPR_LENGTH:
        on_cut(_("The result was cut, because it is not JSON serializable."))
    return {"repr": cleaned(short.replace("\uffff", "."), mask)}


def is_kept_exactly(value: Any, stored: Any) -> bool:
    """Return whether every database returns ``value`` if its ``storable_result()`` is stored.

    Databases round numbers, reorder keys and refuse some characters, so only simple values count.
    """
    if isinstance(value, str):
        return value.isascii() and value == stored
    return value is None or (isinstance(value, int) and abs(value) < 2**53)


def cleaned(value: Any, mask: Callable[[str], str]) -> Any:
    if isinstance(value, str):
        return clean_text(mask(value))
    if isinstance(value, list):
        return [cleaned(item, mask) for item in value]
    if isinstance(value, dict):
        return {cleaned(key, mask): cleaned(item, mask) for key, item in value.items()}
    return value


def _short_repr(value: object) -> str:
    try:
        return _SHORT.repr(value)[:RESULT_REPR_LENGTH]
    except Exception:  # noqa: BLE001 - __repr__ of a foreign value
        return f"<{type(value).__name__}>"
