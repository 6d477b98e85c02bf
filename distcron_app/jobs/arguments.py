"""Parse job arguments, and check that they are JSON within the size and nesting limits."""

import contextlib
import dataclasses
import json
import math
from collections.abc import Iterator, Sequence
from typing import Any

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.database.exact_json import UNSTORABLE, json_size
from distcron_app.jobs.conversion import short_repr
from distcron_app.jobs.secrets.masking import masked_data

SIZE_LIMIT_BYTES = 16_384
DEPTH_LIMIT = 10

_SHOWN_KEY_LENGTH = 60


class DuplicateKey(ValueError):
    """A JSON object has ``key`` twice."""

    def __init__(self, key: str) -> None:
        self.key = key if len(key) <= _SHOWN_KEY_LENGTH else f"{key[:_SHOWN_KEY_LENGTH]}…"
        super().__init__(_("must not contain the key %r twice.") % self.key)


def parse_json(text: str) -> Any:
    """Parse the JSON text of arguments, in linear time. Check the result with ``json_problem``.

    Raise JSONDecodeError, DuplicateKey, RecursionError, or ValueError if the text is too large.
    """
    if has_too_many_values(text):
        raise ValueError(too_large_message())
    return json.loads(text, object_pairs_hook=_unique_pairs)


def has_too_many_values(text: str) -> bool:
    """Return whether the JSON punctuation in a text is alone enough to exceed the size limit.

    The text's length cannot be used, because the limit applies to JSON without indentation and
    escapes.
    """
    return sum(map(text.count, ",:]}")) > SIZE_LIMIT_BYTES


def _unique_pairs(pairs: Sequence[tuple[str, Any]]) -> dict[str, Any]:
    unique: dict[str, Any] = {}
    for key, value in pairs:
        if key in unique:
            raise DuplicateKey(key)
        unique[key] = value
    return unique


def json_problem(arguments: object) -> str:
    """Return why ``arguments`` cannot be stored as a JSON object, or "".

    The limits are 16 KB of compact UTF-8 and 10 levels. Keys must be strings. NaN, Infinity, NUL
    and lone surrogates are rejected.
    """
    if not isinstance(arguments, dict):
        shown: str = masked_data(short_repr(arguments), {})
        return _('must be a JSON object such as {"size": 5}, got %s.') % shown
    if not arguments:
        return ""
    for visited, (value, depth) in enumerate(_walk(arguments)):
        if depth > DEPTH_LIMIT:
            return _("must be nested at most %s levels deep.") % DEPTH_LIMIT
        # Each value takes at least a byte, so too many values mean that the JSON is too large. Stop
        # early, because shared references can make a small object very slow to walk.
        length = len(value) if isinstance(value, dict | list) else 0
        if max(visited, length) > SIZE_LIMIT_BYTES:
            return too_large_message()
        if problem := _scalar_problem(value):
            return problem
    # json.dumps() refuses an integer of more than 4,300 digits. Treat it as too large.
    with contextlib.suppress(ValueError):
        if json_size(arguments) <= SIZE_LIMIT_BYTES:
            return ""
    return too_large_message()


def is_too_deep(arguments: object) -> bool:
    """Return whether a JSON value is nested beyond the limit."""
    return any(depth > DEPTH_LIMIT for _value, depth in _walk(arguments))


def _walk(root: object) -> Iterator[tuple[object, int]]:
    """Yield every key and value with its nesting depth."""
    pending: list[tuple[object, int]] = [(root, 0)]
    while pending:
        value, depth = pending.pop()
        inner_depth = depth + isinstance(value, dict | list)
        yield value, inner_depth
        if inner_depth > DEPTH_LIMIT:
            continue
        if isinstance(value, dict):
            pending.extend((_Key(key), inner_depth) for key in value)
            pending.extend((item, inner_depth) for item in value.values())
        elif isinstance(value, list):
            pending.extend((item, inner_depth) for item in value)


@dataclasses.dataclass(frozen=True, slots=True)
class _Key:
    name: object


def _scalar_problem(value: object) -> str:
    if isinstance(value, _Key):
        if not isinstance(value.name, str):
            return _("must have string keys, got %s.") % short_repr(value.name)
        value = value.name
    if isinstance(value, str) and UNSTORABLE.search(value):
        return _("must not contain NUL or unpaired surrogates, got %s.") % short_repr(value)
    if isinstance(value, float) and not math.isfinite(value):
        return _("must not contain NaN or Infinity.")
    if value is None or isinstance(value, str | int | float | dict | list):
        return ""
    return _("must be JSON, got %(value)s (%(type)s).") % {
        "value": short_repr(value),
        "type": type(value).__name__,
    }


def too_large_message() -> str:
    """Return the error for arguments beyond the size limit."""
    return _("must be at most %s bytes of JSON.") % SIZE_LIMIT_BYTES


def json_error(error: json.JSONDecodeError) -> dict[str, Any]:
    """Return the translated message and the position of a JSON syntax error."""
    return {"problem": _(error.msg), "line": error.lineno, "column": error.colno}


# Mark the json module's most common messages for translation. Lazily, because the package may be
# imported before the settings are configured.
gettext_lazy("Expecting value")
gettext_lazy("Expecting property name enclosed in double quotes")
gettext_lazy("Expecting ':' delimiter")
gettext_lazy("Expecting ',' delimiter")
gettext_lazy("Extra data")
