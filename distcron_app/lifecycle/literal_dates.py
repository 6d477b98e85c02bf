"""Tell the dates that a module spells out from those that it may compute from the clock.

Comparing two imports cannot show this, because nodes that start together compute the same "today".
"""

from __future__ import annotations

import ast
import functools
import inspect
import re
import sys
from collections.abc import Iterator
from datetime import date

_DATE_CALL = re.compile(r"\b(date|datetime|fromisoformat|ZoneInfo)$")


def is_literal(day: date, module: str) -> bool:
    """Return whether a definition has this date as ``date(2090, 1, 31)`` or ``"2090-01-31"``."""
    return f"{day.year}-{day.month:02}-{day.day:02}" in _literal_dates(module)


@functools.cache
def _literal_dates(module: str) -> frozenset[str]:
    try:
        tree = ast.parse(inspect.getsource(sys.modules[module]))
    except (KeyError, OSError, SyntaxError, TypeError, ValueError):
        return frozenset()
    return frozenset(filter(None, map(_as_iso_date, _used_by_definitions(tree))))


def _used_by_definitions(tree: ast.Module) -> Iterator[ast.AST]:
    """Yield the code that runs on import, with only the constants and functions that it names."""
    named: dict[str, list[ast.AST]] = {}
    pending: list[ast.AST] = []
    for statement in tree.body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            named.setdefault(statement.name, []).extend([statement.args, *statement.body])
            pending += statement.decorator_list
        elif _is_constant(statement):
            for name in _names(statement, ast.Store):
                named.setdefault(name, []).append(statement)
        else:
            pending.append(statement)
    for code in pending:
        yield from ast.walk(code)
        for name in _names(code):
            pending += named.pop(name, ())


def _is_constant(statement: ast.stmt) -> bool:
    """Return whether a statement only gives a name to a value, and so defines no schedule."""
    if not (isinstance(statement, ast.Assign | ast.AnnAssign) and _names(statement, ast.Store)):
        return False
    calls = (each for each in ast.walk(statement) if isinstance(each, ast.Call))
    return all(_DATE_CALL.search(ast.unparse(call.func)) for call in calls)


def _names(code: ast.AST, context: type[ast.AST] = ast.Load) -> set[str]:
    found = (each for each in ast.walk(code) if isinstance(each, ast.Name))
    return {each.id for each in found if isinstance(each.ctx, context)}


def _as_iso_date(node: ast.AST) -> str:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value[: len("2090-01-31")]
    if not isinstance(node, ast.Call):
        return ""
    given: dict[str | None, ast.expr] = dict(zip(("year", "month", "day"), node.args, strict=False))
    given |= {each.arg: each.value for each in node.keywords}
    parts = (getattr(given.get(name), "value", None) for name in ("year", "month", "day"))
    return "-".join(str(part).zfill(2) for part in parts)
