"""Store any JSON value in a JSON column without the database changing or refusing it.

PostgreSQL refuses NUL and lone surrogates and turns large floats into integers, MySQL rounds
numbers, and MariaDB limits nesting. Such a value is wrapped as JSON text. All other values are
stored as they are, so that queries and database tools can read them.
"""

import json
import math
import re
from decimal import Decimal
from typing import Any

# Lazy, because the job registry imports this module and must not load the database layer.
lazy from distcron_app.database.connection import connection

_WRAPPER = "distcron:json"
# PostgreSQL refuses NUL in text, and a lone surrogate has no UTF-8 form.
UNSTORABLE = re.compile("[\x00\ud800-\udfff]")
_MAX_DEPTH = 30
# Floats of this size or more are written with an exponent, and PostgreSQL returns them as integers.
_LARGE = 1e16


def pack(value: Any, *, rounds_floats: bool = False, as_text: bool = False) -> Any:
    """Return ``value``, or its JSON text in a wrapper object if a database might alter it.

    ``rounds_floats`` says that the database rounds floats, so any float needs the wrapper. With
    ``as_text``, the value is always wrapped, in ASCII.
    """
    is_plain = not as_text and _survives(value, 0, rounds_floats)
    return value if is_plain else {_WRAPPER: json.dumps(value)}


def unpack(stored: Any) -> Any:
    """Return the value that was given to ``pack``."""
    if isinstance(stored, dict) and stored.keys() == {_WRAPPER}:
        return json.loads(stored[_WRAPPER])
    return stored


def json_size(value: Any) -> int:
    """Return the bytes of a value as compact JSON in UTF-8, by which size limits are stated.

    >>> json_size(["ж", 1])
    8
    >>> json_size("\\x7f") == json_size("\\x01")
    True
    """
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    # DEL counts as its escape, like the control characters that dumps() has escaped.
    return 5 * text.count("\x7f") + len(text.encode(errors="surrogatepass"))


def same_value(one: Any, other: Any) -> bool:
    """Return whether two values of a field are equal.

    Inside JSON, 1, 1.0 and true are different values, unlike in Python. A number still equals the
    form in which the database returns it, such as a float that MySQL has rounded.
    """
    if not isinstance(one, dict | list):
        return bool(one == other)
    pairs: list[tuple[Any, Any]] = [(one, other)]
    for a, b in pairs:
        if isinstance(a, dict) and isinstance(b, dict) and a.keys() == b.keys():
            pairs += [(a[key], b[key]) for key in a]
        elif isinstance(a, list) and isinstance(b, list) and len(a) == len(b):
            pairs += zip(a, b, strict=True)
        elif {type(a), type(b)} in ({float}, {float, int}):
            if not _same_number(a, b):
                return False
        elif a != b or isinstance(a, bool) != isinstance(b, bool):
            return False
    return True


def _same_number(one: float, other: float) -> bool:
    if type(one) is not type(other) and abs(one) < _LARGE:
        return False
    a, b = (Decimal(repr(each) if isinstance(each, float) else each) for each in (one, other))
    rounds = connection.vendor == "mysql" and not getattr(connection, "mysql_is_mariadb", False)
    return math.isclose(a, b, rel_tol=1e-15) if rounds else a == b


def _survives(value: Any, depth: int, rounds_floats: bool) -> bool:
    if isinstance(value, dict):
        return _WRAPPER not in value and _survives([*value, *value.values()], depth, rounds_floats)
    if isinstance(value, list):
        return depth < _MAX_DEPTH and all(
            _survives(item, depth + 1, rounds_floats) for item in value
        )
    if isinstance(value, str):
        return not UNSTORABLE.search(value)
    if isinstance(value, float):
        return not rounds_floats and abs(value) < _LARGE and repr(value) != "-0.0"
    return value is None or abs(value) < 2**63
