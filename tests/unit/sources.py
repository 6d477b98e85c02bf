"""The package's modules as syntax trees, for the tests that read the code."""

import ast
import dataclasses
import re
from collections.abc import Iterator
from pathlib import Path

__all__ = ["PACKAGE", "Source", "dotted", "sources"]

PACKAGE = Path(__file__).resolve().parent.parent.parent / "distcron_app"


@dataclasses.dataclass(frozen=True)
class Source:
    """One module. ``unit`` is its file at the top of the package, or the folder it is in."""

    name: str
    unit: str
    tree: ast.Module


def sources(pattern: str) -> Iterator[Source]:
    """Yield the modules of distcron_app whose text contains the pattern.

    The trees are not cached, because they would slow every later garbage collection.
    """
    for path in sorted(PACKAGE.rglob("*.py")):
        parts = path.relative_to(PACKAGE).with_suffix("").parts
        if re.search(pattern, text := path.read_text(encoding="utf-8")):
            yield Source(".".join(parts), parts[0], ast.parse(text))


def dotted(node: ast.expr) -> str:
    """Return ``a.b.c`` for a chain of names, calls left out: ``Run.objects.filter.update``."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    if isinstance(node, ast.Call):
        return dotted(node.func)
    if isinstance(node, ast.Subscript):
        return dotted(node.value)
    return ""
