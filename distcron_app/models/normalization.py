"""Normalization of schedule values to a form that nodes of every version can read."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from distcron_app.conf.environments import join_environments, normalize_environments
from distcron_app.lazy import deferred

if TYPE_CHECKING:
    from distcron_app import parsing
    from distcron_app.timetable import grammar
else:
    parsing = deferred("distcron_app.parsing")
    grammar = deferred("distcron_app.timetable.grammar")


def normalized(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the stored spelling of those values that have one. Invalid ones are left out."""
    found = {}
    for name, normalize in _NORMALIZERS.items():
        if isinstance(values.get(name), str):
            with contextlib.suppress(ValueError):
                found[name] = normalize(values[name])
    if isinstance(labels := values.get("environments"), list | tuple):
        found["environments"] = normalize_environments(join_environments(map(str, labels)))
    return found


def _delays_in_seconds(text: str) -> str:
    """Convert ``30s, 5 min`` to ``30, 300``. The comma in ``1,5 jam`` is ambiguous in a list."""
    if not re.search(r"[a-zA-Z]", text) or re.search(r"\d,\d", text):
        return text
    items = re.split(r"[,;]" if re.search(r"[,;]", text) else r"\s+(?=\d)", text.strip())
    return ", ".join(f"{parsing.parse_duration(item).total_seconds():.15g}" for item in items)


_NORMALIZERS: dict[str, Callable[[str], str]] = {
    "cron": lambda text: grammar.portable(text),
    "timezone": lambda text: parsing.parse_zone(text),
    "backoff_delays": _delays_in_seconds,
    "environments": normalize_environments,
}
