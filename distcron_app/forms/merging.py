"""A three-way merge of job arguments that were edited both in their inputs and as JSON."""

from __future__ import annotations

from typing import Any

from distcron_app.database.exact_json import same_value

_MISSING = object()


class Conflict(Exception):
    """Both edits changed the value at ``path``, and they differ."""

    def __init__(self, path: tuple[str, ...]) -> None:
        super().__init__(".".join(path))


def merge_edits(shown: Any, untouched: Any, typed: Any, edited: Any, *path: str) -> Any:
    """Merge the edits made in the argument inputs with those made in the JSON.

    The JSON went from ``shown`` to ``edited``, and the inputs from ``untouched`` to ``typed``. The
    two starting points differ if, for example, a required checkbox has no value yet. Raise Conflict
    if both changed the same value differently. ``path`` locates that value during recursion.
    """
    if _is_same(edited, shown):
        return typed
    if _is_same(typed, untouched) or _is_same(typed, edited):
        return edited
    if not (isinstance(typed, dict) and isinstance(edited, dict)):
        raise Conflict(path)
    versions = [
        each if isinstance(each, dict) else {} for each in (shown, untouched, typed, edited)
    ]
    merged = {}
    for name in edited | typed:
        value = merge_edits(*(each.get(name, _MISSING) for each in versions), *path, name)
        if value is not _MISSING:
            merged[name] = value
    return merged


def _is_same(one: Any, other: Any) -> bool:
    if one is _MISSING or other is _MISSING:
        return one is other
    return same_value(one, other)
