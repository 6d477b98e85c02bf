"""Tell the dates that a module spells out from those that it may compute from the clock.

Comparing two imports cannot show this, because nodes that start together compute the same "today".
"""

from __future__ import annotations

import ast
import functools
import inspect
import sys
from datetime import date


def is_literal(day: date, module: str) -> bool:
    """Return whether the module has this date as ``datetime(2090, 1, 31)`` or ``"2090-01-31"``."""
    return f"{day.year}-{day.month:02}-{day.day:02}" in _literal_dates(module)


@functools.cache
def _literal_dates(module: str) -> frozenset[str]:
    try:
        tree = ast.parse(inspect.getsource(sys.modules[module]))
    except (KeyError, OSError, SyntaxError, TypeError, ValueError):
        return frozenset()
    return frozenset(filter(None, map(_as_iso_date, ast.walk(tree))))


def _as_iso_date(node: ast.AST) -> str:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value[: len("2090-01-31")]
    if not isinstance(node, ast.Call):
        return ""
    given: dict[str | None, ast.expr] = dict(zip(("year", "month", "day"), node.args, strict=False))
    given |= {each.arg: each.value for each in node.keywords}
    parts = (getattr(given.get(name), "value", None) for name in ("year", "month", "day"))
    return "-".join(str(part).zfill(2) for part in parts)
